"""Compares two versions of an object in the fields that `audit.objects` lists.

Any other field appears only by its name. The lines are not redacted yet. There is no I/O here.

    - sources: name=web action=allow
    + sources: name=web action=deny
    ~ sources: name=api (its permissions changed)
    ~ meta changed, and is not shown
"""

from collections.abc import Iterator, Mapping
from typing import Any

from proconsul.audit.objects import listed_fields

_OF_UNLISTED_ROWS = "sources"
"""The field to show of a type that `audit.objects` does not list, such as a config entry."""
_BOOKKEEPING = ("raw_hash", "raw_legacy", "hash", "create_index", "modify_index", "precedence")
"""Fields with these prefixes are ignored, because they are derived or change with every write."""


def phrase(value: Any) -> str:
    """Returns a value on one line. A struct shows only its listed fields."""
    if isinstance(value, str | int):
        return str(value)
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(phrase, value))}]"
    fields = value if isinstance(value, Mapping) else listed_fields(value)
    return " ".join(f"{name}={phrase(item)}" for name, item in fields.items() if item)


def difference(before: Any, after: Any) -> list[str]:
    """Returns the lines that differ between two rows. None stands for a row that does not exist."""
    old = dict(_lines(before))
    new = dict(_lines(after))
    removed = [line for line in old if line not in new]
    added = [line for line in new if line not in old]
    lines = [*(f"- {line}" for line in removed), *(f"+ {line}" for line in added)]
    for line, item in new.items():
        if names := _changed_fields(old.get(line), item):
            lines.append(f"~ {line} (its {', '.join(names)} changed)")
    shown = {line.partition(":")[0] for line in (*old, *new)}
    hidden = (name for name in _changed_fields(before, after) if name not in shown)
    return [*lines, *(f"~ {name} changed, and is not shown" for name in hidden)]


def _lines(row: Any) -> Iterator[tuple[str, Any]]:
    """Yields a line and its value for each listed field, and for each item of a list."""
    for name, value in listed_fields(row, _OF_UNLISTED_ROWS).items():
        for item in value if isinstance(value, list | tuple) else [value]:
            yield f"{name}: {phrase(item)}", item


def _changed_fields(before: Any, after: Any) -> list[str]:
    """Returns the names of the fields that differ between two structs. All empty values are equal."""
    if before is None or after is None or before is after:
        return []
    return [
        name.removeprefix("raw_")
        for name in getattr(after, "__struct_fields__", ())
        if not name.startswith(_BOOKKEEPING)
        and (getattr(before, name, None) or None) != (getattr(after, name) or None)
    ]
