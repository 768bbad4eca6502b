"""Converts structs to the values that Consul's JSON has, as their fields declare it (`domain.fields`).

Keys are in the order of the fields, maps are sorted, bytes are base64, and times follow RFC 3339.
`domain.golang.json` encodes the result.

Lists of thousands of rows pass through here, and msgspec encodes a struct faster than a dict. So at its first
use, each struct gets a second struct for its JSON, and a function that fills it. That function is generated
like the methods of a dataclass. Its source comes only from declarations, never from data:

    def view(row):
        return Json(row.id, row.tags or [], sorted_map(row.meta) if row.meta else UNSET)
"""

from binascii import b2a_base64
from collections.abc import Callable, Collection, Iterable
from typing import Annotated, Any, cast, get_args, get_origin

import msgspec
from msgspec import UNSET, Raw, Struct

from proconsul.domain.base import ZERO_TIME, Int64, Uint64, is_nil, non_optional, view_of
from proconsul.domain.fields import BYTE_FIELDS, Field, Later, Tag, ToJson, declared_fields
from proconsul.domain.golang.json import fields_of, free_form, number, sorted_map
from proconsul.util.goduration import format_duration_ns
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time, format_time

type View = dict[str, Any]

type DurationString = Annotated[Int64, ToJson(format_duration_ns)]
"""Nanoseconds that are a string such as "1m30s" in JSON."""
type LaterDuration = Annotated[Later[Int64], ToJson(format_duration_ns), Tag.JSON_FIRST]

_ZERO_TIME_TEXT = format_time(ZERO_TIME_NS)
_FUNCTIONS: dict[bool, dict[type, Callable[[Any], Struct]]] = {False: {}, True: {}}
"""The generated functions by `nulls` and struct. `functools.cache` would cost a small row 10% more."""


class _Json(Struct, frozen=True, gc=False):
    """The base of the generated structs."""


def json_struct(row: Struct, nulls: bool = False) -> Struct:
    """Returns the JSON object of a struct, ready for encoding. Omitted fields are `UNSET`.

    `nulls` disables `Tag.NEVER_NULL`, for the endpoints in which Consul does not replace nil.
    """
    try:
        function = _FUNCTIONS[nulls][type(row)]
    except KeyError:
        function = _function_of(type(row), nulls=nulls)
    return function(row)


def json_fields(row: Struct, nulls: bool = False) -> View:
    """Returns the top level of `json_struct` as a dict, for a response that adds or replaces fields."""
    return fields_of(json_struct(row, nulls))


def json_view(row: Struct, nulls: bool = False) -> View:
    """Returns all of `json_struct` as dicts and lists, for code that reads it. Lists may be shared."""
    return cast("View", _plain(json_struct(row, nulls)))


def _plain(value: Any) -> Any:
    match value:
        case _Json():
            return _plain(fields_of(value))
        case dict():
            return {key: _plain(item) for key, item in value.items()}
        case list() if value and not isinstance(value[0], str):
            return [_plain(item) for item in value]
        case Raw() if bytes(value).startswith(b"{"):  # a number stays in Go's form
            return msgspec.json.decode(value)
        case _:
            return value


def object_view(row: Any) -> Struct | View:
    """Returns `{}` for an unset struct, which is absent in msgpack, but which Consul's JSON always has."""
    return json_struct(row) if row else {}


def _function_of(struct: type, *, nulls: bool) -> Callable[[Any], Struct]:
    functions = _FUNCTIONS[nulls]
    if struct not in functions:
        functions[struct] = compile_view(declared_fields(struct), nulls=nulls)
    return functions[struct]


def compile_view(
    fields: Iterable[Field], *, nulls: bool = False, given: Collection[str] = ()
) -> Callable[..., Struct]:
    """Returns a function that converts these fields of a struct.

    For the fields that are named in `given`, it takes the JSON as keyword arguments instead.
    """
    shown = [field for field in fields if Tag.NO_JSON not in field.tags]
    shown.sort(key=lambda field: Tag.JSON_FIRST not in field.tags)
    return _Generator(nulls).function(shown, given)


class _Generator:
    """Writes the view function of one struct."""

    def __init__(self, nulls: bool) -> None:
        self._nulls = nulls
        self._globals: dict[str, Any] = {"is_nil": is_nil, "UNSET": UNSET}

    def function(self, fields: list[Field], given: Collection[str]) -> Callable[..., Struct]:
        names = {field.name: field.encode_name for field in fields}
        struct = msgspec.defstruct("Json", list(names), bases=(_Json,), rename=names)
        values = (field.name if field.name in given else self._argument(field) for field in fields)
        parameters = ", ".join(["row", *given])
        source = f"def view({parameters}): return {self._bind(struct)}({', '.join(values)})"
        exec(compile(source, "<json_view>", "exec"), self._globals)
        return cast("Callable[..., Struct]", self._globals["view"])

    def _argument(self, field: Field) -> str:
        """Returns the expression for the JSON of a field, or for `UNSET` if it is omitted."""
        if Tag.OMIT_EMPTY not in field.tags:
            return self._field(field)
        is_set = f"not is_nil(row.{field.name})" if field.type is Raw else f"row.{field.name}"
        if field.default is None and non_optional(field.type) in (Int64, Uint64):
            is_set += " is not None"  # Go does not omit a pointer to 0
        return f"({self._field(field)}) if {is_set} else UNSET"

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
            shared = self._bind(json_struct(field.default, nulls=self._nulls))
            return f"{shared} if {value} == {self._bind(field.default)} else {converted}"
        if Tag.NEVER_NULL in field.tags and not self._nulls:
            return f"{converted} or {non_optional(field.type)()!r}"
        return converted

    def _value(self, value: str, type_: Any) -> str:
        """Returns the expression that converts the expression `value`, which may be None."""
        type_ = non_optional(type_)
        if type_ == dict[str, Any]:
            return f"({value} and {self._bind(free_form)}({value}))"
        if type_ in (dict[str, str], dict[str, list[str]]):
            return f"({value} and {self._bind(sorted_map)}({value}))"
        if type_ is float:
            return f"{self._bind(number)}({value})"
        if get_origin(type_) is list:
            item = self._value("item", get_args(type_)[0])
            return value if item == "item" else f"({value} and [{item} for item in {value}])"
        if get_origin(type_) is dict:
            item = self._value("item", get_args(type_)[1])
            return f"({value} and {{key: {item} for key, item in sorted({value}.items())}})"
        if isinstance(type_, type) and issubclass(type_, Struct):
            function = _function_of(type_, nulls=self._nulls)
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
