"""Read snapshots: the rows of a table as they were at one time, while the table continues to change.

Nothing is copied beforehand. Before a row changes, the readers get the old one (copy on write). A writer
hands each old row over only once, however many queries are in flight. The catalog uses this for its nodes,
whose services and checks are changed in place.
"""

import weakref
from collections.abc import Callable

type Get[V] = Callable[[str], V | None]


class ReadSnapshot[V]:
    """The rows at one point in time, by key."""

    __slots__ = ("__weakref__", "_look", "before", "later")

    def __init__(self, look: Get[V]) -> None:
        self._look = look
        self.before: dict[str, V | None] = {}
        """The rows of this snapshot that changed before `later` began. None means that there was no row."""
        self.later: ReadSnapshot[V] | None = None
        """The next snapshot that has a reader. It has the rows that changed since it began."""

    def get(self, key: str) -> V | None:
        """Returns the row of `key`, or None if there was none. It is valid until the end of this step."""
        if self.later is not None:
            self._merge()
        at: ReadSnapshot[V] | None = self
        while at is not None:
            if key in at.before:
                return at.before[key]
            at = at.later
        return self._look(key)

    def __getitem__(self, key: str) -> V:
        if (row := self.get(key)) is None:
            raise KeyError(key)
        return row

    def _merge(self) -> None:
        """Takes over the rows of later snapshots that are complete, so that lookups stay short."""
        while self.later is not None and self.later.later is not None:
            for key, row in self.later.before.items():
                self.before.setdefault(key, row)
            self.later = self.later.later


class ReadSnapshots[V]:
    """The read snapshots of one table. One that is dropped is forgotten."""

    __slots__ = ("_copy", "_look", "_newest")

    def __init__(self, look: Get[V], copy: Callable[[V], V]) -> None:
        """`look` returns a row that is valid until the table changes, and `copy` makes it independent."""
        self._look = look
        self._copy = copy
        self._newest: weakref.ref[ReadSnapshot[V]] | None = None

    def __bool__(self) -> bool:
        return self._newest is not None and self._newest() is not None

    def take(self) -> ReadSnapshot[V]:
        """Returns the rows as they are now. All callers before the next change share the result."""
        newest = None if self._newest is None else self._newest()
        if newest is not None and not newest.before:
            return newest
        snapshot = ReadSnapshot(self._look)
        if newest is not None:
            newest.later = snapshot
        self._newest = weakref.ref(snapshot)
        return snapshot

    def keep(self, key: str) -> None:
        """Must be called before the row of `key` is inserted, replaced or removed."""
        newest = None if self._newest is None else self._newest()
        if newest is not None and key not in newest.before:
            row = self._look(key)
            newest.before[key] = None if row is None else self._copy(row)
