"""The changes of one command to the tables. Either all of them stay or none.

Every change goes through `Transaction`, which can undo it and remembers which questions it concerns. A
command that may change many rows is written in steps: `if tx.is_due(): yield`. `Store.write_steps` runs it.
"""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from itertools import islice
from typing import Any, TypeVar

from proconsul.state.sorted_rows import SortedRows
from proconsul.state.tables import Tables, released
from proconsul.util.steps import Steps
from proconsul.util.untracked import untracked

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

CHANGES_PER_STEP = 256
"""A change costs about a microsecond, together with the code that decides on it."""
_SMALL_ROWS_MAX = 8
"""In a table with more rows, new keys are hidden from the garbage collector.

The limit is low because the costs add up: between two collections, writes can reach hundreds of groups.
"""


class Unchanged:
    """The tables as they were before a long command. Readers get them while the command is half done.

    At first they share everything with the tables that are written. A `dict` is copied before its first
    change, so only the tables that the command changes cost anything.
    """

    __slots__ = ("_names", "tables")

    def __init__(self, written: Tables) -> None:
        self.tables = copy.copy(written)
        self.tables.node_views = written.node_views.pinned()
        self._names: dict[int, str] = {}
        """The names of the written tables, by their identities."""
        for name in Tables.__slots__:
            table = getattr(written, name)
            if isinstance(table, SortedRows):
                setattr(self.tables, name, table.part())
            elif isinstance(table, dict):
                self._names[id(table)] = name

    def keep(self, table: dict[Any, Any]) -> None:
        """Must be called before a table changes. It does nothing for a group within a table."""
        name = self._names.get(id(table))
        if name is not None and getattr(self.tables, name) is table:
            setattr(self.tables, name, untracked(table.copy()))

    def keep_group(self, table: dict[K, dict[Any, Any]], key: K) -> None:
        """Must be called before the group `key` of a table changes."""
        self.keep(table)
        groups = getattr(self.tables, self._names[id(table)])
        if groups.get(key) is table[key]:
            groups[key] = untracked(table[key].copy())
            untracked(groups)

    def release(self) -> Steps[None]:
        """Drops the copies in steps, because they may hold the last references to many deleted keys.

        A copy that a query still uses is not emptied.
        """
        tables = [getattr(self.tables, name) for name in Tables.__slots__]
        del self.tables
        table: object = {}
        unused = sys.getrefcount(table)  # the count of a table that only this variable refers to
        while tables:
            yield
            table = tables.pop()
            if isinstance(table, dict) and sys.getrefcount(table) == unused:
                yield from released(table)


