"""The table of config entries (`agent/consul/state/config_entry.go`).

`config_graph` decides whether an entry fits to the others. From the entries of gateways, `gateways` derives
the table of the services behind them.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import cast

from msgspec.structs import replace

from proconsul.domain.base import GoStruct
from proconsul.domain.codec.unknown_fields import Unknown, decode_whole, encode_whole
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.messages import (
    IndexedGenericConfigEntries,
    as_consul_checks,
    open_request,
    snapshot_record,
)
from proconsul.domain.mesh.config_entries.opaque import OPAQUE_KINDS, lacking_fields, opaque
from proconsul.domain.mesh.config_entries.proxy_defaults import default_protocol
from proconsul.domain.mesh.config_entries.resolve import Find
from proconsul.domain.mesh.intentions.entries import whole_entry
from proconsul.domain.mesh.intentions.mutation import written_over
from proconsul.domain.mesh.virtual_ips import ENABLED_FOR_GATEWAYS
from proconsul.state import (
    config_graph,
    export_graph,
    gateways,
    intention_graph,
    intention_index,
    kept,
    virtual_ips,
)
from proconsul.state.catalog.services import retag_gateway
from proconsul.state.errors import StateError
from proconsul.state.keys import require_key
from proconsul.state.table import INTENTIONS
from proconsul.state.tables import (
    CONFIG_ENTRIES,
    DIRECTORY_RECORDS,
    INTENTION_ENTRIES,
    INTENTIONS_TO,
    Tables,
)
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps, run_to_completion
from proconsul.util.unsupported import KINDS as UNSUPPORTED_KINDS

_OF_KIND = "config-entries-of-kind"
_RECORD = MessageType.CONFIG_ENTRY
type _Check = Callable[[Tables, str, str, c.ConfigEntry | None], None]
_CHECKS: Sequence[_Check] = (config_graph.check, intention_graph.check)


def apply(tx: Transaction, body: bytes) -> bool | None:
    """Writes or deletes an entry. Returns True if it was written, and None for a deletion."""
    op, kind, struct = open_request(body)
    if kind not in c.ENTRY_TYPES:
        return kept.apply_entry(tx, op, kind, struct)
    entry, unknown = decode_whole(struct, c.ENTRY_TYPES[kind])
    existing = tx.t.config_entries.get(entry_key(kind, entry.name))
    checks = (
        (*_CHECKS, export_graph.check) if export_graph.applies(tx.t, body, unknown) else _CHECKS
    )
    if isinstance(entry, c.EdgeEntry):
        checks = ()  # it changes no chain, and builds that only store it check nothing either
    if op == c.UPSERT_WITH_STATUS_CAS:
        op = c.UPSERT_CAS
    else:
        entry = entry.with_status_of(existing)
    match op:
        case c.DELETE:
            if existing is not None:
                _delete(tx, checks, kind, entry.name)
            return None
        case c.DELETE_CAS:
            if existing is None or existing.modify_index != entry.modify_index:
                return False
            _delete(tx, checks, kind, entry.name)
            return True
        case c.UPSERT_CAS if entry.modify_index != (existing.modify_index if existing else 0):
            return False
        case c.UPSERT | c.UPSERT_CAS:
            checked = (
                as_consul_checks(entry, struct) if tx.t.rules.validates_mesh_settings else None
            )
            _write(tx, checks, existing, _over(existing, entry), unknown, checked)
            return True
        case _:
            raise StateError(f"invalid config entry operation type: {op}")


def change_rank(op: str, kind: str) -> int:
    """Returns the key by which the changes of one transaction are sorted.

    Writes precede deletions, so that a service keeps its virtual IP if one entry replaces another. Only a
    gateway is deleted first, because that removes the links of both kinds of gateways with its name.
    """
    if op == c.UPSERT:
        return 1
    return 0 if kind in gateways.KINDS else 2


def replace_unchecked(tx: Transaction, kind: str, name: str, entry: c.ConfigEntry | None) -> None:
    """Writes an entry, or deletes it for None. The caller has to check that it fits to the others."""
    existing = tx.t.config_entries.get(entry_key(kind, name))
    if entry is not None:
        _write_unchecked(tx, existing, _over(existing, entry), {})
    elif existing is not None:
        _delete(tx, (), kind, existing.name)


def apply_copy(tx: Transaction, body: bytes) -> None:
    """Writes an entry exactly as the primary has it, or deletes it, without checking it against others."""
    op, kind, struct = open_request(body)
    if kind not in c.ENTRY_TYPES:
        kept.apply_entry(tx, op, kind, struct)
        return
    entry, unknown = decode_whole(struct, c.ENTRY_TYPES[kind])
    if op == c.DELETE:
        replace_unchecked(tx, kind, entry.name, None)
    else:
        _write_unchecked(tx, tx.t.config_entries.get(entry_key(kind, entry.name)), entry, unknown)


def replace_all(tx: Transaction, source: Tables) -> None:
    """Replaces all entries by those of another state, with their indexes. Raises `StateError`."""
    stored = tx.t.config_entries
    changes = [(c.UPSERT, key) for key in source.config_entries]
    changes += [(c.DELETE, key) for key in stored if key not in source.config_entries]
    for op, key in sorted(changes, key=lambda change: change_rank(change[0], change[1][0])):
        if op == c.DELETE:
            replace_unchecked(tx, key[0], stored[key].name, None)
            continue
        entry = source.config_entries[key]
        unknown = source.unknown.get((_RECORD, key), {})
        if entry != stored.get(key):
            _write_unchecked(tx, stored.get(key), entry, unknown)  # for the derived rows
        _insert(tx, entry, unknown)
    tx.put(tx.t.kept, _RECORD, source.kept.get(_RECORD, {}))


def _write_unchecked(
    tx: Transaction, existing: c.ConfigEntry | None, entry: c.ConfigEntry, unknown: Unknown
) -> None:
    if False in tx.t.free_virtual_ips:
        # Otherwise this entry could get the calls for the address of a service that has just vanished.
        tx.remove(tx.t.free_virtual_ips, False)
    _write(tx, (), existing, entry.with_status_of(existing), unknown)


def _over(existing: c.ConfigEntry | None, entry: c.ConfigEntry) -> c.ConfigEntry:
    """Returns the entry as it replaces `existing`, whose sources keep their IDs. Raises `StateError`."""
    if isinstance(entry, c.ServiceIntentionsConfigEntry) and isinstance(existing, type(entry)):
        entry, lost_id = written_over(entry, existing)
        if lost_id:
            raise StateError(f"a source of {go_quote(entry.name)} cannot get another LegacyID")
    return entry


def find(t: Tables, kind: str, name: str) -> c.ConfigEntry | None:
    """Returns an entry as reads show it, which includes the rows of intentions, or None."""
    entry = t.config_entries.get(entry_key(kind, name))
    if kind != c.SERVICE_INTENTIONS:
        return entry
    return whole_entry(cast("c.ServiceIntentionsConfigEntry | None", entry), t.rows_to(name))


def _write(
    tx: Transaction,
    checks: Sequence[_Check],
    existing: c.ConfigEntry | None,
    entry: c.ConfigEntry,
    unknown: Unknown,
    checked: c.ConfigEntry | None = None,
) -> None:
    for check in checks:
        check(tx.t, entry.KIND, entry.name, checked or entry)
    protocol = default_protocol(entry) if isinstance(entry, c.ProxyConfigEntry) else None
    if tx.t.rules.validates_mesh_settings and isinstance(protocol, list | dict):
        raise StateError("the protocol in Config must be a string")
    require_key(entry.name, "config entry")
    if tx.t.rules.allocates_virtual_ips and virtual_ips.holds_address(entry):
        virtual_ips.allocate(tx, entry.name)
    has_tags = entry.KIND == c.TERMINATING_GATEWAY and tx.t.has_flag(ENABLED_FOR_GATEWAYS)
    if has_tags and gateways.changes_links(tx.t, existing, entry):
        retag_gateway(tx, existing, entry)
    gateways.entry_written(tx, existing, entry, tx.index)
    created = tx.index if existing is None else existing.create_index
    _insert(tx, replace(entry, create_index=created, modify_index=tx.index), unknown)
    _note_change(tx, entry.KIND)


def _delete(tx: Transaction, checks: Sequence[_Check], kind: str, name: str) -> None:
    for check in checks:
        check(tx.t, kind, name, None)
    gateways.entry_deleted(tx, kind, name)
    _before_change(tx, entry_key(kind, name), None)
    entry = tx.t.config_entries[entry_key(kind, name)]
    tx.remove(tx.t.config_entries, entry_key(kind, name))
    tx.ungroup(tx.t.config_kinds, entry.KIND, entry_key(kind, name))
    if virtual_ips.holds_address(entry):
        virtual_ips.release(tx, name)
    _note_change(tx, kind)


def _note_change(tx: Transaction, kind: str) -> None:
    """The index of `service-intentions` also records the last change of any kind that Consul 1.8 lacks."""
    for index in sorted(
        {_index_of(kind), INTENTION_ENTRIES if kind in c.LATER_KINDS else CONFIG_ENTRIES}
    ):
        tx.bump(index)
    tx.touch(_index_of(kind))
    tx.touch((_OF_KIND, kind))
    if tx.t.intentions_migrated:
        tx.bump(CONFIG_ENTRIES)  # as in Consul, but without waking the discovery chains


def _index_of(kind: str) -> str:
    return INTENTION_ENTRIES if kind == c.SERVICE_INTENTIONS else CONFIG_ENTRIES


def _watch_key(kind: str, name: str) -> tuple[str, str]:
    """Most readers look up several kinds for a name, so all kinds but intentions share a key."""
    return INTENTIONS_TO if kind == c.SERVICE_INTENTIONS else CONFIG_ENTRIES, go_lower(name)


def _insert(tx: Transaction, entry: c.ConfigEntry, unknown: Unknown) -> None:
    """Inserts or replaces an entry that has its indexes."""
    key = entry_key(entry.KIND, entry.name)
    _before_change(tx, key, entry)
    tx.put(tx.t.config_entries, key, entry)
    if entry.KIND != c.SERVICE_INTENTIONS:
        tx.put(tx.group(tx.t.config_kinds, entry.KIND), key, None)
    for service in entry.related_services():
        tx.put(tx.group(tx.t.config_references, go_lower(service)), (key, service), None)
    if unknown:
        tx.put(tx.t.unknown, (_RECORD, key), unknown)


def _before_change(tx: Transaction, key: tuple[str, str], new: c.ConfigEntry | None) -> None:
    """Removes what is kept beside the present entry, and wakes the readers of its name."""
    entry = tx.t.config_entries.get(key)
    if key[0] == c.SERVICE_INTENTIONS:
        intention_index.note_entry(tx, key[1], entry, new)
    tx.touch(_watch_key(*key))
    for service in () if entry is None else entry.related_services():
        tx.ungroup(tx.t.config_references, go_lower(service), (key, service))
    if (_RECORD, key) in tx.t.unknown:
        tx.remove(tx.t.unknown, (_RECORD, key))


def restore(tx: Transaction, body: memoryview) -> None:
    """Inserts the entry of a snapshot's record.

    Entries of kinds that only later versions have are kept for the next snapshot, but nobody can read them.
    """
    _, kind, struct = open_request(body)
    if kind not in c.ENTRY_TYPES:
        kept.restore(tx, _RECORD, body)
        return
    entry, unknown = decode_whole(struct, c.ENTRY_TYPES[kind])
    gateways.entry_written(tx, None, entry, entry.modify_index)
    _insert(tx, entry, unknown)


def dump(
    tables: Tables, visit: Callable[[GoStruct], GoStruct]
) -> Iterator[tuple[MessageType, bytes]]:
    """Returns the records of all entries as they are now. Each passes `visit` when it is encoded."""
    rows = [
        (entry, tables.unknown.get((_RECORD, key)))
        for key, entry in sorted(tables.config_entries.items())
    ]
    return (
        (_RECORD, snapshot_record(entry.KIND, encode_whole(visit(entry), unknown)))
        for entry, unknown in rows
    )


class ConfigEntryQueries:
    """Reads of config entries. A `service-intentions` entry includes the rows of its destination."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches

    def all(self, kind: str = "") -> QueryResult[list[c.ConfigEntry]]:
        """Returns the entries of one kind, or of all kinds but intentions, sorted by kind and name."""
        if kind in UNSUPPORTED_KINDS:
            stored = sorted(map(open_request, self._tables().kept.get(_RECORD, {}).values()))
            return self._result(
                kind, [opaque(kind, struct, []) for _, own, struct in stored if own == kind]
            )
        if kind == c.SERVICE_INTENTIONS:
            return run_to_completion(self.of_intentions())
        t = self._tables()
        keys = t.config_kinds.get(kind, ()) if kind else chain(*t.config_kinds.values())
        return self._result(kind, [t.config_entries[key] for key in sorted(keys)])

    def all_of_type[E: c.ConfigEntry](self, type_: type[E]) -> QueryResult[list[E]]:
        """Returns the entries of one kind, with a watch for only that kind."""
        index, entries, _ = self.all(type_.KIND)
        watch = Watch(self._watches, ((_OF_KIND, type_.KIND),))
        return QueryResult(index, cast("list[E]", entries), watch)

    def of_intentions(self) -> Steps[QueryResult[list[c.ConfigEntry]]]:
        """Returns an entry for each destination that had intentions at the first step, sorted by name."""
        t = self._tables()
        stored = {go_lower(entry.name): entry for entry in t.intention_entries()}
        rows = {name: t.rows_to(name) for name in t.intention_rows}
        entries: list[c.ConfigEntry] = []
        result = self._result(c.SERVICE_INTENTIONS, entries)
        for name in sorted({*stored, *rows}):
            if entry := whole_entry(stored.get(name), rows.get(name, ())):
                entries.append(entry)
            yield
        return result

    def replicated(self, *, with_local: bool = False) -> IndexedGenericConfigEntries:
        """Returns the entries of all kinds but intentions, with the kinds and fields that we only store."""
        t = self._tables()
        entries = [e for e in self.all().value if with_local or e.KIND not in c.LOCAL_KINDS]
        kept_entries = map(open_request, t.kept.get(_RECORD, {}).values())
        lacking = [
            opaque(kind, struct, []) for _, kind, struct in kept_entries if kind in OPAQUE_KINDS
        ]
        for entry in entries:
            unknown = t.unknown.get((_RECORD, entry_key(entry.KIND, entry.name)))
            if unknown and (fields := lacking_fields(unknown)):
                lacking.append(opaque(entry.KIND, encode_whole(entry, unknown), fields))
        return IndexedGenericConfigEntries(entries=tuple(entries), opaque=tuple(lacking))

    def get(self, kind: str, name: str) -> QueryResult[c.ConfigEntry | None]:
        """Returns one entry, and a watch for all entries. The name is case-insensitive."""
        return self._result(kind, self.find(kind, name))

    def find(self, kind: str, name: str) -> c.ConfigEntry | None:
        """Does the same as `get` without an index and a watch, which cost more than the lookup."""
        return find(self._tables(), kind, name)

    def devices(self, site: str) -> c.DevicesConfigEntry:
        """Returns a site's `devices` entry, which is empty if there is none."""
        entry = self.find(c.DEVICES, site)
        return entry if isinstance(entry, c.DevicesConfigEntry) else c.DevicesConfigEntry(name=site)

    def group(self, name: str) -> c.DatacenterGroupConfigEntry | None:
        """Returns the `datacenter-group` with exactly this name, even if a datacenter has it too."""
        entry = self.find(c.DATACENTER_GROUP, name)
        return (
            entry
            if isinstance(entry, c.DatacenterGroupConfigEntry) and entry.name == name
            else None
        )

    def read[T](self, compute: Callable[[Find], T], kind: str = "") -> QueryResult[T]:
        """Returns `compute(find)`, with a watch for only the names that it has looked up.

        The index is that of all entries, as in Consul, or that of intentions if they are the `kind`.
        """
        keys: dict[tuple[str, str], None] = {}

        def find(kind: str, name: str) -> c.ConfigEntry | None:
            keys[_watch_key(kind, name)] = None
            return self.find(kind, name)

        index, value, _ = self._result(kind, compute(find))
        return QueryResult(index, value, Watch(self._watches, tuple(keys)))

    def had_later_kinds(self) -> bool:
        """Returns True if an entry that Consul 1.8 cannot read was ever written."""
        return INTENTION_ENTRIES in self._tables().index

    def directories_version(self) -> QueryResult[None]:
        """Returns the index and the watch of the directories' records in a primary."""
        index = self._tables().max_index(DIRECTORY_RECORDS)
        return QueryResult(index, None, Watch(self._watches, (DIRECTORY_RECORDS,)))

    def leading_to(self, *services: str) -> list[str]:
        """Returns the services and all others whose discovery chains reach one, in lower case."""
        references = self._tables().config_references
        found = list(dict.fromkeys(map(go_lower, services)))
        seen = set(found)
        for name in found:  # it grows meanwhile
            new = sorted({caller for (_, caller), _ in references.get(name, ())} - seen)
            found += new
            seen.update(new)
        return found

    def of_type[E: c.ConfigEntry](self, type_: type[E], name: str) -> QueryResult[E | None]:
        """Returns one entry, given its struct."""
        return cast("QueryResult[E | None]", self.get(type_.KIND, name))

    def _result[T](self, kind: str, value: T) -> QueryResult[T]:
        t = self._tables()
        is_intentions = kind == c.SERVICE_INTENTIONS
        keys = (INTENTION_ENTRIES, INTENTIONS.index) if is_intentions else (CONFIG_ENTRIES,)
        index = t.max_index(CONFIG_ENTRIES) if t.intentions_migrated else t.max_index(*keys)
        return QueryResult(max(index, 1), value, Watch(self._watches, keys))
