"""Encodes long answers, requests and commands in steps.

A value is *short* if its lists and maps have only a few rows, at all levels. It is encoded in one call. Other
values are encoded a few rows at a time, so a step is limited in bytes, however the sizes of the rows differ.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import cache
from itertools import chain, islice
from operator import attrgetter
from typing import Any, get_origin

import msgspec
from msgspec import UNSET

from proconsul.domain.acl.types import ACLPolicy, ACLRole, ACLToken
from proconsul.domain.base import SelfMarshalled, encode, non_optional
from proconsul.domain.catalog import (
    ConnectProxyConfig,
    HealthCheck,
    Node,
    NodeService,
    ServiceConnect,
    ServiceNode,
)
from proconsul.domain.kv import DirEntry
from proconsul.domain.row_bytes import encoded_check_bytes, tags_bytes
from proconsul.util.steps import Steps, Tally

FEW_ROWS = 16
"""The most rows in a short list or map."""
VALUES_BYTES_MAX = 256 * 1024
"""Several rows count as short if their values and long texts have at most this size together."""
PORTION_BYTES = 32 * 1024
"""The size of one step, which takes a fraction of a millisecond."""
_ROWS = frozenset({Node, NodeService, ServiceNode, HealthCheck})
"""These are not taken apart, since `domain.bounds` limits their size."""
_UPSTREAM_BYTES = 1024
"""An upstream takes as long to encode as this much text."""
_ADDRESS_BYTES = 128
"""A tagged address of a service takes as long to encode as this much text."""
_PROXIES: dict[type, str] = {NodeService: "proxy", ServiceNode: "service_proxy"}
_UPSTREAMS_MAX = VALUES_BYTES_MAX // _UPSTREAM_BYTES
"""A service with more upstreams is encoded in parts, although its type is in `_ROWS`."""
_CONTAINERS = (list, dict, tuple)


def _settings_bytes(proxy: ConnectProxyConfig, connect: ServiceConnect) -> int:
    """Estimates the settings of a proxy. Free-form ones count as large, since measuring them is slow.

    Texts are counted unless `domain.bounds` limits their length.
    """
    upstreams = proxy.upstreams or ()
    size = _UPSTREAM_BYTES * (len(upstreams) + len(proxy.expose.paths or ()))
    if size >= VALUES_BYTES_MAX // 2:
        return size
    if proxy.config or connect.sidecar_service:
        return VALUES_BYTES_MAX // 2
    size += len(proxy.destination_service_id) + len(proxy.local_service_address)
    for row in upstreams:
        if row.config or row.ingress_hosts:
            return VALUES_BYTES_MAX // 2
        size += len(row.local_bind_address) + len(row.destination_type) + len(row.mesh_gateway.mode)
    for path in proxy.expose.paths or ():
        size += len(path.protocol)
    return size + len(proxy.mesh_gateway.mode)


_WEIGHTS: dict[type, Callable[[Any], int]] = {
    DirEntry: lambda row: len(row.raw_value),
    HealthCheck: encoded_check_bytes,
    NodeService: lambda row: (
        tags_bytes(row.tags)
        + _ADDRESS_BYTES * len(row.tagged_addresses or ())
        + _settings_bytes(row.proxy, row.connect)
    ),
    ServiceNode: lambda row: (
        tags_bytes(row.service_tags)
        + _ADDRESS_BYTES * len(row.service_tagged_addresses or ())
        + _settings_bytes(row.service_proxy, row.service_connect)
    ),
    ACLPolicy: lambda row: len(row.rules) + len(row.description),
    ACLToken: lambda row: len(row.rules) + len(row.description),
    ACLRole: lambda row: len(row.description),
}
"""Functions that estimate a row's bytes, for the types that may reach a megabyte with only a few items."""


def is_short(value: object) -> bool:
    """Returns True if `value` may be encoded in one call."""
    if isinstance(value, _CONTAINERS):
        rows = value.values() if isinstance(value, dict) else value
        return len(value) <= FEW_ROWS and _are_short(rows)
    type_: type = type(value)
    if type_ in _PROXIES:
        return len(getattr(value, _PROXIES[type_]).upstreams or ()) <= _UPSTREAMS_MAX
    for name in _nested_fields(type_):
        member = getattr(value, name)
        if member and not is_short(member):
            return False
    return True


