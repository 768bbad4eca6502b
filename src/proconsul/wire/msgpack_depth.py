"""Cuts off absurdly deep lists and maps in data that a Consul leader has committed.

Consul accepts free-form settings of any depth, and a follower must apply whatever is committed. Python's
decoders and encoders fail at about 1,000 levels. Our own leaders accept only a few dozen.
"""

from __future__ import annotations

import msgpack

from proconsul.util.errors import WireError

LEVELS_MAX = 200
_UNPACKER_LEVELS = 1024
"""At this depth, the C extension raises `StackError`."""
_PADDING = b"\x91" * (_UNPACKER_LEVELS - LEVELS_MAX - 1) + b"\xdd\x7f\xff\xff\xff"
"""These nested lists use up all levels of the unpacker except `LEVELS_MAX`."""
_LISTS = bytes((*range(0x90, 0xA0), 0xDC, 0xDD))
_CONTAINERS = _LISTS + bytes((*range(0x80, 0x90), 0xDE, 0xDF))
_REPLACEMENT = msgpack.packb("(nested too deeply)")


def cut_deep_values(data: bytes) -> bytes:
    """Returns a sequence of values in which a string replaces each container below `LEVELS_MAX` levels.

    Raises `WireError` if the data are both too deep and malformed.
    """
    if len(data) - len(data.translate(None, _CONTAINERS)) <= LEVELS_MAX or not _is_too_deep(data):
        return data
    try:
        return _cut(data)
    except (msgpack.OutOfData, ValueError) as error:
        raise WireError(f"malformed msgpack: {error}") from error


def _is_too_deep(data: bytes) -> bool:
    unpacker = msgpack.Unpacker(max_buffer_size=len(_PADDING) + len(data))
    unpacker.feed(_PADDING + data)
    try:
        unpacker.skip()
    except (msgpack.OutOfData, ValueError) as error:
        return isinstance(error, msgpack.StackError)
    return False


def _cut(data: bytes) -> bytes:
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    kept, unread = bytearray(), list[int]()  # the number of unread items in each open container
    while (start := unpacker.tell()) < len(data):
        items = 0
        if data[start] in _LISTS:
            items = unpacker.read_array_header()
        elif data[start] in _CONTAINERS:
            items = 2 * unpacker.read_map_header()
        else:
            unpacker.skip()
        if len(unread) <= LEVELS_MAX:
            kept += (
                _REPLACEMENT
                if items and len(unread) == LEVELS_MAX
                else data[start : unpacker.tell()]
            )
        if unread:
            unread[-1] -= 1
        unread.append(items)
        while unread and not unread[-1]:
            unread.pop()
    return bytes(kept)
