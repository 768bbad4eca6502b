"""Protobuf's wire format (https://protobuf.dev/programming-guides/encoding/), without generated code."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from proconsul.util.errors import WireError
from proconsul.wire.gotime import decode_time, is_time, parse_time
from proconsul.wire.varint import read_varint, varint

_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5


def field(number: int, value: int | str | bytes) -> bytes:
    """Encodes a field, even an empty one. Invalid UTF-8 is replaced, because Go rejects the message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value & (1 << 64) - 1)
    if isinstance(value, str):
        value = value.encode(errors="surrogateescape").decode(errors="replace").encode()
    return varint(number << 3 | _BYTES) + varint(len(value)) + value


def read_fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yields (number, value) of a message's fields. Raises `WireError`."""
    at = 0
    try:
        while at < len(data):
            tag, at = read_varint(data, at)
            if tag & 7 in {_VARINT, _BYTES}:
                value, at = read_varint(data, at)
            else:
                value = {_FIXED64: 8, _FIXED32: 4}[tag & 7]
            if tag & 7 == _VARINT:
                yield tag >> 3, value & (1 << 64) - 1
            elif (at := at + value) <= len(data):
                yield tag >> 3, data[at - value : at]
            else:
                raise WireError("truncated protobuf message")
    except (LookupError, OverflowError) as error:
        raise WireError("malformed protobuf message") from error


class ProtoReader:
    """Reads fields by number. An absent field has its zero value. All methods raise `WireError`."""

    def __init__(self, data: bytes) -> None:
        self._values = dict(read_fields(data))

    def integer(self, number: int) -> int:
        """Returns an unsigned integer, a boolean or an enum."""
        if not isinstance(value := self._values.get(number, 0), int):
            raise WireError(f"protobuf field {number} is not an integer")
        return value

    def data(self, number: int) -> bytes:
        """Returns bytes or an encoded message."""
        if not isinstance(value := self._values.get(number, b""), bytes):
            raise WireError(f"protobuf field {number} is not a string or a message")
        return value

    def string(self, number: int) -> str:
        """Returns a string."""
        try:
            return self.data(number).decode()
        except UnicodeDecodeError as error:
            raise WireError(f"protobuf field {number} is not UTF-8") from error


class ProtoField(NamedTuple):
    """One field of a `Schema`. `type` is empty for scalars."""

    number: int
    name: str
    type: str
    is_map: bool


class Schema:
    """Encodes trees of dictionaries, lists and scalars as protobuf messages.

    A message is declared by the names of its fields, numbered from 1. A list is a repeated field.

        7            the next field has this number
        Name         a string, an integer or a boolean
        Name:Other   a message, or one of `duration` (from ns), `time`, `json` and `strings`
        Name:a|b     an enum, by its strings from 0
        Name{}       a map with string keys; a type of its values may follow
        :Other       a message whose fields are in the same dictionary
    """

    def __init__(self, declarations: Mapping[str, str]) -> None:
        self.messages = {name: tuple(_parse(text)) for name, text in declarations.items()}
        self._encoders: dict[str, Callable[[Any], Any]] = {
            "": lambda scalar: scalar,
            "duration": _duration,
            "time": _time,
            "json": _json_object,
            "strings": lambda items: b"".join(field(1, item) for item in items or ()),
            **{name: partial(self.encode, name) for name in declarations},
        }

    def encode(self, message: str, tree: Mapping[str, Any]) -> bytes:
        """Returns the message, without undeclared keys. Raises `WireError` for an unknown enum value."""
        parts = []
        for number, name, type_, is_map in self.messages[message]:
            value = tree.get(name) if name else tree
            if not value and (value is None or not type_ or value == ""):
                continue
            convert: Callable[[Any], Any] = self._encoders.get(type_) or partial(_enum, type_)
            if is_map:
                items = [field(1, key) + field(2, convert(item)) for key, item in value.items()]
            else:
                items = list(map(convert, value if isinstance(value, list) else (value,)))
            parts += [field(number, item) for item in items]
        return b"".join(parts)

    def covers(self, message: str, tree: Mapping[str, Any]) -> bool:
        """Returns True if `encode` drops no value. It supports neither maps of messages nor `:Other`."""
        types = {declared.name: declared.type for declared in self.messages[message]}
        return all(
            name in types and (types[name] not in self.messages or self.covers(types[name], item))
            for name, value in tree.items()
            if value
            for item in (value if isinstance(value, list) else (value,))
        )


def _parse(declaration: str) -> Iterator[ProtoField]:
    number = 1
    for word in declaration.split():
        if word.isdecimal():
            number = int(word)
            continue
        name, _, type_ = word.partition(":")
        yield ProtoField(number, name.removesuffix("{}"), type_, name.endswith("{}"))
        number += 1


def _enum(choices: str, value: str) -> int:
    try:
        return choices.split("|").index(value)
    except ValueError:
        raise WireError(f"{value!r} is not one of {choices}") from None


def _duration(nanoseconds: int) -> bytes:
    sign = -1 if nanoseconds < 0 else 1
    parts = enumerate(divmod(abs(nanoseconds), 10**9), 1)
    return b"".join(field(number, sign * part) for number, part in parts if part)


def _time(value: str) -> bytes:
    """Encodes `google.protobuf.Timestamp` from Go's binary form or from RFC 3339."""
    data = value.encode(errors="surrogateescape")
    seconds, nanoseconds = divmod(decode_time(data) if is_time(data) else parse_time(value), 10**9)
    return field(1, seconds) + field(2, nanoseconds)


def _json_object(tree: Mapping[Any, Any]) -> bytes:
    """Encodes `google.protobuf.Struct`."""
    pairs = (field(1, str(key)) + field(2, _json_value(item)) for key, item in tree.items())
    return b"".join(field(1, pair) for pair in pairs)


def _json_value(value: object) -> bytes:
    match value:
        case bool():
            return field(4, value)
        case int() | float():
            return struct.pack("<Bd", 2 << 3 | _FIXED64, value)
        case str():
            return field(3, value)
        case dict():
            return field(5, _json_object(value))
        case list():
            return field(6, b"".join(field(1, _json_value(item)) for item in value))
        case _:
            return field(1, 0)
