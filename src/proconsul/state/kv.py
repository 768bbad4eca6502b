"""The key-value store (`agent/consul/state/kvs.go`, `graveyard.go`).

A deletion leaves a tombstone, so that the index of a prefix never goes backwards; tombstones are
reaped by a command of the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from typing import cast

from msgspec.structs import replace

from proconsul.domain.acl.authorizer import Scope
from proconsul.domain.kv import DirEntry
from proconsul.state.errors import StateError
from proconsul.state.tables import KVS, TOMBSTONES, Tables, Transaction, successor
from proconsul.state.watch import Answer, Watch, WatchRegistry, kv_key, kv_prefix_key
from proconsul.util.steps import ROWS_PER_STEP, Steps, mapped

SCOPES_WATCHED_MAX = 64
"""How many scopes a query watches one by one. With more of them, it watches the whole prefix."""
COMMITS_COMPARED_MAX = 256
"""After so many commits, a list is made again: to compare their keys with its prefix would take longer."""
KEYS_COPIED_MAX = 65_536
"""A list copies up to this many keys at once. More are read from a view, which is slower but can pause."""
REAPED_AT_ONCE = 500
"""Tombstones that one command forgets: that takes a few milliseconds."""
_REAPING_COMMANDS_MAX = 128
"""Each command looks through all tombstones."""


def _same(a: DirEntry, b: DirEntry) -> bool:
    return (
        a.lock_index == b.lock_index
        and a.flags == b.flags
        and a.session == b.session
        and (a.raw_value == b.raw_value or a.value == b.value)
    )


def set_entry(tx: Transaction, entry: DirEntry, *, update_session: bool = False) -> DirEntry:
    """Writes a key and returns its row. Only with `update_session` can the holder of its lock change.

    If the key already has this content, nothing changes, not even the index.
    """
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
    existing = tx.t.kvs.get(row.key)
    if existing is None:
        tx.add_sorted(tx.t.kv_keys, row.key)
    elif existing.session and existing.session != row.session:
        tx.ungroup(tx.t.session_keys, existing.session, row.key)
    if row.session:
        tx.put(tx.group(tx.t.session_keys, row.session), row.key, None)
    tx.t.kv_views.keep(row.key)
    tx.put(tx.t.kvs, row.key, row)
    tx.written_sorted(tx.t.kv_keys, row.key, row.modify_index)
    tx.touch(kv_key(row.key))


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
    _drop(tx, row)
    tx.bump(KVS)


def delete_locked(tx: Transaction, session: str) -> list[str]:
    """Deletes all keys that a session has locked, and returns them in order."""
    t = tx.t
    keys = sorted(t.session_keys.get(session, ()))
    if not keys:
        return []
    tx.remove(t.session_keys, session)
    if t.kv_views or t.tombstone_views:
        for key in keys:
            t.kv_views.keep(key)
            t.tombstone_views.keep(key)
    tx.put_all(t.tombstones, t.tombstone_keys, dict.fromkeys(keys, tx.index))
    tx.bump(TOMBSTONES)
    tx.remove_all(t.kvs, t.kv_keys, keys)
    tx.bump(KVS)
    return keys


def _drop(tx: Transaction, row: DirEntry) -> None:
    if row.session:
        tx.ungroup(tx.t.session_keys, row.session, row.key)
    tx.t.kv_views.keep(row.key)
    tx.discard_sorted(tx.t.kv_keys, row.key)
    tx.remove(tx.t.kvs, row.key)
    tx.touch(kv_key(row.key))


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
    if tx.t.kv_views:
        for key in tx.t.kv_keys.with_prefix(prefix):
            tx.t.kv_views.keep(key)
    rows = tx.remove_tree(tx.t.kvs, tx.t.kv_keys, prefix)
    if not rows:
        return
    for row in rows.values():
        if row.session:
            tx.ungroup(tx.t.session_keys, row.session, row.key)
    if prefix:
        add_tombstone(tx, prefix, tx.index)
    tx.bump(KVS)


def add_tombstone(tx: Transaction, key: str, index: int) -> None:
    tx.t.tombstone_views.keep(key)
    if key not in tx.t.tombstones:
        tx.add_sorted(tx.t.tombstone_keys, key)
    tx.put(tx.t.tombstones, key, index)
    tx.written_sorted(tx.t.tombstone_keys, key, index)
    if tx.preserve:
        tx.raise_to(TOMBSTONES, index)
    else:
        tx.bump(TOMBSTONES, index)


def reap_tombstones(tx: Transaction, index: int) -> None:
    """Forget the tombstones up to `index`."""
    for key in [key for key, at in tx.t.tombstones.items() if at <= index]:
        tx.t.tombstone_views.keep(key)
        tx.discard_sorted(tx.t.tombstone_keys, key)
        tx.remove(tx.t.tombstones, key)


def reaping_indexes(tombstones: Mapping[str, int], index: int) -> list[int]:
    """The indexes for `reap_tombstones`, one command each, to forget the tombstones up to `index`.

    No command forgets many at once, since nothing else is done while it is applied.
    """
    portion = max(REAPED_AT_ONCE, len(tombstones) // _REAPING_COMMANDS_MAX)
    due = sorted(at for at in tombstones.values() if at <= index)
    return list(dict.fromkeys([*due[portion - 1 :: portion], index]))


def lock(tx: Transaction, entry: DirEntry) -> DirEntry | None:
    """Write and take the key's lock for `entry.session`; None if another session holds it."""
    if not entry.session:
        raise StateError("missing session")
    if entry.session not in tx.t.sessions:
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


