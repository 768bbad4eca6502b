"""Changes the intentions of one destination, whichever form they have (docs/design/envoy.md).

Before an entry changes, the rows of its destination move into it, which changes no decision. One command
then replaces the whole policy. All writes run inside `exclusively`.

An entry stands for all intentions of its destination. Reads show rows as sources with a `LegacyID`, and the
`ModifyIndex` is the highest of the parts. A change over rows logs three commands:

1. It writes the entry as reads show it. A source hides the row between the same services.
2. It deletes the rows, which no longer decide anything.
3. It writes or deletes the entry. So a failure leaves either the old policy or the new one.

As in Consul, writing an entry discards the IDs of its intentions. Before the migration, local sources keep
them if the entry has a source with a peer or a datacenter.
"""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from copy import replace
from typing import cast

from msgspec import Raw

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import encode
from proconsul.domain.catalog.bounds import excess_in_entry
from proconsul.domain.kv.txn import TxnOp, TxnRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.site_names import without_note
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import has_sites_of, source_of
from proconsul.mesh.config_entries.holding import denials_with_sites, require_holding
from proconsul.mesh.config_entries.intentions import (
    check_fit,
    commit_entry,
    require_datacenter_support,
    require_kind,
    validate_entry,
)
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, refuse
from proconsul.state.errors import StateError
from proconsul.state.txn import TxnOutcome
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote


def exclusively(context: ServerContext, destination: str) -> AbstractAsyncContextManager[None]:
    """Returns the lock for the intentions of a destination, in all its spellings."""
    return context.exclusively(("intentions", go_lower(destination)))


def has_rows(context: ServerContext, entry: c.ConfigEntry) -> bool:
    """Returns True for a `service-intentions` entry whose destination has rows, which a write replaces."""
    return entry.KIND == c.SERVICE_INTENTIONS and bool(context.store.tables.rows_to(entry.name))


def with_kept_ids(
    context: ServerContext, given: c.ServiceIntentionsConfigEntry
) -> c.ServiceIntentionsConfigEntry:
    """Returns the normalised entry. Beside a peer or a datacenter, local sources can keep their IDs.

    Only a write of the entry can change the source of a peer or a datacenter. If that ended the other IDs,
    Terraform would take its intentions for deleted, and would leave them in effect at `destroy`.
    """
    stored = whole_policy(context, given.name).sources or ()
    is_local = all(source.is_local for source in (*stored, *(given.sources or ())))
    # Consul gets a datacenter's denial as a local source without an ID, and would stop if the ID returned.
    if is_local or context.store.intentions.is_migrated:
        return given.normalize()
    known = {(old.name, old.legacy_id): old for old in stored if old.legacy_id}

    def identified(source: c.SourceIntention) -> c.SourceIntention:
        old = known.get((source.name, source.legacy_id))
        if old is None or source.permissions or not source.is_local:
            return source.without_id()
        return replace(
            source,
            raw_legacy_create_time=old.raw_legacy_create_time,
            raw_legacy_update_time=old.raw_legacy_update_time,
        )

    return given.with_sources(map(identified, given.sources or ()))


def require_replaceable(context: ServerContext, destination: str) -> None:
    """Raises `RequestError` unless one entry can take the place of all intentions of a destination."""
    is_migrated = context.store.intentions.is_migrated
    if not (is_migrated or context.raft_servers().has(Capability.LEGACY_INTENTIONS)):
        raise RequestError("the intentions are being migrated to config entries: try again")
    rows = context.store.tables.rows_to(destination)
    name = whole_policy(context, destination).name
    if others := {row.destination_name for row in rows} - {name}:
        raise RequestError(
            f"{go_quote(name)} also has intentions in another case of letters, and one entry "
            f"cannot hold both: remove those for {go_quote(min(others))} with `intention delete`"
        )


async def replace_policy(context: ServerContext, request: ConfigEntryRequest) -> None:
    """Writes or deletes an entry unconditionally, in place of all intentions of its destination.

    Raises `ProconsulError`. Either the old policy or the new one is then in effect.
    """
    name = request.entry.name
    require_replaceable(context, name)
    rows = context.store.tables.rows_to(name)
    whole = whole_policy(context, name)
    needs_entry = request.op != c.DELETE or context.store.intentions.entry(name) is not None
    if rows and needs_entry and whole.sources:
        await commit_entry(context, ConfigEntryRequest(c.UPSERT, context.datacenter, whole))
    if rows:
        await commit_rows(context, [(ixn.DELETE, ixn.Intention(id=row.id)) for row in rows])
    if needs_entry:
        await commit_entry(context, request)


