"""Measures lists and maps that are nested in each other, without recursion."""

from __future__ import annotations


def is_deeper(value: object, levels: int) -> bool:
    """Returns True if lists and maps are nested in more than `levels` levels."""
    level = [value]
    for _ in range(levels):
        if not level:
            return False
        level = [inner for container in level for inner in _items(container)]
    return any(isinstance(container, (dict, list)) for container in level)


def items_in(value: object) -> int:
    """Returns the number of items in lists and maps, at all levels."""
    count, level = 0, [value]
    while level := [
        inner for item in level if isinstance(item, (dict, list)) for inner in _items(item)
    ]:
        count += len(level)
    return count


def _items(value: object) -> list[object]:
    if isinstance(value, dict):
        return list(value.values())
    return value if isinstance(value, list) else []