def release_all(tx: Transaction, session: str) -> list[str]:
    """Releases all locks of a session that ends. Returns their keys in order.

    There can be tens of thousands, and no request is answered meanwhile, so this is faster than `set_entry`
    for each.
    """
    locked = tx.t.session_keys.get(session)
    if not locked:
        return []
    keys = sorted(locked)
    tx.remove(tx.t.session_keys, session)
    if tx.t.kv_views:
        for key in keys:
            tx.t.kv_views.keep(key)
    kvs, at = tx.t.kvs, tx.index
    rows = {
        key: DirEntry(row.lock_index, key, row.flags, row.raw_value, "", row.create_index, at)
        for key, row in zip(keys, map(kvs.__getitem__, keys), strict=True)
    }
    tx.put_all(kvs, tx.t.kv_keys, rows)
    tx.trees.append(keys)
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


class KvQueries:
    """Reads of the key-value store."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches

    def get(self, key: str) -> Answer[DirEntry | None]:
        """One key. Its index is the row's own, or the store's while there is no row."""
        watch = Watch(self._watches, (kv_key(key),), partial(self._index_of, key))
        return Answer(self._index_of(key), self._tables().kvs.get(key), watch)

    def _index_of(self, key: str) -> int:
        t = self._tables()
        row = t.kvs.get(key)
        return max(row.modify_index if row else t.max_index(KVS, TOMBSTONES), 1)

    def entries(
        self, prefix: str, scopes: Sequence[Scope] | None = None
    ) -> Steps[Answer[list[DirEntry]]]:
        """All rows whose key starts with `prefix`, in order of keys; of these, those in `scopes`.

        Other rows do not count for the index, because it would reveal when they change.
        """
        t = self._tables()
        index, watch = self._seen(prefix, scopes)
        row_of = cast("Callable[[str], DirEntry]", t.kv_views.moment().get)  # they are all there
        rows = yield from mapped(_keys(t, prefix, scopes), row_of)
        return Answer(index, rows, watch)

    def keys(
        self,
        prefix: str,
        separator: str = "",
        readable: Callable[[str], bool] | None = None,
        scopes: Sequence[Scope] | None = None,
    ) -> Steps[Answer[list[str]]]:
        """Keys with `prefix`; with a separator, only up to its first occurrence after it.

        Keys in none of the `scopes` do not count for the index; others that are not `readable` do.
        """
        t = self._tables()
        index, watch = self._seen(prefix, scopes)
        keys, found = _keys(t, prefix, scopes), list[str]()

        def cut(key: str) -> str:
            at = key.find(separator, len(prefix))
            return key if at < 0 else key[: at + len(separator)]

        while batch := list(islice(keys, ROWS_PER_STEP)):
            if readable is not None:
                batch = list(filter(readable, batch))
            if separator:  # the keys are in order, so equal beginnings follow each other
                batch = [key for key in dict.fromkeys(map(cut, batch)) if key not in found[-1:]]
            found += batch
            yield
        return Answer(index, found, watch)

    def _seen(self, prefix: str, scopes: Sequence[Scope] | None) -> tuple[int, Watch]:
        """The index and the watch of the keys below `prefix` that are in `scopes`."""
        t = self._tables()
        if scopes is None:
            scopes = [Scope(prefix, is_prefix=True)]
        index, watched = 0, list[Hashable]()
        for name, is_prefix in scopes:
            if not is_prefix:
                row = t.kvs.get(name)
                index = max(index, row.modify_index if row else t.tombstones.get(name, 0))
                watched.append(kv_key(name))
                continue
            if name:
                index = max(index, t.kv_keys.newest(name), t.tombstone_keys.newest(name))
            watched.append(kv_prefix_key(name))
        if len(watched) > SCOPES_WATCHED_MAX:  # keys outside of the scopes then wake the query, too
            watched = [kv_prefix_key(prefix)]
        version = self._watches.version

        def index_now() -> int:
            is_recent = self._watches.version - version <= COMMITS_COMPARED_MAX
            return self._seen(prefix, scopes)[0] if is_recent else 0

        watch = Watch(self._watches, tuple(watched), index_now)
        return index or t.max_index(KVS, TOMBSTONES) or 1, watch


def _keys(t: Tables, prefix: str, scopes: Sequence[Scope] | None) -> Iterator[str]:
    """Returns the keys of this moment in order. They may be read while the table changes."""
    parts: list[Iterable[str]] = []
    for name, is_prefix in [Scope(prefix, is_prefix=True)] if scopes is None else scopes:
        if not is_prefix:
            parts.append([name] if name in t.kvs else [])
        elif t.kv_keys.count(name) <= KEYS_COPIED_MAX:
            parts.append(t.kv_keys.with_prefix(name))
        else:
            parts.append(key for key, _ in t.kv_views.open(name))
    return chain.from_iterable(parts)
