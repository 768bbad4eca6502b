"""Saves the rows that replication from a new primary would destroy, before it begins.

After a forced promotion, the former primary and any datacenter that copied from it may have changes that the
new primary never saw. Apart from the `deletions`, they are not merged, because a wrong merge of ACLs or
intentions grants access. The status fails until an operator has discarded the saved rows.

A datacenter skips the comparison only if planned promotions alone lead from the last primary that it followed
to the current one.
"""

import hashlib
import logging
from collections.abc import Callable, Hashable, Iterator, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import bytes_of
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.deletions import InheritedKeysRequest
from proconsul.domain.federation.promotion import CONFLICTS, RECONCILED, Conflict
from proconsul.domain.federation.roles import Promotion
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.keys import key_of
from proconsul.domain.mesh.config_entries.shared_keys import SHARED_KEYS
from proconsul.domain.mesh.intentions.entries import as_entries
from proconsul.federation.primary.promotion import deletions
from proconsul.federation.sync.lists.acl_kinds import (
    ReplicatedKind,
    ReplicatedPolicies,
    ReplicatedRoles,
    ReplicatedTokens,
)
from proconsul.federation.sync.lists.entries import ConfigEntryReplica
from proconsul.federation.sync.lists.intentions import IntentionReplica
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.batches import batches
from proconsul.server.context import ServerContext
from proconsul.state.intentions import Stored
from proconsul.state.store import Store
from proconsul.state.table import POLICIES
from proconsul.util.steps import Steps

log = logging.getLogger("proconsul.federation")


class _Comparison(NamedTuple):
    """Our rows of one kind and the primary's. The defaults are those of config entries."""

    kind: str
    ours: Sequence[Any]
    theirs: Sequence[Any]
    key: Callable[[Any], Hashable] = key_of
    version: Callable[[Any], object] = content
    name: Callable[[Any], str] = lambda entry: f"{entry.kind}/{entry.name}"
    has_expired: Callable[[Any], bool] = lambda _: False


async def reconcile(context: ServerContext, token: str) -> None:
    """Prepares a secondary to copy from the primary of the latest promotion, once.

    Raises `ProconsulError` or `TimeoutError`. Nothing may be copied then.
    """
    if context.is_branch:  # those from before its confinement have real secrets
        await discard(context)
    roles = context.membership.roles
    known = context.store.metadata.get(RECONCILED).value or Promotion()
    if known == roles.latest or context.membership.is_overridden:
        return
    can_store = context.raft_servers().has(Capability.RECORDS)
    if context.membership.configured_primary == roles.latest.primary and not can_store:
        return  # it joined after the promotion, and cannot store records
    await context.primary.expect_promoted()
    # The rows of a branch are neither trusted nor complete, so nobody could write them back.
    if not (roles.is_lossless_since(known) or context.is_branch):
        await context.shared_writes.drain()
        await deletions.note_index(context, roles.latest.epoch, context.store.last_index())
        await context.primary.check(token)
        await deletions.send(context, token, known)
        comparisons = await _read_both(context, token)
        was_primary = context.datacenter in roles.primaries and _has_history(context.store)
        if was_primary or any(comparison.ours for comparison in comparisons):
            for comparison in comparisons:
                steps = _conflicts(comparison, roles.latest, context.datacenter)
                await _save(context, await run_steps(steps, internal=True))
    await context.update_record(RECONCILED, lambda _: roles.latest)


def _has_history(store: Store) -> bool:
    """Returns False for new servers under an old name. They lack every row, but have deleted none."""
    last_write = max(store.config_entries.all().index, store.intentions.stored().index)
    return last_write > 1 or store.acl.was_written(POLICIES)


async def _read_both(context: ServerContext, token: str) -> list[_Comparison]:
    store = context.store
    await context.primary.check(token, "service")
    _, listed = await ConfigEntryReplica(context).fetch(0, token)
    found = [
        _Comparison("config-entries", store.config_entries.replicated().whole(), listed.whole())
    ]
    if context.config.connect.enabled:
        await context.primary.check(token, "intention")
        _, theirs = await IntentionReplica(context).fetch(0, token)
        ours = store.intentions.stored().value
        accessors = map(attrgetter, ("id", "hash", "summary"))
        if store.intentions.is_migrated != theirs.is_migrated:  # another form is not a conflict
            ours = Stored([], list(as_entries(*ours)))
            theirs = theirs._replace(rows=[], entries=list(as_entries(theirs.rows, theirs.entries)))
        found.append(_Comparison("intentions", ours.entries, theirs.entries))
        found.append(_Comparison("intentions", ours.rows, theirs.rows, *accessors))
    kinds: list[tuple[ReplicatedKind, Callable[[Any], str]]] = [
        (ReplicatedPolicies(context), attrgetter("name")),
        (ReplicatedRoles(context), attrgetter("name")),
        (ReplicatedTokens(context), lambda row: f"{row.accessor_id} {row.description}".strip()),
    ]

    def is_expired_token(row: object) -> bool:
        return isinstance(row, ACLToken) and row.is_expired(context.unix_ns())

    for kind, name in kinds if context.config.acl.enabled else ():
        mine = await kind.mine()
        if mine or kind.noun != "token":  # without token replication, no token is missing
            _, rows = await kind.listed(0, token)
            if kind.noun == "token":
                mine, rows = _without_machine_tokens(context, mine, rows)
            found.append(
                _Comparison(
                    kind=f"acl-{kind.plural}",
                    ours=mine,
                    theirs=rows,
                    key=kind.key,
                    version=kind.version,
                    name=name,
                    has_expired=is_expired_token,
                )
            )
    return found


