"""Immutable maps of rows whose differences and secondary indexes cost as much as the change.

The functions accept any mapping, and scan it unless it is a result of `updated`. An update still copies the
hash tables, which takes about 10 ns for each row. Any thread may read a map.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping

type Index[T] = Callable[[T], Hashable]
"""Returns the value by which a row is found. It identifies the index, so it must be a module's function."""
type _Groups[T] = dict[Hashable, dict[str, T]]

UPDATES_KEPT = 64
"""Two versions that are further apart are compared row by row."""


class _RowMap[T](dict[str, T]):
    __slots__ = ("indexes", "updates")

    indexes: dict[Index[T], _Groups[T]]
    """Each is built at its first use, and inherited by later versions."""
    updates: tuple[list[str], ...]
    """The keys of the last updates, the latest first. The identity of that list identifies the version."""


def updated[T](
    rows: Mapping[str, T], changed: Mapping[str, T], removed: Iterable[str] = ()
) -> Mapping[str, T]:
    """Returns `rows` without the `removed` keys and with `changed`; `rows` itself if there are neither."""
    gone = [key for key in dict.fromkeys(removed) if key in rows and key not in changed]
    if not (changed or gone):
        return rows
    result = _RowMap(rows)
    result.update(changed)
    for key in gone:
        del result[key]
    keys = [*changed, *gone]
    result.updates = (keys,)
    result.indexes = {}
    if isinstance(rows, _RowMap):
        result.updates += rows.updates[:UPDATES_KEPT]
        replaced = {key: rows[key] for key in keys if key in rows}
        for index, groups in rows.indexes.copy().items():
            result.indexes[index] = _regrouped(groups, index, replaced, changed)
    return result


def differing_keys[T](first: Mapping[str, T], second: Mapping[str, T]) -> list[str]:
    """Returns the keys that only one of the maps has, or under which they have different rows."""
    if first is second:
        return []
    keys = _updated_keys(first, second) or [*second, *first]
    return [key for key in dict.fromkeys(keys) if first.get(key) != second.get(key)]


def grouped[T](rows: Mapping[str, T], index: Index[T]) -> Mapping[Hashable, Mapping[str, T]]:
    """Returns the rows by their value of `index`. A group stays the same object until it changes."""
    indexes = rows.indexes if isinstance(rows, _RowMap) else {}
    if index not in indexes:
        indexes[index] = _regrouped({}, index, {}, rows)
    return indexes[index]


def lookup[T](rows: Mapping[str, T], index: Index[T], *values: Hashable) -> list[T]:
    """Returns the rows for which `index` returns one of the values."""
    groups = grouped(rows, index)
    return [row for value in values if value in groups for row in groups[value].values()]


def _updated_keys[T](first: Mapping[str, T], second: Mapping[str, T]) -> list[str]:
    """Returns the keys of all updates since the last common ancestor, or none if that is unknown."""
    if isinstance(first, _RowMap) and isinstance(second, _RowMap):
        ages = {id(keys): age for age, keys in enumerate(first.updates)}
        for age, keys in enumerate(second.updates):
            if id(keys) in ages:
                updates = first.updates[: ages[id(keys)]] + second.updates[:age]
                return [key for update in reversed(updates) for key in update]
    return []


def _regrouped[T](
    groups: _Groups[T], index: Index[T], removed: Mapping[str, T], added: Mapping[str, T]
) -> _Groups[T]:
    values = dict.fromkeys(map(index, (*removed.values(), *added.values())))
    result = groups | {value: groups.get(value, {}).copy() for value in values}
    for key, row in removed.items():
        del result[index(row)][key]
    for key, row in added.items():
        result[index(row)][key] = row
    for value in values:
        if not result[value]:
            del result[value]
    return result
