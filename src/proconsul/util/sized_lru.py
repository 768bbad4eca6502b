"""A cache that is bounded by the sizes of its values, and evicts the least recently used."""

from __future__ import annotations

from collections import OrderedDict
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class SizedLru(Generic[K, V]):
    """Values by key, whose sizes add up to at most `size_max`."""

    def __init__(self, size_max: int) -> None:
        self._items: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self._free = size_max

    def get(self, key: K) -> V | None:
        """Returns the value, and marks it as used; None if there is none."""
        if (item := self._items.get(key)) is None:
            return None
        self._items.move_to_end(key)
        return item[0]

    def put(self, key: K, value: V, size: int) -> None:
        """Adds or replaces a value."""
        self.discard(key)
        self._items[key] = value, size
        self._free -= size
        while self._free < 0:
            self.discard(next(iter(self._items)))

    def discard(self, key: K) -> None:
        """Removes the value, if there is one."""
        if (item := self._items.pop(key, None)) is not None:
            self._free += item[1]
