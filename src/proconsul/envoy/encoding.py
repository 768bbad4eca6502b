"""Puts large protobuf messages together from encoded pieces, in steps.

Protobuf copies and serialises a message in one call, which takes over 10 ms for each megabyte. Joining
bytes is many times faster. The result is the same as that of protobuf's deterministic serialisation.
The format is described at https://protobuf.dev/programming-guides/encoding/.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from io import BytesIO
from typing import Any

from google.protobuf import any_pb2

from proconsul.util.steps import Steps
from proconsul.wire.varint import read_varint, varint

TYPE_PREFIX = "type.googleapis.com/"
RESOURCE_BYTES_MAX = 4 << 20
"""The limit for the rules, filter chains or routes of a resource, because gRPC copies it in one step."""
BYTES_PER_STEP = 256 << 10
_VALUES_PER_STEP = 256
_LENGTH_DELIMITED = 2


class TooLargeError(ValueError):
    """A resource would be too large to send without a pause."""

    def __init__(self) -> None:
        super().__init__(
            f"Envoy's configuration would exceed {RESOURCE_BYTES_MAX >> 20} MiB, so use fewer "
            "intentions, permissions, subsets, routes, splits or filter chains"
        )


class Pieces:
    """Collects the encoded values of a repeated field, up to `RESOURCE_BYTES_MAX`."""

    __slots__ = ("_size", "values")

    def __init__(self) -> None:
        self.values: list[bytes] = []
        self._size = 0

    def add(self, value: bytes) -> None:
        """Appends a value. Raises `TooLargeError`."""
        self._size += len(value)
        if self._size > RESOURCE_BYTES_MAX:
            raise TooLargeError
        self.values.append(value)


def encoded(message: Any) -> bytes:
    """Serialises a small message, deterministically."""
    result: bytes = message.SerializeToString(deterministic=True)
    return result


def spliced(message: Any, **fields: Sequence[bytes]) -> Steps[bytes]:
    """Serialises a small message together with the encoded values of further fields.

    In a repeated field, they come before the values that the message has. Other fields must not be set.
    """
    rest = encoded(message)
    pieces: list[bytes] = []
    for number, name, tag in _tags(message.DESCRIPTOR, *fields):
        if rest:
            end = _start_of(number, rest)
            pieces.append(rest[:end])
            rest = rest[end:]
        for count, value in enumerate(fields[name], start=1):
            pieces += (tag + varint(len(value)), value)
            if count % _VALUES_PER_STEP == 0:
                yield
    pieces.append(rest)
    if sum(map(len, pieces)) <= BYTES_PER_STEP:
        return b"".join(pieces)
    return (yield from _joined(pieces))


def _joined(pieces: list[bytes]) -> Steps[bytes]:
    """Returns the pieces as one. Copying into fresh memory takes 1 to 3 ms for each megabyte."""
    # The system provides the zeroed memory only when it is written, and `getvalue` does not copy it.
    buffer = BytesIO(bytes(sum(map(len, pieces))))
    pause_at = 0
    for count, piece in enumerate(pieces):
        for start in range(0, len(piece), BYTES_PER_STEP):
            buffer.write(memoryview(piece)[start : start + BYTES_PER_STEP])
            if buffer.tell() >= pause_at or count % _VALUES_PER_STEP == 0:
                pause_at = buffer.tell() + BYTES_PER_STEP
                yield
    return buffer.getvalue()


def spliced_any(message: Any, **fields: Sequence[bytes]) -> Steps[bytes]:
    """Does the same as `spliced`, and wraps the result in an `Any`."""
    wrapper = any_pb2.Any(type_url=TYPE_PREFIX + message.DESCRIPTOR.full_name)
    value = yield from spliced(message, **fields)
    return (yield from spliced(wrapper, value=[value]))


def field_head(message: Any, name: str, size: int) -> bytes:
    """Returns the bytes that precede a value of `size` bytes in a field of `message`."""
    return _tags(message.DESCRIPTOR, name)[0][2] + varint(size)


@cache
def _tags(descriptor: Any, *names: str) -> list[tuple[int, str, bytes]]:
    """Returns the number, name and encoded tag of each field, in the order of their numbers."""
    numbers = sorted((descriptor.fields_by_name[name].number, name) for name in names)
    return [(number, name, varint(number << 3 | _LENGTH_DELIMITED)) for number, name in numbers]


def _start_of(number: int, message: bytes) -> int:
    """Returns the offset of the first field that has at least this number."""
    start = 0
    while start < len(message):
        tag, end = read_varint(message, start)
        if tag >> 3 >= number:
            break
        wire_type = tag & 7
        if wire_type in {0, _LENGTH_DELIMITED}:
            value, end = read_varint(message, end)
            start = end + (value if wire_type == _LENGTH_DELIMITED else 0)
        else:
            start = end + (8 if wire_type == 1 else 4)
    return start
