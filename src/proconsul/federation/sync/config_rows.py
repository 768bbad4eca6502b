"""Encodes config entries, both forms of intentions and the records of directories as rows.

The parts of a key after its prefix are separated by NUL, which no name contains. Names are in lower case.

    kind of rows    key                       value
    config-entries  kind, name                the entry
    intentions      destination, ""           its `service-intentions` entry
    intentions      destination, ID           a single intention
    intentions      (only the prefix)         none: all intentions are entries (docs/design/envoy.md)
    directories     ID, ""                    the record without its claims
    directories     ID, kind, name            one claim
"""

from collections.abc import Callable, Iterator, Sequence, Set
from copy import replace
from functools import partial
from typing import Any

from proconsul.domain.base import bytes_of, encode
from proconsul.domain.branch_config.entries import (
    claim_placeholders,
    distinguished,
    entry_for,
    intention_for,
)
from proconsul.domain.codec.unknown_fields import Unknown, decode_whole, encode_whole
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.kv.sharing import SharedRow
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.directories import DIRECTORIES
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.config_entries.messages import open_request
from proconsul.domain.mesh.config_entries.opaque import (
    OPAQUE_KINDS,
    OpaqueEntry,
    lacking_fields,
    opaque,
)
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.requirements import restriction_needs, unsupported_fields_in
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.federation.sync.branch_rows import BranchValues, branch_values
from proconsul.federation.sync.source import EncodedRow, mirror_changes
from proconsul.server.context import ServerContext
from proconsul.server.sites.groups import naming_group
from proconsul.state.keys import uuid_key
from proconsul.state.table import INTENTIONS
from proconsul.state.tables import CONFIG_ENTRIES, INTENTIONS_TO, Tables
from proconsul.state.watch import Watch
from proconsul.util.gocase import go_lower

MIGRATED = RowKind.INTENTIONS.prefix
"""The key of the row that exists once all intentions are entries."""
_WITH_CLAIMS = (c.JWT_PROVIDER, c.API_GATEWAY)
"""The kinds from which `claim_placeholders` derives entries for branches."""


def row_key(kind: RowKind, *parts: str) -> str:
    """Returns the key of a row."""
    return kind.prefix + "\0".join(parts)


def key_parts(kind: RowKind, key: str) -> tuple[str, str]:
    """Returns the first part of a key, and the rest."""
    first, _, rest = key.removeprefix(kind.prefix).partition("\0")
    return first, rest


def encode_entry(entry: c.ConfigEntry | None) -> bytes | None:
    """Returns the value of an entry's row."""
    if entry is None:
        return None
    entry = content(entry)
    return entry.struct if isinstance(entry, OpaqueEntry) else encode(entry)


def decode_entry(kind: str, row: SharedRow) -> tuple[c.ConfigEntry, c.ConfigEntry]:
    """Returns the part of an entry that we know, and the entry to store. Raises `WireError`."""
    struct = bytes_of(row.raw_value)
    if kind not in c.ENTRY_TYPES:
        whole = opaque(kind, struct, [])
        return whole, whole
    entry, unknown = decode_whole(struct, c.ENTRY_TYPES[kind])
    fields = lacking_fields(unknown)
    return entry, opaque(kind, struct, fields) if fields else entry


def encode_intention(row: ixn.Intention) -> bytes:
    """The state machine sets the precedence, and replaces a missing `Meta` by an empty one."""
    row = replace(row, create_index=0, modify_index=0)
    return encode(replace(row, precedence=ixn.precedence(row), meta=row.meta or {}))


def _place_of(key: EntryKey) -> tuple[RowKind, str]:
    if key[0] == c.SERVICE_INTENTIONS:
        return RowKind.INTENTIONS, row_key(RowKind.INTENTIONS, key[1], "")
    return RowKind.ENTRIES, row_key(RowKind.ENTRIES, *key)


