"""Frees long lists in slices once nobody needs them any more.

Python frees a list with its last reference, in one call: 25 ms for half a million rows. A shared answer has
many holders, and none of them knows whether it is the last one.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterable
from typing import Any

from proconsul.util.steps import Steps, emptied

LONG_ROWS = 50_000
"""A shorter list is freed within 2.5 ms."""
LOOK_S = 0.5
"""The pause between two searches for lists that are no longer used."""


class Freeing:
    """Keeps one more reference to long lists, and empties each list when no other reference is left."""

    def __init__(self, run: Callable[[Steps[None]], None]) -> None:
        """`run` runs steps in slices."""
        self._run = run
        self._kept: list[list[Any]] = []

    def add(self, rows: list[Any]) -> None:
        """Frees `rows` in slices once it is no longer used. Short lists are ignored."""
        if len(rows) < LONG_ROWS or any(rows is kept for kept in self._kept):
            return
        if not self._kept:
            asyncio.get_running_loop().call_later(LOOK_S, self._look)
        self._kept.append(rows)

    def add_among(self, fields: Iterable[object]) -> None:
        """Adds the lists among the fields of a message."""
        for field in fields:
            if isinstance(field, list):
                self.add(field)

    def _look(self) -> None:
        kept, self._kept = [*self._kept, []], []
        counts = list(map(sys.getrefcount, kept))
        unused = counts.pop()  # the count of a list that only `kept` refers to
        for rows, count in zip(kept, counts, strict=False):
            if count == unused:
                self._run(emptied(rows))
            else:
                self.add(rows)
