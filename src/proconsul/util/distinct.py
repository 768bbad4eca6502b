"""Collects texts without duplicates, and sorts them in steps.

A `set` copies all its items whenever it grows, and listing or freeing it is a single call, too. Each of these
takes over 10 ms for 300,000 texts. Many texts are therefore spread over small tables.
"""

from __future__ import annotations

from collections.abc import Iterable

from proconsul.util.steps import Steps, emptied, ordered
from proconsul.util.untracked import untracked

_FEW_MAX = 2048
"""More texts than this are spread over `_TABLES` tables."""
_TABLES = 256


class DistinctTexts:
    """The union of many lists, such as the tags of all instances of a service."""

    __slots__ = ("_few", "_tables")

    def __init__(self) -> None:
        self._few: set[str] = set()
        self._tables: list[dict[str, None]] = []
        """Empty while there are few texts. The garbage collector skips these maps, but would visit sets."""

    def add(self, texts: Iterable[str]) -> None:
        """Adds texts. A thousand of them are enough for one step."""
        if not self._tables:
            self._few.update(texts)
            if len(self._few) <= _FEW_MAX:
                return
            texts, self._few, self._tables = self._few, set(), [{} for _ in range(_TABLES)]
        tables = self._tables
        for text in texts:
            tables[hash(text) % _TABLES][text] = None

    def take_sorted(self) -> Steps[list[str]]:
        """Returns the texts in ascending order. Do not use the object afterwards."""
        if not self._tables:
            return (yield from ordered(list(self._few)))
        texts: list[str] = untracked([])
        while self._tables:
            texts += self._tables.pop()
            yield
        result = yield from ordered(texts)
        yield from emptied(texts)
        return result
