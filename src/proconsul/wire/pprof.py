"""Encodes profiles for `go tool pprof`: gzipped protobuf, `profile.proto` of google/pprof."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import NamedTuple

from proconsul.util.steps import Steps
from proconsul.wire.varint import varint

_GZIP_FORM = 16 + zlib.MAX_WBITS


class Frame(NamedTuple):
    """One level of a stack."""

    function: str
    file: str
    line: int


Stack = tuple[Frame, ...]
"""The innermost frame is first."""


def profile_steps(
    kinds: Iterable[tuple[str, str]],
    samples: Mapping[Stack, tuple[int, ...]],
    *,
    unix_ns: int,
    duration_ns: int = 0,
    period: int = 1,
) -> Steps[bytes]:
    """Returns an encoded profile.

    `kinds` are the (type, unit) of each sample's values; `period` has the last.
    """
    tables = _Tables()
    types = [_value_type(tables, *kind) for kind in kinds]
    packer, packed = zlib.compressobj(1, zlib.DEFLATED, _GZIP_FORM), bytearray()
    packed += packer.compress(b"".join(_message(1, value_type) for value_type in types))
    for stack, values in samples.items():
        locations = b"".join(varint(tables.location(frame)) for frame in stack)
        numbers = b"".join(map(varint, values))
        packed += packer.compress(_message(2, _message(1, locations) + _message(2, numbers)))
        yield
    texts = (_message(6, text.encode("utf-8", "replace")) for text in tables.texts)
    ending = _number(9, unix_ns), _number(10, duration_ns), _message(11, types[-1])
    for field in chain(tables.encoded, texts, ending, (_number(12, period),)):
        packed += packer.compress(field)
        yield
    return bytes(packed + packer.flush())


class _Tables:
    """Strings, functions and locations. Each is written once, and then referred to by its number."""

    def __init__(self) -> None:
        self.texts: dict[str, int] = {"": 0}
        self.encoded: list[bytes] = []
        self._functions: dict[tuple[str, str], int] = {}
        self._locations: dict[Frame, int] = {}

    def text(self, text: str) -> int:
        return self.texts.setdefault(text, len(self.texts))

    def location(self, frame: Frame) -> int:
        found = self._locations.get(frame)
        if found is None:
            found = self._locations[frame] = len(self._locations) + 1
            line = _number(1, self._function(frame)) + _number(2, frame.line)
            self.encoded.append(_message(4, _number(1, found) + _message(4, line)))
        return found

    def _function(self, frame: Frame) -> int:
        key = frame.function, frame.file
        found = self._functions.get(key)
        if found is None:
            found = self._functions[key] = len(self._functions) + 1
            name, file = self.text(frame.function), self.text(frame.file)
            fields = ((1, found), (2, name), (3, name), (4, file))
            self.encoded.append(_message(5, b"".join(_number(*field) for field in fields)))
        return found


def _value_type(tables: _Tables, kind: str, unit: str) -> bytes:
    return _number(1, tables.text(kind)) + _number(2, tables.text(unit))


def _number(field: int, value: int) -> bytes:
    return varint(field << 3) + varint(value)


def _message(field: int, body: bytes) -> bytes:
    return varint(field << 3 | 2) + varint(len(body)) + body