def _without_machine_tokens(
    context: ServerContext, ours: Sequence[Any], theirs: Sequence[Any]
) -> tuple[list[Any], list[Any]]:
    """Leaves out the tokens that follow from the membership record, unless their permissions differ.

    Either primary may have created such a token again, or deleted it after a revocation.
    """
    listed = {row.accessor_id for row in context.membership.current.tokens.values()}
    hashes = {row.accessor_id: bytes_of(row.raw_hash) for row in ours}
    for row in theirs:
        if hashes.get(row.accessor_id) not in (None, bytes_of(row.raw_hash)):
            listed.discard(row.accessor_id)
    return (
        [row for row in ours if row.accessor_id not in listed],
        [row for row in theirs if row.accessor_id not in listed],
    )


def _conflicts(rows: _Comparison, promotion: Promotion, datacenter: str) -> Steps[list[Conflict]]:
    copied_index = (
        dict(promotion.replicated).get(rows.kind, 0) if promotion.previous == datacenter else 0
    )
    theirs = {rows.key(row): row for row in rows.theirs}
    found = []
    for row in rows.ours:
        other = theirs.pop(rows.key(row), None)
        if other is None or rows.version(other) != rows.version(row):
            difference = "only-here" if other is None else "different"
            superseded = row.modify_index <= copied_index or rows.has_expired(row)
            text = to_json(json_struct(row)).decode()
            found.append(
                Conflict(
                    epoch=promotion.epoch,
                    kind=rows.kind,
                    name=rows.name(row),
                    difference=difference,
                    superseded=superseded,
                    row=text,
                )
            )
        yield
    # These may have been deleted here. A revoked token that comes back is as important as a lost one.
    older = (row for row in theirs.values() if row.create_index <= promotion.index)
    return found + [
        Conflict(promotion.epoch, rows.kind, rows.name(row), "missing-here") for row in older
    ]


async def save_deleted_keys(context: ServerContext, epoch: int, keys: Sequence[str]) -> None:
    """Saves shared keys that our copy from this epoch lacks, unless the new primary has created them.

    Raises `ProconsulError` or `TimeoutError`. The keys must not be copied then.
    """
    latest = context.membership.roles.latest
    for batch in batches(keys, len):
        token = context.config.replication_token()
        request = InheritedKeysRequest(token=token, epoch=epoch, keys=tuple(batch))
        inherited = await context.primary.read(methods.FEDERATION_INHERITED_KEYS, request)
        await _save(
            context, [Conflict(latest.epoch, SHARED_KEYS, key, "missing-here") for key in inherited]
        )


async def _save(context: ServerContext, conflicts: list[Conflict]) -> None:
    for batch in batches(conflicts, lambda conflict: len(conflict.name) + len(conflict.row)):
        await _put(context, list(batch), keep=True)
    if conflicts:
        log.warning(
            "saved %d %s that differ from the new primary's: see `proconsul federation conflicts`",
            len(conflicts), conflicts[0].kind,
        )  # fmt: skip


async def _put(context: ServerContext, batch: list[Conflict], *, keep: bool) -> None:
    """A batch is stored under its digest, so a second attempt never overwrites the first."""
    digest = hashlib.sha256(CONFLICTS.encode(batch).encode()).hexdigest()
    await context.update_record(CONFLICTS, lambda _: batch if keep else None, digest)


def saved(store: Store) -> list[Conflict]:
    """Returns all conflicts of this datacenter, with their secrets."""
    found = {conflict for batch in store.metadata.all(CONFLICTS).value for conflict in batch}
    return sorted(found, key=attrgetter("epoch", "kind", "name"))


def findings(context: ServerContext) -> Iterator[Finding]:
    """Yields a finding until the conflicts are discarded. Superseded rows have lost nothing."""
    if count := sum(not conflict.superseded for conflict in saved(context.store)):
        here = context.datacenter
        reason = (
            f"{here} had changes that the new primary lacks. The number of conflicts is {count}"
        )
        yield health.PROMOTION_CONFLICTS.found(reason, datacenter=here)


async def discard(context: ServerContext) -> None:
    """Deletes all conflicts of this datacenter."""
    for batch in context.store.metadata.all(CONFLICTS).value:
        await _put(context, batch, keep=False)
