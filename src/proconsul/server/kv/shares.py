"""What the writers of keys and of config entries must do for shared prefixes (docs/design/replication.md).

`federation.shared_keys` transfers the keys, and `state.shared_keys` protects the copies.
"""

import uuid
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager

from msgspec.structs import replace

from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.kv import sharing as s
from proconsul.domain.log.batch import PART_BYTES
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.server.replication.parts import commit_parts
from proconsul.state.errors import StateError
from proconsul.state.shared_keys import written_prefixes
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote


class CopyCommand:
    """Collects changes of records and copies, and commits them atomically, however large they are."""

    def __init__(self) -> None:
        self.prefixes: list[s.PrefixChange] = []
        self.size = 0
        """The number of keys that it changes."""
        self.is_applied = False
        self._parts: list[tuple[list[s.SharedRow], list[str]]] = [([], [])]
        self._part_bytes = 0

    def store(self, record: s.SharedPrefix, expected: list[int] | None = None) -> None:
        """Writes a record. With `expected`, the whole command applies only at that `stamp_of` its prefix."""
        encoded = s.SHARED_PREFIXES.encode(record)
        self.prefixes.append(s.PrefixChange(record.prefix, encoded, expected))

    def release(self, prefix: str) -> None:
        """Deletes the record of a prefix, so that its keys can be written. Their provenance is kept."""
        self.prefixes.append(s.PrefixChange(prefix))

    def write(self, row: s.SharedRow) -> None:
        """Writes a key of a copy."""
        self._reserve(len(row.key) + len(row.raw_value))
        self._parts[-1][0].append(row)

    def delete(self, key: str) -> None:
        """Deletes a key of a copy."""
        self._reserve(len(key))
        self._parts[-1][1].append(key)

    def _reserve(self, size: int) -> None:
        if self._part_bytes and self._part_bytes + size > PART_BYTES:
            self._parts.append(([], []))
            self._part_bytes = 0
        self._part_bytes += size + s.ROW_OVERHEAD_BYTES
        self.size += 1

    async def commit(self, context: ServerContext) -> None:
        """Proposes the parts, and sets `is_applied`. Raises Raft's errors and `StateError`."""
        await self._keep_provenance(context)
        parts = [s.KeyCopyRequest(rows=rows, deleted=deleted) for rows, deleted in self._parts]
        parts[0] = replace(parts[0], prefixes=self.prefixes)
        self.is_applied = await commit_parts(context, MessageType.KEY_COPY, parts) is True

    async def _keep_provenance(self, context: ServerContext) -> None:
        """Stores the provenance of the released prefixes first. It stays correct if the command fails."""
        records = context.store.tables.shared_prefixes
        released = {row.prefix for row in self.prefixes if not row.record}
        if ended := [records[prefix] for prefix in sorted(released & records.keys())]:
            rows = s.newest_of(provenance(context, ended), s.PAST_COPIES_MAX)
            await context.put_record(s.PAST_COPIES, rows)


def provenance(context: ServerContext, records: Iterable[s.SharedPrefix]) -> list[s.Provenance]:
    """Returns where the keys of past copies and of these records came from, the newest last."""
    store = context.store
    rows = list(store.metadata.get(s.PAST_COPIES).value or ())
    for record in records:
        rows += record.starts()
        if record.is_original:  # They were written here, so they are no copy.
            now = replace(record.version, generation=context.recovered_ms, index=store.last_index())
            rows.append(s.Provenance(record.prefix, now, former_primaries=record.former_primaries))
        else:
            newest = store.tables.kvs.newest(record.prefix) or 1
            rows.append(s.Provenance(record.prefix, record.version, newest))
    return rows


def present_term(context: ServerContext) -> s.KeysVersion:
    """Returns the version that names this datacenter as the primary of the present epoch."""
    return s.KeysVersion(context.datacenter, context.membership.roles.latest.epoch)


def refuse_copy(context: ServerContext, verb: str, key: str) -> None:
    """Raises `PermissionDeniedError` for a write to a shared prefix, unless this is the primary."""
    for record in written_prefixes(context.store.tables, verb, key):
        if not context.config.identity.is_primary:
            message = s.read_only_message(record.prefix, context.primary.datacenter)
            raise PermissionDeniedError(message)


