"""The changes of one command to the tables. Either all of them stay or none.

Every change goes through `Transaction`, which keeps an undo log and collects the keys of the watches to fire.
"""

from collections.abc import Callable, Collection, Hashable
from typing import Any, cast

from msgspec import UnsetType
from msgspec.structs import replace

from proconsul.domain.catalog.types import HealthCheck
from proconsul.state.catalog_watches import key_in, local_index_key
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.tables import Tables
from proconsul.util.gocase import go_lower


class Transaction:
    """One command's changes. Read the rows from `t`, and change them only with these methods."""

    __slots__ = (
        "_undo",
        "checks_by_service",
        "index",
        "lock_delays",
        "misspelled",
        "parent",
        "peer",
        "preserve",
        "queries_by_session",
        "raised_locally",
        "t",
        "touched",
        "trees",
    )  # fmt: skip

    def __init__(self, tables: Tables, index: int, *, preserve: bool = False) -> None:
        self.t = tables
        self.index = index
        """The Raft index of the command, which becomes the rows' modify index."""
        self.preserve = preserve
        """True if rows keep the indexes that they bring along, as in a restore."""
        self.parent: Transaction | None = None
        """In the result of `for_peer`, the transaction of the local tables."""
        self.peer = ""
        """In the result of `for_peer`, the peer's name in lower case."""
        self.touched: set[Hashable] = set()
        self.lock_delays: list[tuple[Collection[str], int]] = []
        """Keys that lost their locks with a session, and for how many ns nobody may lock them."""
        self.trees: list[SortedRows[Any]] = []
        """Many keys of the key-value store that were deleted together. They are not in `touched`."""
        self.raised_locally: list[Hashable] = []
        """The arguments of `raise_local`."""
        self.checks_by_service: dict[str, dict[str, list[str]]] = {}
        """By node and service ID: the IDs of their checks, for the nodes on which services were deleted."""
        self.misspelled: list[HealthCheck] = []
        """Checks that were deleted with their instance, and have its ID in another case of letters."""
        self.queries_by_session: dict[str, list[str]] | None = None
        """The keys of the prepared queries of each session; None until this command destroys one."""
        self._undo: list[tuple[Callable[..., Any], tuple[Any, ...]]] = []

    def for_peer(self, peer: str | UnsetType | None) -> Transaction:
        """Returns the part of this transaction that changes a peer's catalog; itself without a peer."""
        if not peer:
            return self
        if (key := go_lower(peer)) not in self.t.imported:
            self.put(self.t.imported, key, Tables(is_imported=True))
        part = Transaction(self.t.imported[key], self.index, preserve=self.preserve)
        part.parent = self
        part.peer = key
        part._undo = self._undo
        return part

    # -- tables that are dicts

    def put[K: Hashable, V](self, table: dict[K, V], key: K, row: V) -> None:
        """Inserts or replaces a row."""
        if key in table:
            self._undo.append((table.__setitem__, (key, table[key])))
        else:
            self._undo.append((table.pop, (key,)))
        table[key] = row

    def remove[K: Hashable, V](self, table: dict[K, V], key: K) -> None:
        """Deletes a row, which must exist."""
        self._undo.append((table.__setitem__, (key, table.pop(key))))

    def group[K: Hashable, V](self, table: dict[K, dict[Any, V]], key: K) -> dict[Any, V]:
        """Returns the inner table `key`, for `put` and `remove`. It is created if it is missing."""
        if key not in table:
            self.put(table, key, {})
        return table[key]

    def ungroup[K: Hashable, V](self, table: dict[K, dict[Any, V]], key: K, member: Any) -> None:
        """Removes `member` from the inner table `key` if it is there, and that table if it is then empty."""
        inner = table.get(key)
        if inner is None or member not in inner:
            return
        if len(inner) == 1:
            self.remove(table, key)
        else:
            self.remove(inner, member)

    def reindex[K: Hashable](
        self, index: dict[K, dict[Any, None]], member: Any, old: Collection[K], new: Collection[K]
    ) -> None:
        """Moves `member` from the groups `old` of an index to the groups `new`."""
        if old != new:
            for key in old:
                self.ungroup(index, key, member)
            for key in new:
                self.put(self.group(index, key), member, None)

    # -- sorted tables

    def put_sorted[V](self, table: SortedRows[V], key: str, row: V) -> None:
        """Inserts or replaces a row."""
        before = table.put(key, row)
        self._undo.append((table.pop, (key,)) if before is None else (table.put, (key, before)))

    def remove_sorted[V](self, table: SortedRows[V], key: str) -> None:
        """Deletes a row, which must exist."""
        self._undo.append((table.put, (key, table.pop(key))))

    def remove_tree[V](self, table: SortedRows[V], prefix: str) -> SortedRows[V]:
        """Deletes and returns the rows whose keys start with `prefix`."""
        tree = table.cut(prefix)
        if tree:
            self._undo.append((table.paste, (tree,)))
        return tree

    # -- indexes and watches

    def stamp[V](self, row: V, existing: Any) -> V:
        """Returns a row with this command's indexes. It inherits the create index of `existing`, if any."""
        created = self.index if existing is None else existing.create_index
        return cast("V", replace(cast("Any", row), create_index=created, modify_index=self.index))

    def bump(self, name: str, index: int | None = None) -> None:
        """Sets a table's index to that of the command, or to `index`."""
        self.put(self.t.index, name, self.index if index is None else index)

    def raise_to(self, name: str, index: int) -> None:
        """Sets a table's index unless it is higher already."""
        if index > self.t.index.get(name, -1):
            self.put(self.t.index, name, index)

    def touch(self, *keys: Hashable) -> None:
        """Names the keys of the watches that this command fires."""
        self.touched.update(keys)
        if self.parent is not None:
            self.parent.touched.update(key_in(self.peer, key) for key in keys)

    def raise_local(self, *keys: Hashable) -> None:
        """Wakes the queries of `keys` and raises their index, without changing the replicated state.

        This is for changes of a result that Consul's indexes miss.
        """
        self.touch(*keys)
        if self.parent is None:
            self.raised_locally += keys
        else:
            self.parent.raised_locally.append(local_index_key(self.peer))

    def savepoint(self) -> int:
        """Returns the argument with which `rollback` keeps the changes that were made until now."""
        return len(self._undo)

    def rollback(self, savepoint: int = 0) -> None:
        """Undoes all changes, or those after a savepoint, the newest first."""
        while len(self._undo) > savepoint:
            function, arguments = self._undo.pop()
            function(*arguments)
