"""Helpers for msgpack in the form of Go's old codec (`hashicorp/go-msgpack` 0.5).

That codec has only one type for strings and bytes ("raw", today's `str`), and never writes `bin` or `str8`.
It writes a nil slice as nil. Our decoders accept all of today's forms. Since strings are not always valid
UTF-8, keys and values are decoded as `bytes`.

Every decoder limits the size, the announced number of items in a container, and the nesting (the C extension
stops at 1,024 levels). The keys of maps must be strings, because a sender could choose numbers or times whose
hashes collide.

The library allocates lists in their announced length, at each level, so a packet of 7 KB could take 80 MB. A
large message is therefore first read over without building anything. Streams cannot be read ahead, so they
have low limits on the number of items, as gossip has.
"""

from collections.abc import Callable
from types import NoneType
from typing import Any

import msgpack

from proconsul.util.errors import WireError

_ITEMS_MAX = 1 << 16
_ITEMS_TRUSTED = 256
"""Lists may announce this many items without having them, at every level of nesting: 2 MB at most."""
_HARMLESS_BYTES = 512
"""A shorter value is decoded quickly, whatever it contains."""
_SHORT_MAP_ITEMS = 1024
"""A longer map keeps only keys that are strings, because numbers can be chosen to collide in a `dict`."""
_CONTAINER_ITEMS = 8
"""A list or map needs as much memory as this many of its items."""
FIXED_TEXTS = range(0xA0, 0xC0)
"""The first bytes of strings that contain their length, which is 0 to 31."""
LENGTH_BYTES = {0xD9: 1, 0xC4: 1, 0xDA: 2, 0xC5: 2, 0xDB: 4, 0xC6: 4}
"""How many bytes of length follow the first byte of all other strings (str and bin)."""
_SKIPPED_BYTES = 64 * 1024
_FIRST_BUFFER_BYTES = 512
"""The buffer grows as needed. Allocating the default of 256 KB costs more than encoding a small value."""


def pack(value: object) -> bytes:
    """Encodes a value like Go: `str` and `bytes` become raw, and `None` becomes nil.

    Maps keep their order, so that the fields of Go's structs are in the declared order.
    """
    return packer()(value)


def packer() -> Callable[[object], bytes]:
    """Returns a function like `pack`, which is faster for many values. Only one thread may use it."""
    encode: Callable[[object], bytes] = msgpack.Packer(
        use_bin_type=False, unicode_errors="surrogateescape", buf_size=_FIRST_BUFFER_BYTES
    ).pack
    return encode


def unpack(data: bytes | memoryview, *, items_max: int = _ITEMS_MAX, **hooks: Any) -> Any:
    """Decodes a single value that fills `data`. Strings and keys are `bytes`.

    Raises `WireError` if it is malformed, has trailing bytes, or announces a container with more than
    `items_max` items.
    """
    if items_max > _ITEMS_TRUSTED and size_of_first(data) != len(data):
        raise WireError("malformed msgpack: trailing bytes")
    return _unpack_whole(data, items_max, **hooks)


def unpack_large(data: bytes | memoryview) -> Any:
    """Does the same as `unpack` for stored data, without a limit for items, and lets other threads run.

    Short maps may also have numbers or nil as keys. Entries with other keys are left out, because a sender
    could choose keys whose hashes collide.
    """
    if size_of_first(data) != len(data):
        raise WireError("malformed msgpack: trailing bytes")
    # The interpreter can switch threads in the hooks, because they are Python.
    return _unpack_whole(
        data,
        len(data),
        strict_map_key=False,
        list_hook=lambda items: items,
        object_pairs_hook=_as_map,
    )


