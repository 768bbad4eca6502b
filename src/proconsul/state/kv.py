"""The key-value store (`agent/consul/state/kvs.go`, `graveyard.go`).

A deletion leaves a tombstone, so that the index of a prefix never goes backwards; tombstones are
reaped by a command of the leader.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import chain, islice

from msgspec.structs import replace

from proconsul.domain.acl.names import NameScope
from proconsul.domain.base import has_same_bytes
from proconsul.domain.errors import DomainError
from proconsul.domain.kv.sharing import SHARED_PREFIXES, SharedPrefix
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.state.errors import StateError
from proconsul.state.keys import require_key, session_key, uuid_key
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.tables import KVS, TOMBSTONES, Tables, successor
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry, kv_key, kv_prefix_key
from proconsul.util.steps import ROWS_PER_STEP, Steps

SCOPES_WATCHED_MAX = 64
"""How many scopes a query watches one by one. With more of them, it watches the whole prefix."""
SCOPES_PER_STEP = 8
"""A scope costs up to 0.2 ms, for the two chunks of rows in which it begins and ends."""
COMMITS_COMPARED_MAX = 256
"""After so many commits, a list is made again: to compare their keys with its prefix would take longer."""
TOUCHED_MAX = 64
"""Up to this many keys of a deleted tree are reported to the watches one by one, a larger tree as a whole."""

type _Part = SortedRows[DirEntry] | dict[str, DirEntry]


def _same(a: DirEntry, b: DirEntry) -> bool:
    return (
        a.lock_index == b.lock_index
        and a.flags == b.flags
        and a.session == b.session
        and has_same_bytes(a.raw_value, b.raw_value)
    )


def set_entry(tx: Transaction, entry: DirEntry, *, update_session: bool = False) -> DirEntry:
    """Writes a key and returns its row. Only with `update_session` can the holder of its lock change.

    If the key already has this content, nothing changes, not even the index.
    """
    require_key(entry.key, "kvs entry")
    existing = tx.t.kvs.get(entry.key)
    session = entry.session
    if not update_session:
        session = existing.session if existing else ""
    row = DirEntry(
        entry.lock_index,
        entry.key,
        entry.flags,
        entry.raw_value.copy(),  # a view would keep the whole command alive
        session,
        existing.create_index if existing else tx.index,
        tx.index,
    )
    if existing is not None and _same(existing, row):
        return existing
    insert(tx, row)
    tx.bump(KVS)
    return row


def insert(tx: Transaction, row: DirEntry) -> None:
    """Put a finished row; the caller sets the table's index."""
    if row.session or tx.t.locks:
        note_lock(tx, row.key, row.session)
    tx.put_sorted(tx.t.kvs, row.key, row)
    tx.touch(kv_key(row.key))


def note_lock(tx: Transaction, key: str, session: str) -> None:
    """Notes which session holds the lock of `key` from now on; "" if none does."""
    holder = tx.t.locks.get(key) or ""
    session = uuid_key(session)
    if holder == session:
        return
    if holder:
        tx.ungroup(tx.t.session_keys, holder, key)
        tx.remove_sorted(tx.t.locks, key)
    if session:
        tx.put(tx.group(tx.t.session_keys, session), key, None)
        tx.put_sorted(tx.t.locks, key, session)


def set_cas(tx: Transaction, entry: DirEntry) -> DirEntry | None:
    """Write if the key's modify index is `entry.modify_index` (0: if it does not exist)."""
    existing = tx.t.kvs.get(entry.key)
    if entry.modify_index != (existing.modify_index if existing else 0):
        return None
    return set_entry(tx, entry)


def delete(tx: Transaction, key: str) -> None:
    row = tx.t.kvs.get(key)
    if row is None:
        return
    add_tombstone(tx, key, tx.index)
    if row.session:
        note_lock(tx, key, "")
    tx.remove_sorted(tx.t.kvs, key)
    tx.touch(kv_key(key))
    tx.bump(KVS)


def delete_cas(tx: Transaction, key: str, modify_index: int) -> bool:
    """Delete if the modify index fits. A key that is not there counts as deleted."""
    row = tx.t.kvs.get(key)
    if row is None:
        return True
    if row.modify_index != modify_index:
        return False
    delete(tx, key)
    return True


def delete_tree(tx: Transaction, prefix: str) -> None:
    """Delete all keys with `prefix`, leaving one tombstone (none for the whole store)."""
    tree = tx.remove_tree(tx.t.kvs, prefix)
    if not tree:
        return
    if len(tree) <= TOUCHED_MAX:
        tx.touch(*map(kv_key, tree))
    else:
        tx.trees.append(tree)
    if prefix:
        add_tombstone(tx, prefix, tx.index)
    else:
        tx.raise_local(TOMBSTONES)
    tx.bump(KVS)
    for key, session in tx.remove_tree(tx.t.locks, prefix).items():
        tx.ungroup(tx.t.session_keys, session, key)