def _are_short(rows: Collection[Any]) -> bool:
    """Returns True if the rows may be encoded in one call. Rows of one type are examined together."""
    types = set(map(type, rows))
    if len(types) != 1:
        return all(map(is_short, rows))
    (type_,) = types
    if (weigh := _WEIGHTS.get(type_)) is not None:
        if len(rows) == 1:
            return all(map(is_short, rows))
        size = 0
        for row in rows:  # this ends early, because weighing a large row takes time, too
            size += weigh(row)
            if size > VALUES_BYTES_MAX:
                return False
    if type_ in _CONTAINERS:
        inner = chain.from_iterable(map(dict.values, rows) if type_ is dict else rows)
        return max(map(len, rows)) <= FEW_ROWS and _are_short(list(inner))
    columns = (map(attrgetter(name), rows) for name in _nested_fields(type_))
    return all(_are_short(list(filter(None, column))) for column in columns)


def members(struct: msgspec.Struct) -> Iterator[tuple[bytes, Any]]:
    """Yields the fields of a struct in the order of Go's codec, each with the bytes that precede it."""
    found = [
        (key, member)
        for name, key in _encoded_names(type(struct))
        if (member := getattr(struct, name)) is not UNSET
    ]
    head = _head(len(found), is_map=True)
    for key, member in found:
        yield head + key, member
        head = b""


def encode_steps(value: Any, tally: Tally | None = None) -> Steps[list[bytes]]:
    """Returns the encoded value in parts. Maps that are not short keep the order of their keys."""
    parts: list[bytes] = []
    portion = bytearray()
    for _ in _write(value, portion):
        parts.append(bytes(portion))
        if tally is not None:
            tally.size += len(portion)
        portion.clear()
        yield
    return [*parts, bytes(portion)] if portion else parts


def encode_joined(value: Any) -> Steps[bytes]:
    """Returns the encoded value in one piece, for requests and commands. A short one needs no steps."""
    if isinstance(value, SelfMarshalled) or is_short(value):
        return encode(value)
    return b"".join((yield from encode_steps(value)))


def _write(value: Any, portion: bytearray) -> Steps[None]:
    """Adds a list, map or struct to `portion`. Yields whenever the portion is full."""
    if isinstance(value, msgspec.Struct):
        for before, member in members(value):
            yield from _write_one(before, member, portion)
        return
    is_map = isinstance(value, dict)
    portion += _head(len(value), is_map=is_map)
    left = iter(value.items() if is_map else value)
    while few := list(islice(left, FEW_ROWS)):
        rows: Any = dict(few) if is_map else few
        if _are_short(rows.values() if is_map else rows):
            portion += memoryview(encode(rows))[1 if len(few) < 16 else 3 :]  # without its head
            if len(portion) >= PORTION_BYTES:
                yield
            continue
        for key, row in few if is_map else enumerate(few):
            yield from _write_one(encode(key) if is_map else b"", row, portion)


def _write_one(before: bytes, value: Any, portion: bytearray) -> Steps[None]:
    portion += before
    if is_short(value):
        portion += encode(value)
    else:
        yield from _write(value, portion)
    if len(portion) >= PORTION_BYTES:
        yield


@cache
def _nested_fields(type_: type) -> tuple[str, ...]:
    """Returns the fields of a struct that may have many rows."""
    if type_ in _ROWS or not issubclass(type_, msgspec.Struct):
        return ()
    return tuple(field.name for field in msgspec.structs.fields(type_) if _nests(field.type))


def _nests(type_: Any) -> bool:
    type_ = non_optional(type_)
    if get_origin(type_) in _CONTAINERS or type_ in _WEIGHTS:
        return True
    return isinstance(type_, type) and bool(_nested_fields(type_))


@cache
def _encoded_names(type_: type[msgspec.Struct]) -> tuple[tuple[str, bytes], ...]:
    """Returns (attribute, encoded name) in the order of Go's codec."""
    fields = sorted(msgspec.structs.fields(type_), key=lambda field: field.encode_name)
    return tuple((field.name, encode(field.encode_name)) for field in fields)


def _head(size: int, *, is_map: bool) -> bytes:
    if size < 16:
        return bytes(((0x80 if is_map else 0x90) | size,))
    if size < 1 << 16:
        return (b"\xde" if is_map else b"\xdc") + size.to_bytes(2, "big")
    return (b"\xdf" if is_map else b"\xdd") + size.to_bytes(4, "big")
