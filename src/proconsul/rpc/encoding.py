"""Encodes RPC responses. Lists and maps at their top level are encoded in batches."""

from collections.abc import Collection, Iterator
from functools import cache, partial
from typing import Any

from msgspec import UNSET, Struct
from msgspec.structs import astuple

from proconsul.domain.base import SelfMarshalled, encode
from proconsul.domain.catalog.types import is_large_row, runs_by_size
from proconsul.runtime.encoder import Encoder, join_batches
from proconsul.runtime.single_flight import SingleFlight

CACHE_S = 1.0
"""How long encoded rows are cached. Queries that one change wakes all return within this time."""
CACHED_ROWS_MIN = 17
"""Fewer rows are cheap enough to encode for each caller."""


class Encoded(Struct, frozen=True):
    """The response of another server, which is passed on unchanged. It may be a delta (`rpc.delta`)."""

    body: bytes


async def encode_response(encoder: Encoder, response: object) -> list[bytes]:
    """Returns `encode(response)` in chunks. Raises `BusyError`.

    Equal queries return the same list object, and share its chunks. Only their small fields differ.
    """
    if (
        not isinstance(response, Struct)
        or isinstance(response, SelfMarshalled)
        or not any(map(_has_rows, astuple(response)))
    ):
        return [encode(response)]
    fields = _fields(response)
    chunks = [_header(len(fields), is_map=True)]
    for label, value in fields:
        if not _has_rows(value):
            chunks[-1] += label + encode(value)
            continue
        key = id(value) if len(value) >= CACHED_ROWS_MIN else None
        body = encoder.encode(value, len(value), partial(encode_rows, value), key)
        if isinstance(body, bytes):
            chunks[-1] += label + body
        else:
            chunks[-1] += label
            chunks += (*(await body if isinstance(body, SingleFlight) else body), b"")
    return chunks


def encode_rows(rows: Collection[Any]) -> Iterator[bytes]:
    """Yields the msgpack of a list or map, one batch at a time."""
    yield _header(len(rows), is_map=isinstance(rows, dict))
    if isinstance(rows, dict):
        yield from join_batches(encode(key) + encode(rows[key]) for key in sorted(rows))
        return
    for are_large, run in runs_by_size(rows):
        if not are_large:
            yield from join_batches(map(encode, run))
            continue
        for fields in map(_fields, run):
            yield _header(len(fields), is_map=True)
            for label, value in fields:
                yield label
                yield from encode_rows(value) if _has_rows(value) else [encode(value)]


def _has_rows(value: object) -> bool:
    return isinstance(value, (list, dict, tuple)) and (
        len(value) > 1 or any(map(is_large_row, value))
    )


def _fields(struct: Struct) -> list[tuple[bytes, Any]]:
    fields = ((label, getattr(struct, name)) for name, label in _labels(type(struct)))
    return [(label, value) for label, value in fields if value is not UNSET]


@cache
def _labels(type_: type[Struct]) -> list[tuple[str, bytes]]:
    """Returns (attribute, encoded name) in the order of Go's codec."""
    names = zip(type_.__struct_encode_fields__, type_.__struct_fields__, strict=True)
    return [(name, encode(label)) for label, name in sorted(names)]


def _header(size: int, *, is_map: bool = False) -> bytes:
    if size < 16:
        return bytes(((0x80 if is_map else 0x90) | size,))
    if size < 1 << 16:
        return (b"\xde" if is_map else b"\xdc") + size.to_bytes(2, "big")
    return (b"\xdf" if is_map else b"\xdd") + size.to_bytes(4, "big")
