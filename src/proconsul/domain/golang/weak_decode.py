"""Converts maps to structs like `mitchellh/mapstructure` with weakly typed input.

Consul decodes config entries in this way, from HTTP, files and the command line. Upper and lower case in
names are equal, and snake_case is accepted. A list with one item, such as a block in HCL, can replace the
item. Strings are converted to numbers, and numbers to strings. The errors are mapstructure's.
"""

import math
from decimal import Decimal
from functools import cache
from typing import Annotated, Any, cast, get_args, get_origin

from msgspec import Raw, Struct, field

from proconsul.domain.base import NIL, GoStruct, Int64, non_optional
from proconsul.domain.fields import RAFT_INDEXES, Tag, declared_fields
from proconsul.domain.golang.parse import is_unset
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.unsupported import names_other_tenant

REPORTED_MAX = 32
"""How many errors, and how many unused keys, are reported. Each repeats its whole path."""
_SHOWN_CHARS_MAX = 128
"""How much of a key or a value an error quotes."""
_NESTING_MAX = 64
_INT64_MIN = -(1 << 63)
_INT64_MAX = (1 << 63) - 1
_UINT32_MAX = (1 << 32) - 1
_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False", ""})


class WeakDecodeError(ProconsulError):
    """The input has the wrong types. The text is mapstructure's."""


class Decoded(Struct):
    """The first errors and the first unused keys of one decoded value."""

    errors: list[str] = field(default_factory=list)
    error_count: int = 0
    unused: list[str] = field(default_factory=list)

    def fail(self, error: str) -> None:
        """Counts an error, and keeps its text if it is one of the first."""
        self.error_count += 1
        if len(self.errors) < REPORTED_MAX:
            self.errors.append(error)


def weak_decode[T: GoStruct](value: Any, type_: type[T]) -> tuple[T, list[str]]:
    """Converts a map of JSON values to a struct. Also returns the paths of the first unknown keys.

    Raises `WeakDecodeError` with the first errors.
    """
    out = Decoded()
    result = _struct(path="", value=value, type_=type_, out=out, depth=0)
    if out.errors:
        points = "\n".join(sorted(f"* {error}" for error in out.errors))
        raise WeakDecodeError(f"{out.error_count} error(s) decoding:\n\n{points}")
    return cast(T, result), sorted(out.unused)


@cache
def _fields(type_: type) -> dict[str, tuple[str, Any, str]]:
    """Returns (attribute, annotation, Go's name) by the key in lower case."""
    table: dict[str, tuple[str, Any, str]] = {}
    for struct_field in declared_fields(type_):
        if struct_field.name in RAFT_INDEXES or Tag.KEPT in struct_field.tags:
            continue
        entry = (struct_field.name, struct_field.type, struct_field.encode_name)
        table[struct_field.encode_name.lower()] = entry
        if Tag.NO_CONFIG not in struct_field.tags:
            table.setdefault(struct_field.config_name, entry)
    return table


def _struct(path: str, value: Any, type_: type, out: Decoded, depth: int) -> Any:
    if depth > _NESTING_MAX:
        raise WeakDecodeError("input is nested too deeply")
    if not isinstance(value, dict):
        out.fail(f"'{path}' expected a map, got '{kind_name(value)}'")
        return type_()
    fields = _fields(type_)
    kwargs: dict[str, Any] = {}
    for key, item in value.items():
        found = fields.get(key.lower())
        if found is None or names_other_tenant(key, item):
            if not is_unset(key, item) and len(out.unused) < REPORTED_MAX:
                out.unused.append(f"{path}.{_shown(key)}" if path else _shown(key))
            continue
        name, annotation, shown = found
        if item is None or (name in kwargs and key != shown):
            continue  # if a field has several spellings, the canonical name counts
        below = f"{path}.{shown}" if path else shown
        kwargs[name] = _value(
            path=below,
            value=item,
            annotation=annotation,
            out=out,
            depth=depth + 1,
            duration=name.endswith("_ns"),
        )
    return type_(**kwargs)


def _shown(text: str) -> str:
    """Shortens a key or a value for an error message."""
    return text if len(text) <= _SHOWN_CHARS_MAX else f"{text[:_SHOWN_CHARS_MAX]}..."