class Transaction:
    """One command's changes. Read the rows from `t`, and change them only with these methods."""

    __slots__ = (
        "_due_at", "_unchanged", "_undo", "checks_by_service", "dropped", "index", "lock_delays",
        "preserve", "raised_locally", "service_ids", "t", "touched", "trees",
    )  # fmt: skip

    def __init__(
        self,
        tables: Tables,
        index: int,
        *,
        preserve: bool = False,
        unchanged: Unchanged | None = None,
    ) -> None:
        self.t = tables
        self.index = index
        """The Raft index of the command, which becomes the rows' modify index."""
        self.preserve = preserve
        """True if rows keep the indexes that they bring along, as in a restore."""
        self.touched: set[Hashable] = set()
        self.lock_delays: list[tuple[Collection[str], int]] = []
        """Keys that lost their locks with a session, and for how many ns nobody may lock them."""
        self.dropped: list[Steps[None]] = []
        """The steps that free many deleted rows. That takes longer than deleting them."""
        self.trees: list[SortedRows[Any]] = []
        """Many keys of the key-value store that were deleted together. They are not in `touched`."""
        self.raised_locally: list[Hashable] = []
        """The arguments of `raise_local`."""
        self.service_ids: Sequence[str] = ()
        """The services that the operations of this command name, in lower case."""
        self.checks_by_service: dict[str, dict[str, list[str]]] = {}
        """By node and service ID: the IDs of their checks, as far as they have been searched."""
        self._unchanged = unchanged
        self._undo: list[tuple[Callable[..., Any], tuple[Any, ...]]] = []
        self._due_at = CHANGES_PER_STEP
        """The length of `_undo` at which the present step ends."""

    @property
    def changes(self) -> int:
        """The number of changes so far."""
        return len(self._undo)

    def is_due(self, effort: int = 0) -> bool:
        """Returns True if the command should `yield` now.

        Changes are counted automatically. `effort` is other work since the last call, in microseconds.
        Counting gives the same steps on every server.
        """
        self._due_at -= effort
        if len(self._undo) < self._due_at:
            return False
        self._due_at = len(self._undo) + CHANGES_PER_STEP
        return True

    def chosen(self, rows: Iterable[V], wanted: Callable[[V], bool]) -> Steps[list[V]]:
        """Returns the `rows` that are `wanted`. Unlike `steps.chosen`, it does not yield for a few rows."""
        kept: list[V] = []
        left = iter(rows)
        while batch := list(islice(left, CHANGES_PER_STEP)):
            kept += filter(wanted, batch)
            if self.is_due(len(batch) // 4):
                yield
        return kept

    # -- tables that are dicts

    def put(self, table: dict[K, V], key: K, row: V) -> None:
        """Inserts or replaces a row."""
        if self._unchanged is not None:
            self._unchanged.keep(table)
        if key in table:
            self._undo.append((table.__setitem__, (key, table[key])))
        else:
            self._undo.append((table.pop, (key,)))
            if len(table) > _SMALL_ROWS_MAX and isinstance(key, tuple):
                # Otherwise the collector would visit the whole table again and again.
                untracked(key)
        table[key] = row

    def remove(self, table: dict[K, V], key: K) -> None:
        """Deletes a row, which must exist."""
        if self._unchanged is not None:
            self._unchanged.keep(table)
        self._undo.append((table.__setitem__, (key, table.pop(key))))

    def group(self, table: dict[K, dict[Any, V]], key: K) -> dict[Any, V]:
        """Returns the inner table `key`, for `put` and `remove`. It is created if it is missing."""
        if key not in table:
            self.put(table, key, {})
        elif self._unchanged is not None:
            self._unchanged.keep_group(table, key)
        return table[key]

    def ungroup(self, table: dict[K, dict[Any, V]], key: K, member: Any) -> None:
        """Removes `member` from the inner table `key` if it is there, and that table if it is then empty."""
        inner = table.get(key)
        if inner is None or member not in inner:
            return
        if len(inner) == 1:
            self.remove(table, key)
        else:
            self.remove(self.group(table, key), member)

    def ungroup_all(self, table: dict[K, dict[Any, V]], members: dict[K, list[Any]]) -> Steps[None]:
        """Does the same as `ungroup` for many members. Each must be there, and be named only once.

        `members` is emptied on the way, so that it is not freed in one step.
        """
        while members:
            key, gone = members.popitem()
            if len(gone) == len(table[key]):
                self.remove(table, key)
            else:
                inner = self.group(table, key)
                for member in gone:
                    self.remove(inner, member)
                    if self.is_due():
                        yield
            if self.is_due(1 + len(gone) // 16):
                yield

    def remove_group(self, table: dict[K, dict[Any, V]], key: K) -> None:
        """Deletes an inner table that may be large. It can still be read until the command ends."""
        self.dropped.append(released(table[key]))
        self.remove(table, key)

    # -- sorted tables

    def put_sorted(self, table: SortedRows[V], key: str, row: V) -> None:
        """Inserts or replaces a row."""
        before = table.put(key, row)
        self._undo.append((table.pop, (key,)) if before is None else (table.put, (key, before)))

    def remove_sorted(self, table: SortedRows[V], key: str) -> None:
        """Deletes a row, which must exist."""
        self._undo.append((table.put, (key, table.pop(key))))

    def remove_tree(self, table: SortedRows[V], prefix: str) -> SortedRows[V]:
        """Deletes and returns the rows whose keys start with `prefix`."""
        tree = table.cut(prefix)
        if tree:
            self._undo.append((table.paste, (tree,)))
        return tree

    # -- indexes and watches

    def bump(self, name: str, index: int | None = None) -> None:
        """Sets a table's index to that of the command, or to `index`."""
        self.put(self.t.index, name, self.index if index is None else index)

    def raise_to(self, name: str, index: int) -> None:
        """Sets a table's index unless it is higher already."""
        if index > self.t.index.get(name, -1):
            self.put(self.t.index, name, index)

    def touch(self, *keys: Hashable) -> None:
        """Names questions whose answers this command changes."""
        self.touched.update(keys)

    def raise_local(self, *keys: Hashable) -> None:
        """Wakes the queries of `keys` and raises their index, without changing the replicated state.

        This is for changes of a result that Consul's indexes miss.
        """
        self.touched.update(keys)
        self.raised_locally += keys

    # -- the end

    def rollback(self) -> Steps[None]:
        """Undoes all changes, the newest first."""
        while self._undo:
            function, arguments = self._undo.pop()
            function(*arguments)
            if not len(self._undo) % CHANGES_PER_STEP:
                yield

    def forget(self) -> Steps[None]:
        """Makes all changes so far final, and frees the rows that they replaced."""
        while len(self._undo) > CHANGES_PER_STEP:
            del self._undo[-CHANGES_PER_STEP:]
            yield
        self._undo.clear()
