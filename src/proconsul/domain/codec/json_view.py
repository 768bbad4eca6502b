"""Converts structs to the values that Consul's JSON has, as their fields declare it (`domain.fields`).

Keys are in the order of the fields, maps are sorted, bytes are base64, and times follow RFC 3339.
`domain.golang.json` encodes the result.

Lists of thousands of rows pass through here. So each struct gets a function of its own at its first use,
which is generated like the methods of a dataclass. Its source comes only from declarations, never from data:

    def view(row):
        out = {'ID': row.id, 'Tags': row.tags or []}
        if row.meta: out['Meta'] = dict(sorted(row.meta.items()))
        return out
"""

from binascii import b2a_base64
from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import Annotated, Any, cast, get_args, get_origin

from msgspec import Raw, Struct

from proconsul.domain.base import ZERO_TIME, Int64, Uint64, is_nil, non_optional, view_of
from proconsul.domain.fields import BYTE_FIELDS, Field, Later, Tag, ToJson, declared_fields
from proconsul.domain.golang.json import free_form, number
from proconsul.util.goduration import format_duration_ns
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time, format_time

type View = dict[str, Any]

type DurationString = Annotated[Int64, ToJson(format_duration_ns)]
"""Nanoseconds that are a string such as "1m30s" in JSON."""
type LaterDuration = Annotated[Later[Int64], ToJson(format_duration_ns), Tag.JSON_FIRST]

_ZERO_TIME_TEXT = format_time(ZERO_TIME_NS)
_FUNCTIONS: dict[bool, dict[type, Callable[[Any], View]]] = {False: {}, True: {}}
"""The generated functions by `nulls` and struct. `functools.cache` would cost a small row 10% more."""


def json_view(row: Struct, nulls: bool = False) -> View:
    """Returns the JSON object of a struct. Its values may be shared, so change only its top level.

    `nulls` disables `Tag.NEVER_NULL`, for the endpoints in which Consul does not replace nil.
    """
    functions = _FUNCTIONS[nulls]
    try:
        function = functions[type(row)]
    except KeyError:
        function = functions[type(row)] = compile_view(declared_fields(type(row)), nulls=nulls)
    return function(row)


def object_view(row: Any) -> View:
    """Returns `{}` for an unset struct, which is absent in msgpack, but which Consul's JSON always has."""
    return json_view(row) if row else {}


def compile_view(fields: Iterable[Field], *, nulls: bool = False) -> Callable[[Any], View]:
    """Returns a function that converts these fields of a struct."""
    shown = [field for field in fields if Tag.NO_JSON not in field.tags]
    return _Generator(nulls).function(
        sorted(shown, key=lambda field: Tag.JSON_FIRST not in field.tags)
    )


class _Generator:
    """Writes the view function of one struct."""

    def __init__(self, nulls: bool) -> None:
        self._nulls = nulls
        self._globals: dict[str, Any] = {"is_nil": is_nil}

    def function(self, fields: list[Field]) -> Callable[[Any], View]:
        leading = list(takewhile(lambda field: Tag.OMIT_EMPTY not in field.tags, fields))
        items = ", ".join(f"{field.encode_name!r}: {self._field(field)}" for field in leading)
        lines = ["def view(row):", f"out = {{{items}}}"]
        for field in fields[len(leading) :]:
            is_set = f"not is_nil(row.{field.name})" if field.type is Raw else f"row.{field.name}"
            if field.default is None and non_optional(field.type) in (Int64, Uint64):
                is_set += " is not None"  # Go does not omit a pointer to 0
            condition = f"if {is_set}: " if Tag.OMIT_EMPTY in field.tags else ""
            lines.append(f"{condition}out[{field.encode_name!r}] = {self._field(field)}")
        source = "\n    ".join([*lines, "return out"])
        exec(compile(source, "<json_view>", "exec"), self._globals)
        return cast("Callable[[Any], View]", self._globals["view"])

    def _field(self, field: Field) -> str:
        """Returns the expression for the JSON of one of the row's fields."""
        value = f"row.{field.name}"
        if field.to_json is not None:
            return f"{self._bind(field.to_json)}({value})"
        if field.type is Raw:
            return f"{self._bind(_base64 if field.name in BYTE_FIELDS else _time)}({value})"
        converted = self._value(value, field.type)
        if isinstance(field.default, Struct):
            # Most services have no proxy, and most checks no definition.
            shared = self._bind(json_view(field.default, nulls=self._nulls))
            return f"{shared} if {value} == {self._bind(field.default)} else {converted}"
        if Tag.NEVER_NULL in field.tags and not self._nulls:
            return f"{converted} or {non_optional(field.type)()!r}"
        return converted

    def _value(self, value: str, type_: Any) -> str:
        """Returns the expression that converts the expression `value`, which may be None."""
        type_ = non_optional(type_)
        if type_ == dict[str, Any]:
            return f"({value} and {self._bind(free_form)}({value}))"
        if type_ is float:
            return f"{self._bind(number)}({value})"
        if get_origin(type_) is list:
            item = self._value("item", get_args(type_)[0])
            return value if item == "item" else f"({value} and [{item} for item in {value}])"
        if get_origin(type_) is dict:
            item = self._value("item", get_args(type_)[1])
            pairs = f"sorted({value}.items())"
            if item == "item":
                return f"(dict({pairs}) if {value} and len({value}) > 1 else {value})"
            return f"({value} and {{key: {item} for key, item in {pairs}}})"
        if isinstance(type_, type) and issubclass(type_, Struct):
            function = compile_view(declared_fields(type_), nulls=self._nulls)
            return f"({value} and {self._bind(function)}({value}))"
        return value

    def _bind(self, value: object) -> str:
        """Returns a name by which the generated code can use `value`."""
        name = f"_{len(self._globals)}"
        self._globals[name] = value
        return name


def _base64(raw: Raw) -> str | None:
    return None if is_nil(raw) else b2a_base64(view_of(raw), newline=False).decode()


def optional_time(raw: Raw) -> str | None:
    """Returns null for a time that is not set, as Go does for a pointer."""
    return None if is_nil(raw) else _time(raw)


def _time(raw: Raw) -> str:
    return _ZERO_TIME_TEXT if raw == ZERO_TIME else format_time(decode_time(view_of(raw)))