def _intention_key(row: ixn.Intention) -> str:
    return row_key(RowKind.INTENTIONS, go_lower(row.destination_name), uuid_key(row.id))


def _directory_rows(row: SystemMetadataEntry | None) -> dict[str, object]:
    if row is None or not row.key.startswith(DIRECTORIES.key()):
        return {}
    record = DIRECTORIES.decode(row.value)
    key = partial(row_key, RowKind.DIRECTORIES, record.id)
    claims = {key(*entry_key(claim.kind, claim.name)): claim for claim in record.claims}
    return {key(""): replace(record, claims=()), **claims}


class ConfigReader:
    """The `UnitReader` for entries and intentions. With `serves_branches`, it also encodes their copies."""

    def __init__(self, context: ServerContext, *, serves_branches: bool) -> None:
        self._context = context
        self._serves_branches = serves_branches
        self._branches: Set[str] = frozenset()
        self._is_migrated = False
        self._entries: dict[EntryKey, c.ConfigEntry] = {}
        self._kept: dict[EntryKey, bytes] = {}
        self._intentions: dict[str, ixn.Intention] = {}
        self._records: dict[str, SystemMetadataEntry] = {}
        self._placeholders: dict[EntryKey, c.ConfigEntry] = {}
        self._pending: dict[str, Callable[[], EncodedRow]] = {}
        """By key: a function that encodes a changed row."""
        self.unsupported: dict[EntryKey, list[str]] = {}
        """The kinds and fields of stored entries that have no effect here, for messages."""

    def version(self) -> tuple[int, Watch]:
        store = self._context.store
        results = (
            store.config_entries.get(c.PROXY_DEFAULTS, ""),
            store.config_entries.get(c.SERVICE_INTENTIONS, ""),
            store.config_entries.directories_version(),
        )
        first, *others = (result.watch for result in results)
        return max(result.index for result in results), first.merged(*others)

    def collect(self, changed: Callable[[str], set[str] | None]) -> None:
        t = self._context.store.tables
        branches = self._context.membership.roles.branches if self._serves_branches else frozenset()
        has_other_views = branches != self._branches
        has_migrated = t.intentions_migrated != self._is_migrated
        self._branches = branches
        self._is_migrated = t.intentions_migrated
        if has_migrated or has_other_views:
            self._note_format()
        self._collect_entries(t, changed, has_other_views=has_other_views)
        self._collect_kept(t)
        rows = {} if self._is_migrated else INTENTIONS.rows(t)
        keys = None if has_migrated else changed(INTENTIONS.index)
        for old, new in mirror_changes(self._intentions, rows, keys):
            if old is not None:
                self._note(EncodedRow(RowKind.INTENTIONS, _intention_key(old)))
            if new is not None:
                self._note_intention(new)
        for row in self._intentions.values() if has_other_views else ():
            self._note_intention(row)
        for old_record, new_record in mirror_changes(self._records, t.portable_records, None):
            self._note_directory(_directory_rows(old_record), _directory_rows(new_record))

    def encode(self) -> Iterator[Sequence[EncodedRow]]:
        while self._pending:
            _, encode_row = self._pending.popitem()
            yield [encode_row()]

    def _note(self, row: EncodedRow) -> None:
        self._pending[row.key] = lambda: row

    def _note_format(self) -> None:
        row = EncodedRow(RowKind.INTENTIONS, MIGRATED)
        if self._is_migrated:
            row = row._replace(value=b"", for_branches=BranchValues(b"", {}))
        self._note(row)

    def _collect_entries(
        self, t: Tables, changed: Callable[[str], set[str] | None], *, has_other_views: bool
    ) -> None:
        names = changed(CONFIG_ENTRIES)
        destinations = changed(INTENTIONS_TO)
        candidates = None
        if names is not None and destinations is not None:
            candidates = [(kind, name) for name in names | destinations for kind in c.ENTRY_TYPES]
        changes = mirror_changes(self._entries, t.config_entries, candidates)
        keys = {entry_key(row.KIND, row.name) for pair in changes for row in pair if row}
        if has_other_views:
            keys.update(self._entries)
        elif (
            self._branches
        ):  # A group's intentions change in the same version of each branch's view.
            for group in [name for kind, name in keys if kind == c.DATACENTER_GROUP]:
                services = naming_group(group, self._entries.values())
                keys.update(entry_key(c.SERVICE_INTENTIONS, name) for name in services)
                keys.update(self._entries.keys() & {entry_key(c.MESH, c.MESH)})  # its disconnects
        if has_other_views or (self._branches and any(key[0] in _WITH_CLAIMS for key in keys)):
            entries = [row for key, row in self._entries.items() if key[0] in _WITH_CLAIMS]
            keys.update(self._placeholders)
            self._placeholders = {
                entry_key(row.KIND, row.name): row for row in claim_placeholders(entries)
            }
            keys.update(self._placeholders)
        for key in keys:
            if key[0] not in c.LOCAL_KINDS:
                unknown = t.unknown.get((MessageType.CONFIG_ENTRY, key))
                self._pending[_place_of(key)[1]] = partial(self._entry_row, key, unknown)

    def _collect_kept(self, t: Tables) -> None:
        """Full members pass on the entries of the kinds that we only store."""
        for old, new in mirror_changes(self._kept, t.kept.get(MessageType.CONFIG_ENTRY, {}), None):
            _, kind, struct = open_request(new or old or b"")
            if kind in OPAQUE_KINDS:
                entry = opaque(kind, struct, [])
                key = entry_key(kind, entry.name)
                self._note_unsupported(key, entry.name, [entry.reason] if new else [])
                self._note(EncodedRow(*_place_of(key), encode_entry(entry) if new else None))

    def _entry_row(self, key: EntryKey, unknown: Unknown | None) -> EncodedRow:
        entry = whole = self._entries.get(key)
        problems = []
        if entry is not None and entry.KIND != c.SERVICE_INTENTIONS:
            if fields := lacking_fields(unknown):
                whole = opaque(entry.KIND, encode_whole(entry, unknown), fields)
                problems.append(whole.reason)
            problems += unsupported_fields_in(entry)
        self._note_unsupported(key, entry.name if entry else "", problems)
        copies = None
        if self._branches and (placeholder := self._placeholders.get(key)):
            copies = BranchValues(encode_entry(placeholder), {})
        elif self._branches and entry is not None:
            copies = branch_values(
                lambda branch: encode_entry(entry_for(entry, branch, self._branches, self._group)),
                distinguished(entry, self._branches, self._group),
            )
        return EncodedRow(*_place_of(key), encode_entry(whole), copies, restriction_needs(entry))

    def _group(self, name: str) -> c.DatacenterGroupConfigEntry | None:
        entry = self._entries.get(entry_key(c.DATACENTER_GROUP, name))
        return entry if isinstance(entry, c.DatacenterGroupConfigEntry) else None

    def _note_unsupported(self, key: EntryKey, name: str, problems: list[str]) -> None:
        self.unsupported.pop(key, None)
        if problems:
            self.unsupported[key] = [f"{key[0]}/{name}: {problem}" for problem in problems]

    def _note_intention(self, row: ixn.Intention) -> None:
        def encoded() -> EncodedRow:
            copies = None
            if self._branches:
                copies = BranchValues(encode_intention(intention_for(row)), {})
            value = encode_intention(row)
            return EncodedRow(RowKind.INTENTIONS, key, value, copies, restriction_needs(row))

        key = _intention_key(row)
        self._pending[key] = encoded

    def _note_directory(self, old: dict[str, Any], new: dict[str, Any]) -> None:
        for key in old | new:
            if (row := new.get(key)) != old.get(key):
                self._note(EncodedRow(RowKind.DIRECTORIES, key, row and encode(row)))
