"""A table in the order of its keys, on which no operation takes long, even with millions of rows.

The rows are kept in chunks, which are found by their largest keys: a B-tree with two levels.

A `part` of the table shares its chunks, and a shared chunk is copied before it changes (copy on write). So
a reader gets a read snapshot cheaply, and may scan it while the table changes.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from itertools import chain
from operator import attrgetter
from typing import Any

from msgspec import Struct

CHUNK_ROWS_MAX = 512
"""A larger chunk is split, so that copying one before a write stays cheap."""
_UNKNOWN = -1
_LAST_CHARACTER = "\U0010ffff"
_KEYS = attrgetter("keys")
_NEWEST = attrgetter("newest")


class _Chunk[V](Struct, eq=False, gc=False):
    keys: list[str]
    """The keys of `rows` in order. There is at least one."""
    rows: dict[str, V]
    newest: int = _UNKNOWN
    """The highest index of the rows, or `_UNKNOWN`."""
    is_shared: bool = False
    """True if another table may have this chunk, too. Its keys and rows never change again."""

    def has_only(self, prefix: str) -> bool:
        """Returns True if all keys start with `prefix`."""
        return self.keys[0].startswith(prefix) and self.keys[-1].startswith(prefix)

    def between(self, start: int, end: int | None = None) -> _Chunk[V]:
        """Returns a copy of the rows at these places. It is empty if there are none."""
        keys = self.keys[start:end]
        rows = self.rows
        return _Chunk(keys, {key: rows[key] for key in keys})


def _no_index(_row: object) -> int:
    return 0


class SortedRows[V]:
    """Rows by key. A row is never None. The order is that of code points, which is the order of UTF-8."""

    __slots__ = ("_chunks", "_index_of", "_last")

    def __init__(self, index_of: Callable[[V], int] = _no_index) -> None:
        """`index_of` returns the Raft index of a row, for `newest`."""
        self._index_of = index_of
        self._chunks: list[_Chunk[V]] = []
        self._last: list[str] = []
        """The largest key of each chunk."""

    # -- reading

    def __bool__(self) -> bool:
        return bool(self._chunks)

    def __len__(self) -> int:
        return sum(map(len, map(_KEYS, self._chunks)))

    def __contains__(self, key: str) -> bool:
        return self.get(key) is not None

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(chunk.keys for chunk in self._chunks)

    def values(self) -> Iterator[V]:
        """Returns the rows in order. Like a `dict`, the table must not change while it is iterated."""
        return chain.from_iterable(
            map(chunk.rows.__getitem__, chunk.keys) for chunk in self._chunks
        )

    def items(self) -> Iterator[tuple[str, V]]:
        """Returns the keys in order, each with its row."""
        return zip(self, self.values(), strict=True)

    def get(self, key: str) -> V | None:
        """Returns the row of `key`; None if there is none."""
        place = bisect_left(self._last, key)
        return self._chunks[place].rows.get(key) if place < len(self._last) else None

    def has_prefix(self, prefix: str) -> bool:
        """Returns True if a key starts with `prefix`."""
        place = bisect_left(self._last, prefix)
        keys = self._chunks[place].keys if place < len(self._last) else None
        return keys is not None and keys[bisect_left(keys, prefix)].startswith(prefix)

    def ancestors(self, key: str) -> Iterator[V]:
        """Yields the rows whose keys are non-empty prefixes of `key`, including that of `key` itself."""
        while key and (floor := self._floor(key)) is not None:
            found, row = floor
            if key.startswith(found):
                yield row
                key = found[:-1]
            else:
                key = key[: next(at for at, letter in enumerate(found) if letter != key[at])]

    def _floor(self, key: str) -> tuple[str, V] | None:
        """Returns the greatest key that is at most `key`, with its row."""
        place = bisect_left(self._last, key)
        for chunk in reversed(self._chunks[max(place - 1, 0) : place + 1]):
            if at := bisect_right(chunk.keys, key):
                return chunk.keys[at - 1], chunk.rows[chunk.keys[at - 1]]
        return None

    def count(self, prefix: str) -> int:
        """Returns how many keys start with `prefix`."""
        before, whole, after = self._range(prefix)
        return len(before) + sum(map(len, map(_KEYS, whole))) + len(after)

    def newest(self, prefix: str) -> int:
        """Returns the highest index of the rows whose keys start with `prefix`; 0 if there are none."""
        before, whole, after = self._range(prefix)
        self._with_newest([chunk for chunk in whole if chunk.newest == _UNKNOWN])
        ends = map(self._index_of, chain(before.values(), after.values()))
        return max(chain(map(_NEWEST, whole), ends), default=0)

    def part(self, prefix: str = "") -> SortedRows[V]:
        """Returns the rows whose keys start with `prefix`, as a table that later changes do not affect."""
        before, whole, after = self._range(prefix)
        first, last = ([_Chunk(list(rows), rows)] if rows else [] for rows in (before, after))
        part = SortedRows(self._index_of)
        part._replace(0, 0, first + whole + last)
        for chunk in part._chunks:
            chunk.is_shared = True
        return part

    def without_indexes(self) -> SortedRows[Any]:
        """Returns a `part` with all rows that also accepts rows without an index. Do not use its `newest`."""
        part: SortedRows[Any] = self.part()
        part._index_of = _no_index
        return part

    def differences(self, other: SortedRows[V]) -> Iterator[tuple[str, V | None, V | None]]:
        """Yields each key whose rows are not the same object, with the row here and that in `other`.

        Chunks that both tables share are skipped, so two `part`s of one table are compared quickly.
        """
        common = set(map(id, self._chunks)).intersection(map(id, other._chunks))
        ours: dict[str, V] = {}
        theirs: dict[str, V] = {}
        for chunks, rows in ((self._chunks, ours), (other._chunks, theirs)):
            for chunk in chunks:
                if id(chunk) not in common:
                    rows.update(chunk.rows)
        for key, row in ours.items():
            if (other_row := theirs.pop(key, None)) is not row:
                yield key, row, other_row
        for key, row in theirs.items():
            yield key, None, row

    def _range(self, prefix: str) -> tuple[dict[str, V], list[_Chunk[V]], dict[str, V]]:
        """Returns the rows with `prefix`: those before the whole chunks, these chunks, and those after."""
        first = bisect_left(self._last, prefix)
        last = _behind(self._last, prefix)
        whole = self._chunks[first : last + 1]
        ends: list[dict[str, V]] = [{}, {}]
        for end in (0, -1):
            if whole and not whole[end].has_only(prefix):
                chunk = whole.pop(end)
                keys = chunk.keys[bisect_left(chunk.keys, prefix) : _behind(chunk.keys, prefix)]
                ends[end] = {key: chunk.rows[key] for key in keys}
        return ends[0], whole, ends[1]

    # -- writing

    def put(self, key: str, row: V) -> V | None:
        """Inserts or replaces a row. Returns the row that it replaces."""
        if not self._chunks:
            self._replace(0, 0, [_Chunk([key], {key: row})])
            return None
        place = min(bisect_left(self._last, key), len(self._last) - 1)
        chunk = self._own(place)
        before = chunk.rows.get(key)
        chunk.rows[key] = row
        if chunk.newest != _UNKNOWN:
            if (index := self._index_of(row)) >= chunk.newest:
                chunk.newest = index
            elif before is not None:  # a rollback, which may take the newest row back
                chunk.newest = _UNKNOWN
        if before is None:
            insort(chunk.keys, key)
            self._last[place] = chunk.keys[-1]
            if len(chunk.keys) > CHUNK_ROWS_MAX:
                self._split(place)
        return before

    def pop(self, key: str) -> V:
        """Removes and returns a row, which must exist."""
        place = bisect_left(self._last, key)
        chunk = self._own(place)
        row = chunk.rows.pop(key)
        del chunk.keys[bisect_left(chunk.keys, key)]
        if not chunk.keys:
            self._replace(place, place + 1, [])
            return row
        self._last[place] = chunk.keys[-1]
        if self._index_of(row) >= chunk.newest:
            chunk.newest = _UNKNOWN
        return row

    def extend(self, rows: dict[str, V]) -> None:
        """Inserts or replaces many rows. That is fast if they are in order and follow all present keys."""
        keys = list(rows)
        if not keys or keys != sorted(keys) or (self._last and keys[0] <= self._last[-1]):
            for key, row in rows.items():
                self.put(key, row)
            return
        whole = _Chunk(keys, rows)
        size = CHUNK_ROWS_MAX
        chunks = [whole.between(start, start + size) for start in range(0, len(keys), size)]
        self._replace(len(self._last), len(self._last), self._with_newest(chunks))

    def cut(self, prefix: str) -> SortedRows[V]:
        """Removes and returns the rows whose keys start with `prefix`."""
        part = self.part(prefix)
        if not part:
            return part
        first = bisect_left(self._last, prefix)
        last = min(_behind(self._last, prefix), len(self._last) - 1)
        head = self._chunks[first]
        tail = self._chunks[last]
        before = head.between(0, bisect_left(head.keys, prefix))
        after = tail.between(_behind(tail.keys, prefix))
        self._replace(first, last + 1, _joined(before, after))
        return part

    def paste(self, part: SortedRows[V]) -> None:
        """Takes back the result of `cut`. No key may have been added in its range since."""
        first = part._chunks[0].keys[0]
        place = bisect_left(self._last, first)
        around = self._chunks[place] if place < len(self._chunks) else _Chunk[V]([], {})
        at = bisect_left(around.keys, first)
        chunks = _joined(around.between(0, at), part._chunks[0]) + part._chunks[1:]
        chunks[-1:] = _joined(chunks[-1], around.between(at))
        self._replace(place, place + 1, chunks)

    def _own(self, place: int) -> _Chunk[V]:
        """Returns the chunk at `place` for changing it. A shared chunk is first replaced by a copy."""
        chunk = self._chunks[place]
        if chunk.is_shared:
            keys = chunk.keys.copy()
            chunk = self._chunks[place] = _Chunk(keys, chunk.rows.copy(), chunk.newest)
        return chunk

    def _split(self, place: int) -> None:
        chunk = self._chunks[place]
        at = len(chunk.keys) // 2
        halves = [chunk.between(0, at), chunk.between(at)]
        self._replace(place, place + 1, self._with_newest(halves))

    def _with_newest(self, chunks: list[_Chunk[V]]) -> list[_Chunk[V]]:
        """Finds the highest indexes now, so that no reader has to do that for the whole table."""
        for chunk in chunks:
            chunk.newest = max(map(self._index_of, chunk.rows.values()))
        return chunks

    def _replace(self, start: int, end: int, chunks: list[_Chunk[V]]) -> None:
        self._chunks[start:end] = chunks
        self._last[start:end] = [chunk.keys[-1] for chunk in chunks]


def _joined[V](left: _Chunk[V], right: _Chunk[V]) -> list[_Chunk[V]]:
    """Returns two neighbours as one chunk if they fit, so that chunks stay large. Both may be empty."""
    if left.keys and right.keys and len(left.keys) + len(right.keys) <= CHUNK_ROWS_MAX:
        return [_Chunk(left.keys + right.keys, left.rows | right.rows)]
    return [chunk for chunk in (left, right) if chunk.keys]


def _behind(keys: list[str], prefix: str) -> int:
    """Returns the first place in sorted `keys` after the range of keys that start with `prefix`."""
    kept = prefix.rstrip(_LAST_CHARACTER)
    return bisect_left(keys, kept[:-1] + chr(ord(kept[-1]) + 1)) if kept else len(keys)
