"""Decodes large msgpack messages on a thread, and finds the token of a request that is not decoded yet.

A call into the C decoder holds the GIL, and so pauses Raft and gossip. Finding the end of a value is several
times faster than decoding it, so a large value is split first and then decoded in batches. Nothing here
limits the memory: for untrusted messages, call `wire.msgpack_depth.count_values` first.
"""

from collections.abc import Iterator
from typing import Any, cast, get_args, get_origin

import msgspec
from msgspec import Raw

from proconsul.domain.base import (
    NIL,
    GoStruct,
    SelfMarshalled,
    decode,
    non_optional,
    view_of,
    zero_value,
)
from proconsul.domain.fields import declared_fields
from proconsul.util.errors import WireError
from proconsul.wire.msgpack import LENGTH_BYTES, size_of_first

BATCH_BYTES = 64 * 1024
"""About this much is decoded in one call."""
_SKIPPED_BYTES_MAX = 1 << 20
"""The search for a token skips this much in one call, which takes up to 7 ms."""
_FIELDS_MAX = 256


def decode_large[T](data: bytes | memoryview | Raw, type_: type[T]) -> T:
    """Does the same as `decode` for a value of any size, and lets other threads run. Raises `WireError`."""
    if len(data) <= BATCH_BYTES:
        # The bytes are copied, since a row would otherwise keep the whole message in memory.
        return decode(bytes(data), type_)
    try:
        return cast("T", _decode_parts(memoryview(data), non_optional(cast("Any", type_))))
    except msgspec.MsgspecError, RecursionError:
        return decode(data, type_)  # it copes with keys that are not UTF-8, or reports the error


def _decode_parts(data: memoryview, type_: Any) -> object:
    if type_ is Raw:
        return Raw(data)
    if get_origin(type_) is list:
        rows: list[object] = []
        for batch in _batches(msgspec.msgpack.decode(data, type=list[Raw])):
            if len(batch) == 1:
                rows.append(_decode_item(batch[0], get_args(type_)[0]))
            else:
                rows += decode(msgspec.msgpack.encode(batch), type_)
        return rows
    if get_origin(type_) is dict:
        key_type, item_type = get_args(type_)
        items = msgspec.msgpack.decode(data, type=cast("Any", dict)[key_type, Raw])
        return {key: _decode_item(raw, item_type) for key, raw in items.items()}
    if not isinstance(type_, type) or not issubclass(type_, msgspec.Struct):
        return decode(data, type_)
    if issubclass(type_, SelfMarshalled):
        return type_.from_wire(data)
    given = msgspec.msgpack.decode(data, type=dict[str, Raw])
    fields = [field for field in declared_fields(type_) if field.encode_name in given]
    return type_(
        **{field.name: _decode_item(given[field.encode_name], field.type) for field in fields}
    )


def _decode_item(raw: Raw, type_: Any) -> object:
    """Go reads nil as the zero value of any type."""
    return zero_value(type_) if raw == NIL and type_ is not Raw else decode_large(raw, type_)


def _batches(items: list[Raw]) -> Iterator[list[Raw]]:
    """Yields runs of at most `BATCH_BYTES`. A larger item comes alone."""
    start = size = 0
    for at, item in enumerate(items):
        size += len(item)
        if size > BATCH_BYTES:
            yield items[start:at]
            start = at
            size = len(item)
    yield items[start:]


class _WithToken(GoStruct, frozen=True):
    token: Raw = NIL


def token_in(request: bytes) -> str:
    """Returns the token of a request without decoding its other fields. Raises `WireError`."""
    data = memoryview(request)
    if data[0] in LENGTH_BYTES:  # a config entry: its kind, and then the request
        data = view_of(data)
        data = data[size_of_first(data) :]
    try:
        is_short = len(data) <= _SKIPPED_BYTES_MAX
        token = (
            msgspec.msgpack.decode(data, type=_WithToken).token if is_short else _find_token(data)
        )
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise WireError(f"malformed request: {error}") from error
    return str(view_of(token)[:BATCH_BYTES], "utf-8", "surrogateescape")


def _find_token(struct: memoryview) -> Raw:
    rest = struct[{0xDE: 3, 0xDF: 5}.get(struct[0], 1) :]  # without the header of the map
    for _ in range(_FIELDS_MAX):
        if not rest:
            break
        start = size_of_first(rest)
        end = start + size_of_first(rest[start:])
        if bytes(view_of(rest[:start])) == b"Token":
            return Raw(rest[start:end])
        rest = rest[end:]
    return NIL
