"""Decodes a msgpack map with one long list, such as Raft's AppendEntries, from bytes that arrive in chunks.

The unpacker of the `msgpack` package allocates lists as long as announced. It also copies a long string
several times, during which no other thread runs. So it gets low limits, and this module reads the long list
and the long strings in it. Other values are for `msgpack_stream`, which also feeds the unpacker.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgpack
from msgspec import Struct

from proconsul.util.chunk_buffer import ChunkBuffer
from proconsul.util.steps import Steps
from proconsul.wire.msgpack import FIXED_TEXTS, LENGTH_BYTES, ItemCounter, pack

FIELDS_MAX = 64
ITEM_FIELDS_MAX = 8
"""The limit for items that are read field by field, which is slow. Raft's entries have five or six."""


class LongList(Struct, frozen=True):
    """The only list of a map that may be long. Its items are maps, each with one string that may be long."""

    key: bytes
    items_max: int
    text_key: bytes
    text_bytes_max: int


class LongMaps:
    """Reads maps with a `LongList` from an unpacker. Its steps yield whenever more bytes are needed."""

    __slots__ = ("_chunk", "_chunk_at", "_counter", "_long", "_short_item", "_unpacker")

    def __init__(self, unpacker: msgpack.Unpacker, counter: ItemCounter, long: LongList) -> None:
        self._unpacker, self._counter, self._long = unpacker, counter, long
        self._chunk: bytes | memoryview = b""
        self._chunk_at = 0
        self._short_item = re.compile(
            rb"[\x81-\x8f]%b[\xa0-\xc0\xc4\xc5\xd9\xda]" % re.escape(pack(long.text_key))
        )
        """Matches the start of a map whose first field is the string, which is nil or shorter than 64 KiB."""

    def fed(self, chunk: bytes | memoryview, offset: int) -> None:
        """Reports the bytes that the unpacker has just got, and their offset in the stream."""
        self._chunk, self._chunk_at = chunk, offset

    def read(self) -> Steps[dict[Any, Any]]:
        """Returns the next map. Raises ValueError beyond a limit, and the errors of the unpacker."""
        unpacker, long = self._unpacker, self._long
        fields: dict[Any, Any] = {}
        for _ in range(_checked((yield from _arrived(unpacker.read_map_header)), FIELDS_MAX)):
            key, length = (yield from _arrived(unpacker.unpack)), None
            if key == long.key:
                with suppress(ValueError):  # It is not a list, and probably nil.
                    length = yield from _arrived(unpacker.read_array_header)
            if length is None:
                fields[key] = yield from _arrived(unpacker.unpack)
            elif length > long.items_max or key in fields:
                raise ValueError(f"the list {key!r} is too long, or appears twice")
            else:
                fields[key] = yield from self._items(length)
        return fields

    def _items(self, count: int) -> Steps[list[Any]]:
        """Returns the next `count` items. Most are short, and the unpacker decodes those much faster."""
        unpacker, items = self._unpacker, list[Any]()
        for _ in range(count):
            at = unpacker.tell() - self._chunk_at
            is_short = at >= 0 and self._short_item.match(self._chunk, at)
            items.append((yield from _arrived(unpacker.unpack) if is_short else self._any_item()))
        return items

    def _any_item(self) -> Steps[Any]:
        unpacker, fields = self._unpacker, dict[Any, Any]()
        for _ in range(_checked((yield from _arrived(unpacker.read_map_header)), ITEM_FIELDS_MAX)):
            key = yield from _arrived(unpacker.unpack)
            if key in fields:
                raise ValueError(f"the field {key!r:.40} appears twice")
            is_text = key == self._long.text_key
            fields[key] = yield from self._text() if is_text else _arrived(unpacker.unpack)
        return self._counter.count(fields)

    def _text(self) -> Steps[bytes | None]:
        """Returns the next string; None for nil."""
        (first,) = yield from self._raw(1)
        if first == 0xC0:
            return None
        if first in FIXED_TEXTS:
            size = first - FIXED_TEXTS.start
        elif first in LENGTH_BYTES:
            size = int.from_bytes((yield from self._raw(LENGTH_BYTES[first])), "big")
        else:
            raise ValueError(f"a text was expected, not a value that begins with {first:#04x}")
        if size > self._long.text_bytes_max:
            raise ValueError(f"a text of {size} bytes is too long")
        return (yield from self._raw(size))

    def _raw(self, size: int) -> Steps[bytes]:
        text = ChunkBuffer()
        while size := size - text.add(self._unpacker.read_bytes(size)):
            yield
        return text.to_bytes()


def _checked(field_count: int, limit: int) -> int:
    if field_count > limit:
        raise ValueError(f"a map has {field_count} fields, but at most {limit} are allowed")
    return field_count


def _arrived(read: Callable[[], Any]) -> Steps[Any]:
    while True:
        try:
            return read()
        except msgpack.OutOfData:
            pass
        yield
