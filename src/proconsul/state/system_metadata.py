"""The command and the queries for records in the table of system metadata."""

from collections.abc import Callable

from proconsul.domain.mesh.ca.personal_identities import (
    PERSONAL_IDENTITIES,
)
from proconsul.domain.system_metadata import (
    DELETE,
    KEY_PREFIX,
    PORTABLE_PREFIX,
    SERVER_TOKEN,
    UPSERT,
    Record,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from proconsul.state.errors import StateError
from proconsul.state.table import METADATA, TOKENS
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower


def compare_and_set(tx: Transaction, entry: SystemMetadataEntry) -> bool:
    """Writes or deletes a row. Returns False if it has changed since `entry.modify_index`."""
    existing = METADATA.rows(tx.t).get(go_lower(entry.key))
    if not entry.key or entry.modify_index != (existing.modify_index if existing else 0):
        return False
    if entry.value:
        METADATA.put(tx, entry)
    else:
        METADATA.delete(tx, go_lower(entry.key))
    return True


def apply(tx: Transaction, request: SystemMetadataRequest) -> bool | None:
    """Writes or deletes a row, as Consul does. Raises `StateError` for an unknown operation or no key."""
    entry = request.entry or SystemMetadataEntry()
    if entry.key == SERVER_TOKEN:
        tx.touch(TOKENS.index)
    if request.op == DELETE:
        METADATA.delete(tx, go_lower(entry.key))
        return None
    if request.op != UPSERT:
        raise StateError(f"invalid system metadata operation type: {request.op}")
    if not entry.key:
        raise StateError("missing key on system metadata")
    METADATA.put(tx, entry)
    return True


class MetadataQueries:
    """Reads of records. Each read decodes them. All but the portable ones share one index and watch."""

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches
        self._keys: dict[str, tuple[int, list[str]]] = {}
        """By prefix: a version of the store, and the sorted keys that it had."""

    def get[T](self, record: Record[T], record_id: str = "") -> QueryResult[T | None]:
        """Returns one record, or None."""
        return self._result(self.find(record, record_id))

    def find[T](self, record: Record[T], record_id: str = "") -> T | None:
        """Returns one record or None, without the cost of an index and a watch."""
        value = self.row(record.key(record_id)).value
        return record.decode(value) if value else None

    def watch[T](self, record: Record[T]) -> Watch:
        """Returns a watch for a single record that has no ID and is not portable."""
        return Watch(self._watches, ((METADATA.index, go_lower(record.key())),))

    def all[T](self, record: Record[T]) -> QueryResult[list[T]]:
        """Returns all records of a kind, ordered by ID."""
        rows = METADATA.rows(self._tables())
        prefix = record.key()
        version, known = self._keys.get(prefix, (-1, []))
        changed = self._watches.changed_since(version, (METADATA.index,))
        candidates = rows if changed is None else changed.union(known)
        keys = sorted(key for key in candidates if key.startswith(prefix) and key in rows)
        self._keys[prefix] = self._watches.version, keys
        return self._result([record.decode(rows[key].value) for key in keys])

    def personal_identities(self) -> QueryResult[tuple[str, ...]]:
        """Returns the identities that `*` does not admit, with an index and a watch for them alone."""
        row = self.row(PERSONAL_IDENTITIES.key())
        names = PERSONAL_IDENTITIES.decode(row.value).names if row.value else ()
        return QueryResult(row.modify_index, names, self.watch(PERSONAL_IDENTITIES))

    def with_prefix(self, prefixes: tuple[str, ...]) -> dict[str, str]:
        """Returns the encoded values of the rows whose keys begin with one of these prefixes."""
        rows = METADATA.rows(self._tables()).values()
        return {row.key: row.value for row in rows if row.key.startswith(prefixes)}

    def row(self, key: str) -> SystemMetadataEntry:
        """Returns a row. A missing one has an empty value and the index 0."""
        t = self._tables()
        rows = t.portable_records if key.startswith(PORTABLE_PREFIX) else METADATA.rows(t)
        return rows.get(go_lower(key)) or SystemMetadataEntry(key)

    def version(self) -> QueryResult[None]:
        """Returns the index and the watch of all records, without decoding any."""
        return self._result(None)

    def has_records(self) -> bool:
        """Returns True if there are records of our own subsystems, other than portable ones."""
        return any(key.startswith(KEY_PREFIX) for key in METADATA.rows(self._tables()))

    def has_rows(self) -> bool:
        """Returns True if snapshots of this state are unreadable for Consul 1.8."""
        return bool(METADATA.rows(self._tables()))

    def last_write(self) -> int:
        """Returns the index of the last change of any record, or 0 if there never was one."""
        return self._tables().max_index(METADATA.index)

    def _result[T](self, value: T) -> QueryResult[T]:
        index = max(self.last_write(), 1)
        return QueryResult(index, value, Watch(self._watches, (METADATA.index,)))
