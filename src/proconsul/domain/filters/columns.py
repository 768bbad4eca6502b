"""Columns of values, with which a filter tests many rows at once.

Comparing a whole column costs a fraction of comparing row by row, because the loops are Python's own. The
result for a column is a byte string (`Truth`) with 1 or 0 for each value.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, compress, islice
from operator import attrgetter
from typing import Any, TypeAlias

Truth: TypeAlias = bytes
Matched: TypeAlias = dict[object, dict[int, bool]]
"""By regular expression and the `id` of a text: whether it matches. The rows keep the texts alive."""

ITEMS_AT_ONCE = 2048
"""The most items of lists in one column. A node's checks are repeated in each of its instances, so a few rows
can have millions."""
_OPPOSITE = bytes([1, 0]) + bytes(254)


class Column:
    """The values of one field, and the columns that were selected from them."""

    __slots__ = ("_below", "matched", "values")

    def __init__(self, values: Sequence[Any], matched: Matched | None = None) -> None:
        self.values = values
        self.matched = matched
        """The results that all parts of a long column share; None if this is not such a part."""
        self._below: dict[tuple[str, str], Any] = {}

    def attribute(self, name: str) -> Column:
        """Returns the column with this attribute of each value."""
        key = ("attribute", name)
        if key not in self._below:
            self._below[key] = Column(list(map(attrgetter(name), self.values)), self.matched)
        column: Column = self._below[key]
        return column

    def present(self) -> tuple[Column, Truth]:
        """Returns the column without None, and a `Truth` that says which values are left."""
        key = ("present", "")
        if key not in self._below:
            flags = bytes([value is not None for value in self.values])
            self._below[key] = self.chosen(flags), flags
        found: tuple[Column, Truth] = self._below[key]
        return found

    def entry(self, name: str) -> tuple[Column, Truth]:
        """Returns the values under `name` in each map, and a `Truth` that says which maps have it."""
        key = ("entry", name)
        if key not in self._below:
            present = bytes([value is not None and name in value for value in self.values])
            entries = [value[name] for value in compress(self.values, present)]
            self._below[key] = Column(entries, self.matched), present
        found: tuple[Column, Truth] = self._below[key]
        return found

    def items(self) -> tuple[Iterable[Column], list[int]]:
        """Returns the items of all lists in one or more columns, and the length of each list."""
        key = ("items", "")
        if key not in self._below:
            lists = [value or () for value in self.values]
            counts, items = list(map(len, lists)), chain.from_iterable(lists)
            if sum(counts) > ITEMS_AT_ONCE:
                return self._in_parts(items), counts
            self._below[key] = [Column(list(items), self.matched)], counts
        found: tuple[list[Column], list[int]] = self._below[key]
        return found

    def _in_parts(self, items: Iterator[Any]) -> Iterator[Column]:
        matched = {} if self.matched is None else self.matched
        while part := list(islice(items, ITEMS_AT_ONCE)):
            yield Column(part, matched)

    def chosen(self, which: Truth) -> Column:
        """Returns the column with the values for which `which` is true."""
        if 0 not in which:
            return self
        return Column(list(compress(self.values, which)), self.matched)


def opposite(truth: Truth) -> Truth:
    return truth.translate(_OPPOSITE)


def scattered(which: Truth, truth: Truth, otherwise: bool) -> Truth:
    """Expands `truth`, which covers only the values in `which`. All others get `otherwise`."""
    if len(truth) == len(which):
        return truth
    left = iter(truth)
    return bytes([next(left) if selected else otherwise for selected in which])


def any_of(truth: Truth, counts: Iterable[int]) -> Truth:
    """Returns for each run of `counts` values whether one of them is true."""
    found, start = bytearray(), 0
    for count in counts:
        found.append(1 in truth[start : start + count])
        start += count
    return bytes(found)
