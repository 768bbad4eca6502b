"""Limits the nesting of msgpack: the prescan of requests, and the cut of data that Consul has committed.

Consul accepts free-form settings of any depth, and a follower must apply whatever is committed. Python's
decoders and encoders fail at about 1,000 levels. Our own leaders accept only a few dozen.
"""

from collections.abc import Iterator
from contextlib import suppress

import msgpack

from proconsul.util.errors import WireError
from proconsul.util.nesting import MAP_VALUES_MIN, VALUES_MAX
from proconsul.wire.msgpack import unpack

REQUEST_LEVELS_MAX = 48
"""This allows the levels that JSON may have, and those of the request around them."""
LEVELS_MAX = 200
_UNPACKER_LEVELS = 1024
"""At this depth, the C extension raises `StackError`."""
_LISTS = bytes((*range(0x90, 0xA0), 0xDC, 0xDD))
_MAPS = bytes((*range(0x80, 0x90), 0xDE, 0xDF))
_CONTAINERS = _LISTS + _MAPS
_REPLACEMENT = msgpack.packb("(nested too deeply)")


def count_values(request: bytes) -> int:
    """Returns the number of values that decoding would create, without keeping them.

    Raises `WireError` beyond `VALUES_MAX` or `REQUEST_LEVELS_MAX`, and for keys that are not strings, whose
    hashes a sender could make collide.
    """
    values = 0

    def count(items: list[object], at_least: int = 0) -> None:
        nonlocal values
        values += max(len(items), at_least)
        if values > VALUES_MAX:
            raise WireError(f"the request expands to more than {VALUES_MAX} values")

    if _is_too_deep(request, REQUEST_LEVELS_MAX):
        raise WireError("value nested too deeply")
    hooks = {"list_hook": count, "object_pairs_hook": lambda pairs: count(pairs, MAP_VALUES_MIN)}
    unpack(request, items_max=VALUES_MAX, ext_hook=lambda *_: None, timestamp=1, **hooks)
    return values


def cut_deep_values(data: bytes) -> bytes:
    """Returns a sequence of values in which a string replaces each container below `LEVELS_MAX` levels.

    Raises `WireError` if the data are both too deep and malformed.
    """
    if not _is_too_deep(data, LEVELS_MAX):
        return data
    try:
        return _cut(data)
    except (msgpack.OutOfData, ValueError) as error:
        raise WireError(f"malformed msgpack: {error}") from error


def limit_values(data: bytes, values_max: int) -> None:
    """Raises `WireError` if a value of a sequence announces more than `values_max` values inside it.

    They count as in `count_values`. Nothing is decoded, and the last value may be unfinished.
    """
    if len(data) * MAP_VALUES_MIN <= values_max:
        return
    values = unread = 0
    with suppress(msgpack.OutOfData, ValueError):  # decoding reports these
        for head, items in _heads(data):
            if not unread:
                values = 0
                unread = 1
            unread += items - 1
            values += max(items // 2, MAP_VALUES_MIN) if head[0] in _MAPS else items
            if values > values_max:
                break
    if values > values_max:
        raise WireError(f"a row has more than {values_max} values, which is the limit")


def is_shallow(data: bytes, levels: int = REQUEST_LEVELS_MAX) -> bool:
    """Returns True if at most `levels` bytes look like the start of a list or map."""
    return len(data) - len(data.translate(None, _CONTAINERS)) <= levels


def _is_too_deep(data: bytes, levels: int) -> bool:
    if is_shallow(data, levels):
        return False
    # These nested lists use up all other levels of the unpacker.
    padding = b"\x91" * (_UNPACKER_LEVELS - levels - 1) + b"\xdd\x7f\xff\xff\xff"
    unpacker = msgpack.Unpacker(max_buffer_size=len(padding) + len(data))
    unpacker.feed(padding + data)
    try:
        unpacker.skip()
    except (msgpack.OutOfData, ValueError) as error:
        return isinstance(error, msgpack.StackError)
    return False


def _cut(data: bytes) -> bytes:
    kept = bytearray()
    unread: list[int] = []  # the number of unread items in each open container
    for head, items in _heads(data):
        if len(unread) <= LEVELS_MAX:
            kept += _REPLACEMENT if items and len(unread) == LEVELS_MAX else head
        if unread:
            unread[-1] -= 1
        unread.append(items)
        while unread and not unread[-1]:
            unread.pop()
    if unread:
        raise ValueError("truncated")
    return bytes(kept)


def _heads(data: bytes) -> Iterator[tuple[memoryview, int]]:
    """Yields each plain value with 0, and each container's header with the number of its keys and values."""
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    view = memoryview(data)
    while (start := unpacker.tell()) < len(data):
        items = 0
        if data[start] in _LISTS:
            items = unpacker.read_array_header()
        elif data[start] in _MAPS:
            items = 2 * unpacker.read_map_header()
        else:
            unpacker.skip()
        yield view[start : unpacker.tell()], items
