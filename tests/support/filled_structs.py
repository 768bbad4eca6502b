"""Builds a value of any wire type in which every text is set, to see which texts pass a filter."""

import re
from collections.abc import Callable
from typing import Any

from msgspec import inspect

from proconsul.domain.base import NIL


def filled(
    type_: Any,
    text: Callable[[str], str],
    omitted: str = "^$",
    chosen: Callable[[str, Any], Any] = lambda _path, _info: None,
) -> Any:
    """`text` gets a path such as "query.token". Lists and maps have one item, and byte fields are empty.

    Fields whose paths match the pattern `omitted` keep their defaults. If `chosen` returns a value for
    a path and its `msgspec.inspect` type, the field gets that one.
    """

    def given(path: str, info: Any) -> Any:
        value = chosen(path, info)
        is_text = isinstance(info, inspect.StrType | inspect.AnyType)
        return text(path) if value is None and is_text else value

    return _value(inspect.type_info(type_), "", given, omitted, ())


def _value(
    info: Any, path: str, given: Callable[[str, Any], Any], omitted: str, outer: tuple[type, ...]
) -> Any:
    def inner(part: Any) -> Any:
        return _value(part, path, given, omitted, outer)

    if (value := given(path.lstrip("."), info)) is not None:
        return value
    match info:
        case inspect.StructType(cls=cls) if cls not in outer:
            fields = {
                field.name: _value(field.type, f"{path}.{field.name}", given, omitted, (*outer, cls))
                for field in info.fields
                if not re.search(omitted, f"{path}.{field.name}")
            }
            required = {field.name for field in info.fields if field.required}
            return cls(**{name: v for name, v in fields.items() if v or name in required})
        case inspect.Metadata():
            return inner(info.type)
        case inspect.UnionType():
            return inner(info.types[0])
        case inspect.CollectionType():
            return list(filter(None, [inner(info.item_type)]))
        case inspect.TupleType():
            return tuple(map(inner, info.item_types))
        case inspect.NamedTupleType():
            return info.cls(*(inner(field.type) for field in info.fields))
        case inspect.DictType():
            return {"key": item} if (item := inner(info.value_type)) else {}
        case inspect.RawType():
            return NIL
        case inspect.EnumType():
            return next(iter(info.cls))
        case _:
            return {inspect.NoneType: None, inspect.BoolType: False, inspect.BytesType: b""}.get(
                type(info), 0
            )