def sharing_of(context: ServerContext, verb: str, key: str) -> s.KeySharing:
    """Returns where else a write would arrive, or its refusal."""
    records = {row.prefix: row for row in written_prefixes(context.store.tables, verb, key)}
    prefixes = tuple(sorted(records))
    if prefixes and not context.config.identity.is_primary:
        return s.KeySharing(s.read_only_message(prefixes[0], context.primary.datacenter), prefixes)
    sites = {
        site
        for entry in _entries(context)
        if (record := records.get(entry.prefix))
        for site, is_branch in context.groups.sites().items()
        if site != context.datacenter and entry.reaches(site, record, is_branch=is_branch)
    }
    return s.KeySharing("", prefixes, tuple(sorted(sites)))


def needs_fence(context: ServerContext, writes: Iterable[tuple[str, str]]) -> bool:
    """Returns True if a promotion must wait for one of these (verb, key), because it changes originals."""
    t = context.store.tables
    return bool(t.shared_prefixes) and any(
        record.is_original for verb, key in writes for record in written_prefixes(t, verb, key)
    )


@asynccontextmanager
async def changing_shares(
    context: ServerContext, written: Sequence[SharedKeysConfigEntry]
) -> AsyncIterator[None]:
    """Surrounds a command that writes or deletes entries in the primary.

    A new prefix gets its record first, since an entry without one is suspended. Changing other fields of a
    suspended entry therefore does not resume it. Raises `RequestError` and Raft's errors.
    """
    async with context.exclusively(s.SHARED_PREFIXES):
        named = {entry.prefix for entry in _entries(context)}
        command = CopyCommand()
        for entry in written:
            if entry.prefix not in named:
                command.store(new_record(context, entry))
        if command.prefixes:
            await command.commit(context)
        try:
            yield
        except StateError, RequestError:  # After other errors, the write may still be applied.
            await fit_records(context)  # noqa: ASYNC120 - a cancelled call needs no error
            raise
        await fit_records(context)


def _entries(context: ServerContext) -> list[SharedKeysConfigEntry]:
    return context.store.config_entries.all_of_type(SharedKeysConfigEntry).value


def check_prefix(entry: SharedKeysConfigEntry, stored: Sequence[SharedKeysConfigEntry]) -> None:
    """Raises `RequestError` if the entry overlaps with another one, or is one too many."""
    others = [other for other in stored if go_lower(other.name) != go_lower(entry.name)]
    for other in others:
        if s.overlaps(entry.prefix, other.prefix):
            raise RequestError(
                f"Prefix {go_quote(entry.prefix)} overlaps with {go_quote(other.prefix)} of"
                f" {other.kind}/{other.name}: choose another prefix, or change that entry"
            )
    if len(others) >= s.SHARES_MAX:
        raise RequestError(f"at most {s.SHARES_MAX} prefixes can be shared: combine some of them")


def new_record(context: ServerContext, entry: SharedKeysConfigEntry) -> s.SharedPrefix:
    """Returns the record for a prefix that no entry has yet.

    It continues the present and past records that it overlaps, so it does not matter whether an operator
    edits an entry, or deletes it and writes another one.
    """
    records = context.store.tables.shared_prefixes.values()
    replaced = [record for record in records if s.overlaps(record.prefix, entry.prefix)]
    term = present_term(context)
    ancestors = []
    ours: list[s.Provenance] = []
    for row in s.within(entry.prefix, provenance(context, replaced)):
        if row.version.term == term.term:
            ours = [*(older for older in ours if not older.prefix.startswith(row.prefix)), row]
        else:
            ancestors.append(s.Provenance(row.prefix, row.version))
    return s.SharedPrefix(
        prefix=entry.prefix,
        id=uuid.uuid4().hex,
        is_original=True,
        version=term,
        former_primaries=entry.omitted(name for row in ours for name in row.former_primaries or ()),
        ancestors=s.newest_of(ancestors, s.SHARES_MAX) or None,
        replaces_promoted=any(record.has_changed_primary for record in replaced),
    )


async def fit_records(context: ServerContext) -> None:
    """Adapts the records of the originals to changed entries. Raises Raft's errors and `StateError`.

    A prefix without an entry is released. A former primary that an entry includes becomes an ordinary
    member, so that a later edit can drop it.
    """
    entries = {entry.prefix: entry for entry in _entries(context)}
    command = CopyCommand()
    for prefix, record in context.store.tables.shared_prefixes.items():
        if not record.is_original:
            continue
        if prefix not in entries:
            command.release(prefix)
        elif (
            former := entries[prefix].omitted(record.former_primaries or ())
        ) != record.former_primaries:
            command.store(replace(record, former_primaries=former))
    if command.prefixes:
        await command.commit(context)
