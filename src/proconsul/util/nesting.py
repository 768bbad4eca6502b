"""Measures lists and maps that are nested in each other, without recursion."""

from typing import NamedTuple

MAP_VALUES_MIN = 16
"""A map counts as at least this many values, because an empty one may become a struct with all its fields."""
VALUES_MAX = 1 << 19
"""The limit for the values of one request. It bounds the amplification from bytes to objects."""
VALUE_BYTES = 160
"""About how much memory a decoded value needs, without its characters."""
_CONTAINERS = (dict, list)


class Nesting(NamedTuple):
    """The levels of lists and maps in a value, and their items as `VALUES_MAX` counts them."""

    levels: int
    items: int


def nesting_of(value: object) -> Nesting:
    """Measures a value. One that is neither a list nor a map has no levels."""
    levels = 0
    items = 0
    level = [value]
    while containers := [item for item in level if isinstance(item, _CONTAINERS)]:
        level = []
        for container in filter(None, containers):
            level += container.values() if isinstance(container, dict) else container
        sizes = [len(row) for row in containers if isinstance(row, dict)]
        items += sum([MAP_VALUES_MIN - size for size in sizes if size < MAP_VALUES_MIN])
        levels = levels + 1
        items = items + len(level)
    return Nesting(levels, items)