async def change_source(
    context: ServerContext, old: ixn.Intention, new: ixn.Intention | None
) -> None:
    """Writes `new` in place of the source for `old`, which need not exist. Raises `ProconsulError`.

    If `new` is None, it deletes `old`. If that is a hidden row, the source that hides it stays. The entry is
    deleted with its last source.
    """
    name = old.destination_name
    added = [await checked_source(context, new)] if new else []
    entry = with_source(context, whole_policy(context, name), old, added)
    if added:
        require_kind(context, c.SERVICE_INTENTIONS)
    op = c.UPSERT if entry.sources else c.DELETE
    key = entry_key(entry.KIND, name)
    written = replace(entry, sources=added)
    async with context.groups.changing([written]):
        context.groups.check_entries({key: written})
        if denials_with_sites(written):
            await require_holding(context, {key: entry})
        await replace_policy(context, ConfigEntryRequest(op, context.datacenter, entry))


async def checked_source(context: ServerContext, new: ixn.Intention) -> c.SourceIntention:
    """Returns an intention as a source. Raises `ProconsulError` unless it is valid by itself.

    The other sources may be Consul's, and need not pass our stricter rules.
    """
    name = new.destination_name
    has_own_meta = without_note(new.meta) != without_note(whole_policy(context, name).meta)
    added = [source_of(new if has_own_meta else replace(new, meta=None))]
    alone = c.ServiceIntentionsConfigEntry(name=name, namespace=new.destination_namespace)
    refuse(excess_in_entry(replace(alone, sources=added)))
    await validate_entry(alone.with_sources(added))
    require_datacenter_support(context, alone.with_sources(added))
    return added[0]


def with_source(
    context: ServerContext,
    entry: c.ServiceIntentionsConfigEntry,
    old: ixn.Intention,
    added: Sequence[c.SourceIntention],
) -> c.ServiceIntentionsConfigEntry:
    """Returns the entry with one source, or none, in place of that for `old`. Raises `ProconsulError`."""
    if entry.name != old.destination_name:
        raise RequestError(f"spell the destination {go_quote(entry.name)}, as its entry does")
    is_row = context.store.intentions.get(old.id).value is not None

    def is_replaced(source: c.SourceIntention) -> bool:
        if added:
            is_namesake = go_lower(source.name) == go_lower(added[0].name)
            return (source.name == old.source_name or is_namesake) and has_sites_of(source, old)
        if is_row:
            return source.legacy_id == old.id
        return source.name == old.source_name and has_sites_of(source, old)

    before = entry.sources or []
    at = next((at for at, source in enumerate(before) if is_replaced(source)), len(before))
    rest = (source for source in before[at:] if not is_replaced(source))
    entry = entry.with_sources([*before[:at], *added, *rest])
    if old.names_site and any(source.has_id for source in entry.sources or ()):
        entry = with_kept_ids(context, entry)
    for source in added:
        _require_one_spelling(entry, source)
        refuse(excess_in_entry(entry))
        check_fit(context.store, entry)
    return entry


def _require_one_spelling(entry: c.ServiceIntentionsConfigEntry, new: c.SourceIntention) -> None:
    """Raises `RequestError` if the same caller has a source for other sites in another case of letters."""
    caller = (new.peer, new.datacenter or "", go_lower(new.name))
    for source in entry.sources or ():
        is_same = (source.peer, source.datacenter or "", go_lower(source.name)) == caller
        if is_same and not source.is_foreign and source.name != new.name:
            raise RequestError(
                f"spell the source {go_quote(source.name)}, as its other intention does"
            )


async def delete_row(context: ServerContext, row: ixn.Intention) -> None:
    """Deletes a row, and rewrites another one of its destination. Raises `ProconsulError`.

    That raises the entry's `ModifyIndex`. Otherwise a check-and-set could bring the deleted intention back.
    """
    deleted = ixn.Intention(id=row.id)
    for other in context.store.tables.rows_to(row.destination_name):
        if other.id != row.id:
            await commit_rows(context, [(ixn.DELETE, deleted), (ixn.UPDATE, other)])
            return
    request = ixn.IntentionRequest(datacenter=context.datacenter, op=ixn.DELETE, intention=deleted)
    await context.apply(MessageType.INTENTION, request)


async def commit_rows(context: ServerContext, changes: Sequence[tuple[str, ixn.Intention]]) -> None:
    """Applies (operation, row) pairs in one transaction. Raises `StateError` and Raft's errors."""
    ops = [
        TxnOp(intention=Raw(encode(ixn.IntentionRequest(op=op, intention=row))))
        for op, row in changes
    ]
    response = await context.apply(MessageType.TXN, TxnRequest(ops=ops))
    if isinstance(response, TxnOutcome) and response.errors:
        raise StateError("; ".join(error.what for error in response.errors))


def whole_policy(context: ServerContext, name: str) -> c.ServiceIntentionsConfigEntry:
    """Returns both forms of a destination's intentions as one entry, which may have no sources."""
    found = context.store.config_entries.find(c.SERVICE_INTENTIONS, name)
    return cast(
        "c.ServiceIntentionsConfigEntry", found or c.ServiceIntentionsConfigEntry(name=name)
    )
