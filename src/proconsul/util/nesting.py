"""Measures lists and maps that are nested in each other, without recursion."""

from __future__ import annotations

from typing import NamedTuple

_CONTAINERS = (dict, list)


class Nesting(NamedTuple):
    """The levels of lists and maps in a value, and their items at all levels together."""

    levels: int
    items: int


def nesting_of(value: object) -> Nesting:
    """Measures a value. One that is neither a list nor a map has no levels."""
    levels, items, level = 0, 0, [value]
    while containers := [item for item in level if isinstance(item, _CONTAINERS)]:
        level = []
        for container in filter(None, containers):
            level += container.values() if isinstance(container, dict) else container
        levels, items = levels + 1, items + len(level)
    return Nesting(levels, items)
