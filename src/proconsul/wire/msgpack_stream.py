"""Decodes msgpack values in byte streams, which arrive in chunks of any size."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgpack

from proconsul.util.errors import WireError
from proconsul.util.steps import Steps
from proconsul.wire.msgpack import ItemCounter, reason_of

_READ_BYTES = 8192
_KEPT_BYTES_MAX = 256 << 10
"""The unpacker's buffer never shrinks, so the unpacker is replaced after a larger value."""
_VALUE_BYTES_MAX = 32 << 20
_FIELDS_MAX = 64
_LEVELS_MAX = 1024
"""The unpacker's own limit for nested lists and maps."""


class StreamDecoder:
    """Decodes the values in a byte stream that arrives in chunks.

    Between values, the owner may take raw bytes (`next_raw`), because in Go's protocols a header may announce
    a blob. `value_bytes_max` limits a value together with the bytes that are fed after it, and
    `text_bytes_max` each string in it. Keep `items_max` small, because three bytes can announce a list that
    is allocated immediately, at each of 1,024 levels. Only the list that is named in `next_map` may have
    `long_items_max` items.
    """

    def __init__(
        self,
        value_bytes_max: int = _VALUE_BYTES_MAX,
        items_max: int = _FIELDS_MAX,
        text_bytes_max: int = _VALUE_BYTES_MAX,
        long_items_max: int = 0,
    ) -> None:
        self._limit = value_bytes_max
        self._items_max = items_max
        self._long_items_max = long_items_max
        self._fed = self._begin = 0
        """The offsets in the unpacker's input at which the fed bytes end and the present value begins."""
        self._steps: Steps[Any] | None = None
        """The decoding of the present value by `next_map`."""
        self._counter = ItemCounter(max(items_max, long_items_max))
        self._new_unpacker = partial(
            msgpack.Unpacker,
            raw=True,
            # The initial size of its buffer. The default of 1 MB would soon be used by every stream.
            read_size=min(_READ_BYTES, value_bytes_max),
            max_buffer_size=min(text_bytes_max, value_bytes_max),
            max_array_len=items_max,
            max_map_len=items_max,
            **self._counter.hooks(),
        )
        self._unpacker = self._new_unpacker()

    @property
    def held(self) -> int:
        """The memory of the present value: its bytes so far, and the lists that these may have announced."""
        size = self._fed - self._begin
        return size + min(size // 3, _LEVELS_MAX) * 8 * self._items_max

    @property
    def buffered(self) -> int:
        """The number of bytes that are fed and not parsed yet."""
        return self._fed - int(self._unpacker.tell())

    def feed(self, data: bytes | memoryview) -> None:
        """Adds bytes of the stream. Raises `WireError` if they exceed the limit."""
        if self._fed - self._begin + len(data) > self._limit:
            raise WireError(f"msgpack value larger than {self._limit} bytes")
        try:
            self._unpacker.feed(data)
        except msgpack.BufferFull as error:
            raise WireError("a string in a msgpack value is too long") from error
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

    def next_map(self, long_key: bytes) -> tuple[bool, Any]:
        """Does the same as `next` for a value that must be a map, with a long list at `long_key`."""
        if self._steps is None:
            self._steps = self._read_map(long_key)
        try:
            next(self._steps)
        except StopIteration as done:
            self._steps = None
            return self._found(done.value)
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise WireError(f"malformed msgpack: {reason_of(error)}") from error
        return False, None

    def _read_map(self, long_key: bytes) -> Steps[dict[Any, Any]]:
        """Reads a map field by field, and its long list item by item. Yields when it needs more bytes."""
        unpacker = self._unpacker
        fields: dict[Any, Any] = {}
        if (count := (yield from _wait_for(unpacker.read_map_header))) > _FIELDS_MAX:
            raise ValueError(f"a map has {count} fields, but at most {_FIELDS_MAX} are allowed")
        for _ in range(count):
            key = yield from _wait_for(unpacker.unpack)
            length = None
            if key == long_key:
                with suppress(ValueError):  # It is not a list, and probably nil.
                    length = yield from _wait_for(unpacker.read_array_header)
            if length is None:
                fields[key] = yield from _wait_for(unpacker.unpack)
            elif length > self._long_items_max or key in fields:
                raise ValueError(f"the list {key!r} is too long, or appears twice")
            else:
                items = fields[key] = []
                while len(items) < length:
                    items.append((yield from _wait_for(unpacker.unpack)))
        return fields

    def _found(self, value: Any) -> tuple[bool, Any]:
        if self._unpacker.tell() - self._begin > _KEPT_BYTES_MAX:
            rest = self._unpacker.read_bytes(self.buffered)
            self._unpacker = self._new_unpacker()
            self._fed = len(rest)
            self._unpacker.feed(rest)
        self._counter.items = 0
        self._begin = self._unpacker.tell()
        return True, value

    def next_raw(self, size_max: int) -> bytes:
        """Returns up to `size_max` of the buffered bytes. Call it only between values."""
        data: bytes = self._unpacker.read_bytes(min(size_max, self.buffered))
        self._begin += len(data)
        return data


class ValueSplitter:
    """Finds the ends of the values in a byte stream, without decoding them.

    It is slower than `StreamDecoder`, but an unfinished value holds only its bytes, whatever lists and maps
    they announce. `value_bytes_max` limits a value together with the bytes that are fed after it.
    """

    def __init__(self, value_bytes_max: int) -> None:
        self._limit = value_bytes_max
        self._unpacker = msgpack.Unpacker(read_size=_READ_BYTES)
        self._pending = bytearray()
        self._taken = 0
        """The offset of `_pending` in the stream."""

    def feed(self, data: bytes | memoryview) -> None:
        """Adds bytes of the stream. Raises `WireError` if they exceed the limit."""
        if len(self._pending) + len(data) > self._limit:
            raise WireError(f"msgpack value larger than {self._limit} bytes")
        self._unpacker.feed(data)
        self._pending += data

    def next(self) -> bytes | None:
        """Returns the next encoded value, or None if more bytes are needed. Raises `WireError`."""
        try:
            self._unpacker.skip()
        except msgpack.OutOfData:
            return None
        except ValueError as error:
            raise WireError(f"malformed msgpack: {reason_of(error)}") from error
        return self._take(self._unpacker.tell() - self._taken)

    def next_raw(self, size_max: int) -> bytes:
        """Returns up to `size_max` of the buffered bytes. Call it only between values."""
        return self._take(len(self._unpacker.read_bytes(min(size_max, len(self._pending)))))

    def _take(self, size: int) -> bytes:
        data = bytes(self._pending[:size])
        del self._pending[:size]
        self._taken += size
        return data


def _wait_for(read: Callable[[], Any]) -> Steps[Any]:
    while True:
        try:
            return read()
        except msgpack.OutOfData:
            pass
        yield
