"""Parses JSON with the errors and the tolerance of Go's `encoding/json`.

Three bytes (`{},`) become an object of a hundred, so callers must limit the size of the input.
"""

import json
import re
from typing import Any, NoReturn

import msgspec

from proconsul.util.errors import ProconsulError
from proconsul.util.goquote import go_quote
from proconsul.util.nesting import MAP_VALUES_MIN, VALUES_MAX, nesting_of
from proconsul.util.unsupported import asks_nothing, explain_field

NESTING_MAX = 32
"""The limit for nested lists and maps. Data in the log must be readable on every server, however deep its
stack is at that moment. Nothing in Consul has half as many levels."""
_DECODER = msgspec.json.Decoder(float_hook=float)
"""Uses Python's `float`, because msgspec takes 25 times as long for a number like `9e307`."""
_SURROGATE = re.compile("[\ud800-\udfff]")


class GoDecodeError(ProconsulError):
    """The body cannot be decoded. The message is Go's."""


def parse_json(body: bytes, *, exact: bool = False) -> Any:
    """Returns the first JSON value in `body`. As in Go, the rest is ignored.

    Go also replaces text that is not valid Unicode. `exact` refuses both, for rules and entries: a changed
    name, or a second entry that is dropped, would deny nothing.

    Raises `GoDecodeError`, also for more than `NESTING_MAX` levels or `VALUES_MAX` values.
    """
    if not body.strip():
        raise GoDecodeError("EOF")
    try:
        value = _DECODER.decode(body)
    except (msgspec.MsgspecError, RecursionError) as error:
        # msgspec reports lone surrogates as truncated input, too.
        if "truncated" in str(error) and b"\\u" not in body:
            raise GoDecodeError("unexpected EOF") from None
        text = decode_text(body) if exact else body.decode("utf-8", "replace")
        value = _parse_leniently(text.lstrip(" \t\r\n"), exact)
    if body.count(b"{") + body.count(b"[") > NESTING_MAX or len(body) > VALUES_MAX:
        nesting = nesting_of(value)
        if nesting.levels > NESTING_MAX:
            raise GoDecodeError("exceeded max depth")
        if nesting.items > VALUES_MAX:
            raise GoDecodeError(f"the request expands to more than {VALUES_MAX} values")
    return value


def decode_text(body: bytes) -> str:
    """Returns a body that must be UTF-8. Raises `GoDecodeError`."""
    try:
        return body.decode()
    except UnicodeDecodeError as error:
        line = body.count(b"\n", 0, error.start) + 1
        raise GoDecodeError(f"line {line} is not UTF-8 text: send it as UTF-8") from None


def parse_as[T](body: bytes, container: type[T], go_type: str, *, exact: bool = False) -> T:
    """Parses a `dict` or a `list`, which errors call `go_type`. Null is empty. Raises `GoDecodeError`."""
    value = parse_json(body, exact=exact)
    if value is not None and not isinstance(value, container):
        raise type_mismatch(value, "", go_type)
    return value or container()


def parse_fields(body: bytes, go_type: str, **fields: Any) -> list[Any]:
    """Returns the values of a flat object, in the order of `fields`, which has their defaults.

    The names in `fields` are in lower case. Raises `GoDecodeError`, also for any other field.
    """
    for name, item in parse_as(body, dict, go_type).items():
        if (default := fields.get(name.lower())) is None:
            if asks_nothing(name, item):
                continue
            raise unknown_field(name)
        if type(item) is type(default):
            fields[name.lower()] = item
        elif item is not None:
            wanted = {str: "string", int: "uint8", bool: "bool"}[type(default)]
            field = f"{go_type.partition('.')[2]}.{name[0].upper()}{name[1:]}"
            raise type_mismatch(item, field, wanted)
    return list(fields.values())


def estimate_values(body: bytes) -> int:
    """Returns an upper bound for the values in JSON. Punctuation in strings counts, too."""
    return MAP_VALUES_MIN * body.count(b"{") + body.count(b"[") + body.count(b",")


def _parse_leniently(text: str, exact: bool) -> Any:
    """Parses what msgspec refuses. Like Go, it ignores trailing data and replaces lone surrogates."""
    try:
        value, end = json.JSONDecoder(parse_constant=_refuse).raw_decode(text)
        written = json.dumps(value, ensure_ascii=False)
        if exact and (half := _SURROGATE.search(written)):
            raise GoDecodeError(f"\\u{ord(half[0]):x} is not valid Unicode: send the text as UTF-8")
        if exact and text[end:].lstrip().startswith("{"):
            raise GoDecodeError("the body has several documents: send each in its own request")
        return json.loads(_SURROGATE.sub("\N{REPLACEMENT CHARACTER}", written))
    except json.JSONDecodeError as error:
        rest = "" if error.msg.startswith("Unterminated") else text[error.pos :]
        _refuse(rest[1:].lstrip() if "trailing comma" in error.msg else rest)
    except ValueError:
        raise GoDecodeError("invalid JSON") from None
    except RecursionError:
        raise GoDecodeError("exceeded max depth") from None


def _refuse(rest: str) -> NoReturn:
    """Raises Go's error for the input from the first invalid character on."""
    if not rest:
        raise GoDecodeError("unexpected EOF") from None
    raise GoDecodeError(f"invalid character {rest[0]!r} looking for beginning of value") from None


def is_unset(key: str, value: Any) -> bool:
    """Returns True if an unknown field can be dropped, because it asks for nothing.

    Go programs write all fields of a struct, with names that begin with a capital letter.
    """
    return (not value and key[:1].isupper()) or asks_nothing(key, value)


def unknown_field(key: str) -> GoDecodeError:
    """Returns Go's error for a field that a struct lacks, with the missing feature if there is one."""
    reason = explain_field(key)
    return GoDecodeError(f"json: unknown field {go_quote(key)}{reason and f' - {reason}'}")


def with_floats(value: Any) -> Any:
    """Converts free-form data like Go, where all numbers are float64, and 1 and 1.0 stay different."""
    if isinstance(value, list):
        return [with_floats(item) for item in value]
    if isinstance(value, dict):
        return {key: with_floats(item) for key, item in value.items()}
    if not isinstance(value, int) or isinstance(value, bool):
        return value
    try:
        return float(value)
    except OverflowError:
        raise GoDecodeError(
            f"json: cannot unmarshal number {value} into Go value of type float64"
        ) from None


def type_mismatch(value: Any, field: str, go_type: str) -> GoDecodeError:
    """Returns Go's error for a value of the wrong type. `field` is empty at the top level."""
    kinds = {bool: "bool", int: "number", float: "number", str: "string", list: "array"}
    kind = kinds.get(type(value), "object")
    where = f"Go struct field {field}" if field else "Go value"
    return GoDecodeError(f"json: cannot unmarshal {kind} into {where} of type {go_type}")
