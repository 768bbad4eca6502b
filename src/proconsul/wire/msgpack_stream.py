"""Finds and decodes msgpack values in byte streams, which arrive in chunks of any size."""

from __future__ import annotations

from typing import Any

import msgpack

from proconsul.util.errors import WireError
from proconsul.util.steps import Steps
from proconsul.wire.msgpack import ItemCounter, reason_of
from proconsul.wire.msgpack_long import FIELDS_MAX, LongList, LongMaps

_READ_BYTES = 8192
_VALUE_BYTES_MAX = 32 << 20
_LEVELS_MAX = 1024
"""The unpacker's own limit for nested lists and maps."""


class StreamDecoder:
    """Decodes the values in a byte stream that arrives in chunks.

    Between values, the owner may take raw bytes (`next_raw`), because in Go's protocols a header may announce
    a blob. `value_bytes_max` limits a value together with the bytes that are fed after it, and
    `text_bytes_max` each string in it. Keep `items_max` small, because three bytes can announce a list that
    is allocated immediately, at each of 1,024 levels. In `next_map`, `long_list` has its own limits.
    """

    __slots__ = (
        "_begin",
        "_counter",
        "_fed",
        "_items_max",
        "_limit",
        "_long_maps",
        "_steps",
        "_unpacker",
    )

    def __init__(
        self,
        value_bytes_max: int = _VALUE_BYTES_MAX,
        items_max: int = FIELDS_MAX,
        text_bytes_max: int = _VALUE_BYTES_MAX,
        long_list: LongList | None = None,
    ) -> None:
        self._limit, self._items_max = value_bytes_max, items_max
        self._fed = self._begin = 0
        """The offsets in the stream at which the fed bytes end and the present value begins."""
        self._steps: Steps[Any] | None = None
        """The decoding of the present value by `next_map`."""
        self._counter = ItemCounter(max(items_max, long_list.items_max if long_list else 0))
        self._unpacker = msgpack.Unpacker(
            raw=True,
            # The initial size of its buffer. The default of 1 MB would soon be used by every stream.
            read_size=min(_READ_BYTES, value_bytes_max),
            max_buffer_size=min(text_bytes_max, value_bytes_max),
            max_array_len=items_max,
            max_map_len=items_max,
            **self._counter.hooks(),
        )
        self._long_maps = LongMaps(self._unpacker, self._counter, long_list) if long_list else None

    @property
    def held(self) -> int:
        """The memory of the present value: its bytes so far, and the lists that these may have announced."""
        size = self._fed - self._begin
        return size + min(size // 3, _LEVELS_MAX) * 8 * self._items_max

    @property
    def consumed(self) -> int:
        """The number of bytes used from the start of the stream. It is exact only between values."""
        return int(self._unpacker.tell())

    @property
    def buffered(self) -> int:
        """The number of bytes that are fed and not parsed yet."""
        return self._fed - self.consumed

    def feed(self, data: bytes | memoryview) -> None:
        """Adds bytes of the stream. Raises `WireError` if they exceed the limit."""
        if self._fed - self._begin + len(data) > self._limit:
            raise WireError(f"msgpack value larger than {self._limit} bytes")
        try:
            self._unpacker.feed(data)
        except msgpack.BufferFull as error:
            raise WireError("a text in a msgpack value is too long") from error
        if self._long_maps is not None:
            self._long_maps.fed(data, self._fed)
        self._fed += len(data)

    def next(self) -> tuple[bool, Any]:
        """Returns `(True, value)`, or `(False, None)` if more bytes are needed."""
        try:
            value = self._unpacker.unpack()
        except msgpack.OutOfData:
            return False, None
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise WireError(f"malformed msgpack: {reason_of(error)}") from error
        return self._found(value)

    def next_map(self) -> tuple[bool, Any]:
        """Does the same as `next` for a value that must be a map. It needs `long_list`."""
        if self._steps is None:
            assert self._long_maps is not None
            self._steps = self._long_maps.read()
        try:
            next(self._steps)
        except StopIteration as done:
            self._steps = None
            return self._found(done.value)
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise WireError(f"malformed msgpack: {reason_of(error)}") from error
        return False, None

    def _found(self, value: Any) -> tuple[bool, Any]:
        self._counter.items, self._begin = 0, self._unpacker.tell()
        return True, value

    def next_raw(self, size: int) -> bytes | None:
        """Returns exactly `size` raw bytes, or None if more are needed. Call it only between values."""
        if size > self._limit:
            raise WireError(f"raw bytes larger than {self._limit} bytes")
        if self.buffered < size:
            return None
        data: bytes = self._unpacker.read_bytes(size)
        self._begin += size
        return data


class StreamSplitter:
    """Splits a byte stream into msgpack values without decoding them.

    It is for typed decoders (`msgspec.msgpack.Decoder`), which need the bytes of exactly one value. Every
    byte is examined only once, however small the chunks are.
    """

    __slots__ = ("_buffer", "_limit", "_start", "_unpacker")

    def __init__(self, value_bytes_max: int = _VALUE_BYTES_MAX, items_max: int = 1 << 24) -> None:
        self._limit = value_bytes_max
        self._buffer = bytearray()
        self._start = 0
        self._unpacker = msgpack.Unpacker(
            raw=True,
            max_buffer_size=value_bytes_max,
            max_str_len=value_bytes_max,
            max_bin_len=value_bytes_max,
            max_array_len=items_max,
            max_map_len=items_max,
            max_ext_len=value_bytes_max,
        )

    @property
    def buffered(self) -> int:
        """The number of bytes that are fed and not taken yet."""
        return len(self._buffer)

    def feed(self, data: bytes) -> None:
        """Adds bytes of the stream. Raises `WireError` if they exceed the limit."""
        if len(self._buffer) + len(data) > self._limit:
            raise WireError(f"msgpack value larger than {self._limit} bytes")
        self._buffer += data
        self._unpacker.feed(data)

    def next(self) -> bytes | None:
        """Returns the bytes of the next value, or None if more are needed."""
        if not self._buffer:
            return None
        try:
            self._unpacker.skip()
        except msgpack.OutOfData:
            return None
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise WireError(f"malformed msgpack: {reason_of(error)}") from error
        return self._cut(int(self._unpacker.tell()) - self._start)

    def next_raw(self, size: int) -> bytes | None:
        """Returns exactly `size` raw bytes, or None if more are needed. Call it only between values."""
        if size > self._limit:
            raise WireError(f"raw bytes larger than {self._limit} bytes")
        if len(self._buffer) < size:
            return None
        self._unpacker.read_bytes(size)
        return self._cut(size)

    def _cut(self, size: int) -> bytes:
        value = bytes(self._buffer[:size])
        del self._buffer[:size]
        self._start += size
        return value
