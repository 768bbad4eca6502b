"""Encodes profiles for `go tool pprof`: gzipped protobuf, `profile.proto` of google/pprof."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from proconsul.wire.protobuf import field
from proconsul.wire.varint import varint


class Frame(NamedTuple):
    """One level of a stack."""

    function: str
    file: str
    line: int


Stack = tuple[Frame, ...]
"""The innermost frame is first."""


def encode_profile(
    kinds: Iterable[tuple[str, str]],
    samples: Mapping[Stack, tuple[int, ...]],
    *,
    unix_ns: int,
    duration_ns: int = 0,
    period: int = 1,
) -> bytes:
    """Returns an encoded profile.

    `kinds` are the (type, unit) of each sample's values; `period` has the last.
    """
    tables = _Tables()
    types = [_value_type(tables, *kind) for kind in kinds]
    fields = [field(1, value_type) for value_type in types]
    for stack, values in samples.items():
        locations = b"".join(varint(tables.location(frame)) for frame in stack)
        numbers = b"".join(map(varint, values))
        fields.append(field(2, field(1, locations) + field(2, numbers)))
    fields += tables.encoded
    fields += (field(6, text.encode("utf-8", "replace")) for text in tables.texts)
    fields += field(9, unix_ns), field(10, duration_ns)
    fields += field(11, types[-1]), field(12, period)
    import gzip  # idle agents do not load it

    return gzip.compress(b"".join(fields), compresslevel=1, mtime=0)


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
            line = field(1, self._function(frame)) + field(2, frame.line)
            self.encoded.append(field(4, field(1, found) + field(4, line)))
        return found

    def _function(self, frame: Frame) -> int:
        key = frame.function, frame.file
        found = self._functions.get(key)
        if found is None:
            found = self._functions[key] = len(self._functions) + 1
            name, file = self.text(frame.function), self.text(frame.file)
            fields = ((1, found), (2, name), (3, name), (4, file))
            self.encoded.append(field(5, b"".join(field(*pair) for pair in fields)))
        return found


def _value_type(tables: _Tables, kind: str, unit: str) -> bytes:
    return field(1, tables.text(kind)) + field(2, tables.text(unit))