def add_tombstone(tx: Transaction, key: str, index: int) -> None:
    tx.put_sorted(tx.t.tombstones, key, index)
    if tx.preserve:
        tx.raise_to(TOMBSTONES, index)
    else:
        tx.bump(TOMBSTONES, index)


def reap_tombstones(tx: Transaction, index: int) -> None:
    """Forget the tombstones up to `index`."""
    for key in [key for key, deleted in tx.t.tombstones.items() if deleted <= index]:
        tx.remove_sorted(tx.t.tombstones, key)


def lock(tx: Transaction, entry: DirEntry) -> DirEntry | None:
    """Write and take the key's lock for `entry.session`; None if another session holds it."""
    if not entry.session:
        raise StateError("missing session")
    if session_key(tx.t, entry.session) not in tx.t.sessions:
        raise StateError(f'invalid session "{entry.session}"')
    existing = tx.t.kvs.get(entry.key)
    lock_index = 1
    if existing is not None:
        if existing.session == entry.session:
            lock_index = existing.lock_index
        elif existing.session:
            return None
        else:
            lock_index = successor(existing.lock_index)
    return set_entry(tx, replace(entry, lock_index=lock_index), update_session=True)


def end_locks(tx: Transaction, session: str, *, deletes: bool) -> Collection[str]:
    """Releases the locks of a session that ends, or `deletes` the locked keys. Returns the keys."""
    keys = tx.t.session_keys.get(session)
    if keys is None:
        return ()
    tx.remove(tx.t.session_keys, session)
    for key in keys:
        if deletes:
            delete(tx, key)
        elif (row := tx.t.kvs.get(key)) is not None:
            insert(tx, replace(row, session="", modify_index=tx.index))
    tx.bump(KVS)
    return keys


def unlock(tx: Transaction, entry: DirEntry) -> DirEntry | None:
    """Write and release the lock; None if `entry.session` does not hold it."""
    if not entry.session:
        raise StateError("missing session")
    existing = tx.t.kvs.get(entry.key)
    if existing is None or existing.session != entry.session:
        return None
    freed = replace(entry, session="", lock_index=existing.lock_index)
    return set_entry(tx, freed, update_session=True)


def note_shared_prefix(
    tx: Transaction, key: str, old: SystemMetadataEntry | None, new: SystemMetadataEntry | None
) -> None:
    """Keeps `Tables.shared_prefixes` equal to its rows in the system metadata. Raises `StateError`."""
    if not key.startswith(SHARED_PREFIXES.key()):
        return
    try:
        before, after = (row and SHARED_PREFIXES.decode(row.value) for row in (old, new))
    except DomainError as error:
        raise StateError(str(error)) from error
    if before and before.prefix in tx.t.shared_prefixes:
        tx.remove(tx.t.shared_prefixes, before.prefix)
    if after:
        tx.put(tx.t.shared_prefixes, after.prefix, after)
    tx.touch(SHARED_PREFIXES.name)