def _value(
    path: str, value: Any, annotation: Any, out: Decoded, depth: int, *, duration: bool = False
) -> Any:
    annotation = non_optional(annotation)
    origin = get_origin(annotation)
    if origin is list:
        return _list(
            path=path, value=value, item_type=get_args(annotation)[0], out=out, depth=depth
        )
    unsigned = origin is Annotated and annotation != Int64
    if origin is Annotated:
        annotation = int
        origin = None
    if isinstance(value, list) and len(value) == 1:
        value = _unsliced(value[0], depth) if annotation is Any else value[0]
    if value is None:
        return _zero(annotation)
    if annotation is Any:
        return value
    if annotation is Raw:  # a time that only servers set
        _scalar(path=path, value=value, annotation=str, out=out, go_type="")
        return NIL
    if origin is dict:
        return _map(path=path, value=value, item_type=get_args(annotation)[1], out=out, depth=depth)
    if isinstance(annotation, type) and issubclass(annotation, GoStruct):
        return _struct(path=path, value=value, type_=annotation, out=out, depth=depth)
    if duration and isinstance(value, str):
        try:
            return parse_duration_ns(value)
        except ValueError as error:
            out.fail(f"error decoding '{path}': {error}")
            return 0
    if unsigned:
        return (
            _scalar(path=path, value=value, annotation=int, out=out, go_type="uint32") & _UINT32_MAX
        )
    found = _scalar(
        path=path,
        value=value,
        annotation=annotation,
        out=out,
        go_type="time.Duration" if duration else "",
    )
    if annotation is int and not _INT64_MIN <= found <= _INT64_MAX:
        # Values that cannot be read again must not be stored, since they would make lists unreadable.
        out.fail(f"cannot parse '{path}' as int: value out of range")
        return 0
    return found


def _list(path: str, value: Any, item_type: Any, out: Decoded, depth: int) -> list[Any]:
    if value == {}:
        return []
    items = value if isinstance(value, list) else [value]
    return [
        _value(path=f"{path}[{at}]", value=item, annotation=item_type, out=out, depth=depth)
        for at, item in enumerate(items)
    ]


def _map(path: str, value: Any, item_type: Any, out: Decoded, depth: int) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if isinstance(value, list):
        for at, item in enumerate(value):
            found |= _map(
                path=f"{path}[{at}]", value=item, item_type=item_type, out=out, depth=depth
            )
        return found
    if not isinstance(value, dict):
        out.fail(f"'{path}' expected a map, got '{kind_name(value)}'")
        return found
    for key, item in value.items():
        found[key] = _value(
            path=f"{path}[{_shown(key)}]", value=item, annotation=item_type, out=out, depth=depth
        )
    return found


def _unsliced(value: Any, depth: int) -> Any:
    """Converts free-form data: in maps, a list with one item becomes the item."""
    if depth > _NESTING_MAX:
        raise WeakDecodeError("input is nested too deeply")
    if isinstance(value, dict):
        found = {}
        for key, item in value.items():
            only = item[0] if isinstance(item, list) and len(item) == 1 else item
            found[key] = _unsliced(only, depth + 1)
        return found
    if isinstance(value, list):
        return [_unsliced(item, depth + 1) for item in value]
    return value


def _scalar(path: str, value: Any, annotation: Any, out: Decoded, go_type: str) -> Any:
    go_type = go_type or {str: "string", bool: "bool", int: "int", float: "float32"}[annotation]
    if isinstance(value, (dict, list)):
        out.fail(f"'{path}' expected type '{go_type}', got unconvertible type '{_go_type(value)}'")
        return annotation()
    if annotation is str:
        return _text(value)
    if annotation is int and isinstance(value, float) and not math.isfinite(value):
        out.fail(f"'{path}' must be a finite number")
        return 0
    if not isinstance(value, str):
        return annotation(value)
    try:
        return _parsed(value, annotation)
    except ValueError:
        function = {bool: "ParseBool", int: "ParseInt", float: "ParseFloat"}[annotation]
        kind = {bool: "bool", int: "int", float: "float"}[annotation]
        if go_type == "uint32":
            function = "ParseUint"
            kind = "uint"
        out.fail(
            f"cannot parse '{path}' as {kind}: strconv.{function}: "
            f'parsing "{_shown(value)}": invalid syntax'
        )
        return annotation()


def _parsed(text: str, annotation: Any) -> Any:
    if annotation is bool:
        if text not in _TRUE and text not in _FALSE:
            raise ValueError
        return text in _TRUE
    if annotation is int:
        return int(text or "0", 0)
    return float(text or "0")


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, float):
        return str(int(value)) if value.is_integer() else f"{Decimal(repr(value)):f}"
    return str(value)


def _zero(annotation: Any) -> Any:
    if annotation is Any or get_origin(annotation) is not None:
        return None
    return annotation()


def kind_name(value: Any) -> str:
    """Returns the name that Go's reflection has for the kind of a JSON value."""
    if isinstance(value, dict):
        return "map"
    return "slice" if isinstance(value, list) else _go_type(value)


def _go_type(value: Any) -> str:
    """Returns the type that Go's JSON decoder creates."""
    if isinstance(value, dict):
        return "map[string]interface {}"
    if isinstance(value, list):
        return "[]interface {}"
    if isinstance(value, bool):
        return "bool"
    return "string" if isinstance(value, str) else "float64"