def _as_map(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    allowed = (bytes, int, float, NoneType) if len(pairs) <= _SHORT_MAP_ITEMS else bytes
    return {key: value for key, value in pairs if isinstance(key, allowed)}


def unpack_text(data: bytes | memoryview) -> Any:
    """Decodes a single value like `unpack`, but strings are `str`, with surrogate escapes.

    There is no limit for items, except that they must all be there.
    """
    if size_of_first(data) != len(data):
        raise WireError("malformed msgpack: trailing bytes")
    return _unpack_whole(data, len(data), raw=False)


def unpack_small(data: bytes, items_max: int) -> Any:
    """Does the same as `unpack` for a message of gossip or Raft, which has few lists and maps."""
    if items_max > _ITEMS_TRUSTED and size_of_first(data) != len(data):
        raise WireError("malformed msgpack: trailing bytes")
    hooks = ItemCounter(items_max).hooks() if len(data) > _HARMLESS_BYTES else _NO_EXTENSIONS
    return _unpack_whole(data, items_max, **hooks)


def size_of_first(data: bytes | memoryview) -> int:
    """Returns how many bytes the first value has, and lets other threads run. Raises `WireError`.

    The extension allocates lists as long as announced (at most 10,000 items since version 1.2), at each of
    1,024 levels, before it reads an item. Skipping the value first allocates nothing, and shows that all of
    it is there.
    """
    unpacker = msgpack.Unpacker(
        read_size=_FIRST_BUFFER_BYTES, max_buffer_size=len(data) + _FIRST_BUFFER_BYTES
    )
    for start in range(0, len(data), _SKIPPED_BYTES):
        unpacker.feed(memoryview(data)[start : start + _SKIPPED_BYTES])
        try:
            unpacker.skip()
        except msgpack.OutOfData:
            continue
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise WireError(f"malformed msgpack: {reason_of(error)}") from error
        return int(unpacker.tell())
    raise WireError("malformed msgpack: truncated")


def _unpack_whole(
    data: bytes | memoryview, items_max: int, *, raw: bool = True, **hooks: Any
) -> Any:
    try:
        return msgpack.unpackb(
            data,
            raw=raw,
            unicode_errors="surrogateescape",
            max_array_len=items_max,
            max_map_len=items_max,
            **hooks,
        )
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        raise WireError(f"malformed msgpack: {reason_of(error)}") from error


def _refuse_extension(code: int, data: bytes) -> None:
    raise ValueError(f"extension type {code}")


_NO_EXTENSIONS: dict[str, Any] = {"ext_hook": _refuse_extension, "timestamp": 1}
"""Extensions are slow to decode. Only times occur, in fields that we ignore, and they become floats."""


class ItemCounter:
    """Limits the items of one value at all levels together.

    An item may have one byte on the wire and need 60 in memory. The limit allows `items_max` small maps.
    """

    __slots__ = ("_most", "items")

    def __init__(self, items_max: int) -> None:
        self._most = 3 * _CONTAINER_ITEMS * items_max
        self.items = 0

    def hooks(self) -> dict[str, Any]:
        """Returns the options for the unpacker."""
        return {"list_hook": self.count, "object_hook": self.count, **_NO_EXTENSIONS}

    def count(self, container: Any) -> Any:
        """Counts a list or map, and returns it. Raises ValueError beyond the limit."""
        self.items += _CONTAINER_ITEMS + len(container)
        if self.items > self._most:
            raise ValueError("too many lists, maps and items in them")
        return container


def raw(value: bytes) -> bytes:
    """Returns the encoded form of a raw value (a Go string or non-nil `[]byte`)."""
    size = len(value)
    if size < 32:
        return bytes((0xA0 | size,)) + value
    if size < 0x10000:
        return b"\xda" + size.to_bytes(2, "big") + value
    return b"\xdb" + size.to_bytes(4, "big") + value


def as_text(value: object) -> str:
    """Converts a Go string to `str`. Bytes that are not UTF-8 can be restored (surrogateescape)."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")
    if value is None:
        return ""
    if isinstance(value, str):
        return value
    raise WireError(f"expected text, got {type(value).__name__}")


def as_bytes(value: object) -> bytes:
    """Converts a Go `[]byte`; nil is empty. Some codec versions write small ones as lists of integers."""
    if isinstance(value, bytes):
        return value
    if value is None:
        return b""
    if isinstance(value, list):
        try:
            return bytes(value)
        except (ValueError, TypeError) as error:
            raise WireError("expected bytes, got a list") from error
    raise WireError(f"expected bytes, got {type(value).__name__}")


def as_uint(value: object, bits: int = 64) -> int:
    """Converts an unsigned integer of at most `bits` bits. As in Go, nil is 0."""
    if value is None:
        return 0
    if type(value) is int and 0 <= value < (1 << bits):
        return value
    raise WireError(f"expected an unsigned {bits}-bit integer")


def reason_of(error: Exception) -> str:
    """Returns a short message for an error of the unpacker."""
    return str(error)[:120] or type(error).__name__