class KvQueries:
    """Reads of the key-value store."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches

    def get(self, key: str) -> QueryResult[DirEntry | None]:
        """One key. Its index is the row's own, or the store's while there is no row."""
        watch = Watch(self._watches, (kv_key(key),), partial(self._index_of, key))
        return QueryResult(self._index_of(key), self._tables().kvs.get(key), watch)

    def part(self, prefix: str) -> QueryResult[SortedRows[DirEntry]]:
        """Returns the rows under a prefix, which later writes do not affect, and the index of all keys."""
        t = self._tables()
        watch = Watch(self._watches, (kv_prefix_key(prefix),))
        return QueryResult(max(t.max_index(KVS, TOMBSTONES), 1), t.kvs.part(prefix), watch)

    def shared_prefixes(self) -> QueryResult[dict[str, SharedPrefix]]:
        """Returns the records of the shared prefixes, originals and copies. The index is always 1."""
        watch = Watch(self._watches, (SHARED_PREFIXES.name,))
        return QueryResult(1, self._tables().shared_prefixes.copy(), watch)

    def _index_of(self, key: str) -> int:
        t = self._tables()
        row = t.kvs.get(key)
        return max(row.modify_index if row else t.max_index(KVS, TOMBSTONES), 1)

    def entries(
        self, prefix: str, scopes: Sequence[NameScope] | None = None
    ) -> Steps[QueryResult[list[DirEntry]]]:
        """All rows whose key starts with `prefix`, in order of keys; of these, those in `scopes`.

        Other rows do not count for the index, because it would reveal when they change.
        """
        index, parts, watch = yield from self._selected(prefix, scopes)
        rows = list(chain.from_iterable(part.values() for part in parts))
        return QueryResult(index, rows, watch)

    def keys(
        self,
        prefix: str,
        separator: str = "",
        readable: Callable[[str], bool] | None = None,
        scopes: Sequence[NameScope] | None = None,
    ) -> Steps[QueryResult[list[str]]]:
        """Keys with `prefix`; with a separator, only up to its first occurrence after it.

        Keys in none of the `scopes` do not count for the index; others that are not `readable` do.
        """
        index, parts, watch = yield from self._selected(prefix, scopes)
        keys = chain.from_iterable(parts)
        found: list[str] = []

        # `find` may compare the whole separator at each position of a key.
        keys_per_step = max(ROWS_PER_STEP // max(len(separator), 1), 1)
        while batch := list(islice(keys, keys_per_step)):
            if readable is not None:
                batch = list(filter(readable, batch))
            if separator:
                batch = _folders(batch, len(prefix), separator, found[-1] if found else "")
            found += batch
            yield
        return QueryResult(index, found, watch)

    def _selected(
        self, prefix: str, scopes: Sequence[NameScope] | None
    ) -> Steps[QueryResult[list[_Part]]]:
        """Returns the rows below `prefix` that are in `scopes`. They may be read while the table changes."""
        if scopes is None:
            scopes = [NameScope(prefix, is_prefix=True)]
        t = self._tables()
        watch = self._watch(prefix, scopes)
        kvs = t.kvs
        tombstones = t.tombstones
        index_of_all = t.max_index(KVS, TOMBSTONES)
        if len(scopes) > SCOPES_PER_STEP:
            kvs = kvs.part(prefix)
            tombstones = tombstones.part()
        index = 0
        cut_at = self._watches.local_index(TOMBSTONES)
        parts: list[_Part] = []
        for number, scope in enumerate(scopes):
            if number and not number % SCOPES_PER_STEP:
                yield
            index = max(index, _index_in(kvs, tombstones, scope))
            cut_at = max(cut_at, _tree_delete_index(kvs, tombstones, scope))
            if scope.is_prefix:
                parts.append(kvs.part(scope.name))
            elif (row := kvs.get(scope.name)) is not None:
                parts.append({scope.name: row})
        return QueryResult(max(index, cut_at) if index else index_of_all or 1, parts, watch)

    def _watch(self, prefix: str, scopes: Sequence[NameScope]) -> Watch:
        if len(scopes) > SCOPES_WATCHED_MAX:  # keys outside of the scopes then wake the query, too
            return Watch(self._watches, (kv_prefix_key(prefix),))
        watched = [kv_prefix_key(name) if is_prefix else kv_key(name) for name, is_prefix in scopes]
        version = self._watches.version

        def index_now() -> int:
            if self._watches.version - version > COMMITS_COMPARED_MAX:
                return 0
            t = self._tables()
            index = max((_index_in(t.kvs, t.tombstones, scope) for scope in scopes), default=0)
            if not index:
                return t.max_index(KVS, TOMBSTONES) or 1
            cuts = (_tree_delete_index(t.kvs, t.tombstones, scope) for scope in scopes)
            return max(index, self._watches.local_index(TOMBSTONES), *cuts)

        is_cheap = len(scopes) <= SCOPES_PER_STEP
        return Watch(self._watches, tuple(watched), index_now if is_cheap else None)


def _folders(keys: list[str], start: int, separator: str, previous: str) -> list[str]:
    """Cuts sorted keys after the first separator from `start` on. Equal results follow each other."""
    found = []
    for key in keys:
        at = key.find(separator, start)
        if (name := key if at < 0 else key[: at + len(separator)]) != previous:
            found.append(previous := name)
    return found


def _tree_delete_index(
    kvs: SortedRows[DirEntry], tombstones: SortedRows[int], scope: NameScope
) -> int:
    """Returns the index at which a tree around an empty scope was last deleted, or 0.

    The only tombstone of such a tree is outside of the scope. Rows in the scope are newer than it.
    """
    name, is_prefix = scope
    has_rows = kvs.has_prefix(name) if is_prefix else name in kvs
    return 0 if has_rows else max(tombstones.ancestors(name), default=0)


def _index_in(kvs: SortedRows[DirEntry], tombstones: SortedRows[int], scope: NameScope) -> int:
    """Returns the index of the last change in a scope; 0 if there was none, or if it is the whole table."""
    name, is_prefix = scope
    if not is_prefix:
        row = kvs.get(name)
        return row.modify_index if row else tombstones.get(name) or 0
    return max(kvs.newest(name), tombstones.newest(name)) if name else 0
