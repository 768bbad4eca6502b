"""Decodes Serf's gossip messages (`wire.serf`).

As in Go, trailing bytes and unknown keys are ignored, and missing keys have zero values. Different versions
can therefore work together. For all other errors, the decoders raise `WireError`. `data` always includes the
type byte. `wire.serf_state` decodes the state in a push/pull.
"""

from ipaddress import IPv6Address, ip_address
from typing import Any

from proconsul.util.address import Address
from proconsul.util.errors import WireError
from proconsul.wire.msgpack import as_bytes, as_text, as_uint, size_of_first, unpack_small
from proconsul.wire.serf import (
    FILTERS_MAX,
    MESSAGE_BYTES_MAX,
    PING_VERSION,
    TAG_MAGIC_BYTE,
    Join,
    KeyResponse,
    Leave,
    NodeFilter,
    Query,
    QueryResponse,
    Relay,
    SerfMessageType,
    TagFilter,
    UserEventMessage,
)

_ITEMS_MAX = 256
"""The limit for a list in a message. The longest are the names in a filter, which must fit a datagram."""


def _unpack(data: bytes, limit: int) -> Any:
    if len(data) > limit:
        raise WireError(f"serf message of {len(data)} bytes exceeds {limit}")
    return unpack_small(data[: size_of_first(data)], _ITEMS_MAX)


def _map(data: bytes, limit: int = MESSAGE_BYTES_MAX) -> dict[Any, Any]:
    return _as_map(_unpack(data, limit))


def _as_map(value: Any) -> dict[Any, Any]:
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise WireError(f"serf: a map was expected, not {type(value).__name__}")
    return value


def _as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    if not isinstance(value, list):
        raise WireError(f"serf: a list was expected, not {type(value).__name__}")
    return value


def _flag(value: Any) -> bool:
    if value is None:
        return False
    if not isinstance(value, bool):
        raise WireError("serf: a boolean was expected")
    return value


def _address(ip: Any, port: Any) -> Address:
    raw = as_bytes(ip)
    try:
        parsed = ip_address(raw)
    except ValueError as error:
        raise WireError(f"serf: {len(raw)} bytes are not an IP address") from error
    # Go also stores IPv4 addresses in 16 bytes. Their usual text is the short one.
    if isinstance(parsed, IPv6Address) and parsed.ipv4_mapped is not None:
        parsed = parsed.ipv4_mapped
    return str(parsed), as_uint(port, 16)


def _float(value: Any) -> float:
    if value is None:
        return 0.0
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise WireError("serf: a number was expected")
    return float(value)


def message_type(data: bytes) -> SerfMessageType:
    """Returns the type of a message. Raises `WireError` if it is empty or unknown."""
    if not data:
        raise WireError("empty serf message")
    try:
        return SerfMessageType(data[0])
    except ValueError:
        raise WireError(f"serf message of unknown type {data[0]}") from None


def decode_join(data: bytes) -> Join:
    """Decodes the message. Raises `WireError`."""
    fields = _map(data[1:])
    return Join(as_uint(fields.get(b"LTime")), as_text(fields.get(b"Node")))


def decode_leave(data: bytes) -> Leave:
    """Decodes the message. Raises `WireError`."""
    fields = _map(data[1:])
    return Leave(
        as_uint(fields.get(b"LTime")), as_text(fields.get(b"Node")), _flag(fields.get(b"Prune"))
    )


def decode_user_event(data: bytes) -> UserEventMessage:
    """Decodes the message. Raises `WireError`."""
    fields = _map(data[1:])
    return UserEventMessage(
        as_uint(fields.get(b"LTime")),
        as_text(fields.get(b"Name")),
        as_bytes(fields.get(b"Payload")),
        _flag(fields.get(b"CC")),
    )


def decode_query(data: bytes) -> Query:
    """Decodes the message, which may have at most `FILTERS_MAX` filters. Raises `WireError`."""
    fields = _map(data[1:])
    filters = _as_list(fields.get(b"Filters"))
    if len(filters) > FILTERS_MAX:
        raise WireError(f"serf query with {len(filters)} filters")
    return Query(
        ltime=as_uint(fields.get(b"LTime")),
        id=as_uint(fields.get(b"ID"), 32),
        address=_address(fields.get(b"Addr"), fields.get(b"Port")),
        source=as_text(fields.get(b"SourceNode")),
        filters=tuple(as_bytes(entry) for entry in filters),
        flags=as_uint(fields.get(b"Flags"), 32),
        relay_factor=as_uint(fields.get(b"RelayFactor"), 8),
        timeout_ns=as_uint(fields.get(b"Timeout"), 63),
        name=as_text(fields.get(b"Name")),
        payload=as_bytes(fields.get(b"Payload")),
    )


def decode_query_response(data: bytes) -> QueryResponse:
    """Decodes the message. Raises `WireError`."""
    fields = _map(data[1:])
    return QueryResponse(
        ltime=as_uint(fields.get(b"LTime")),
        id=as_uint(fields.get(b"ID"), 32),
        sender=as_text(fields.get(b"From")),
        flags=as_uint(fields.get(b"Flags"), 32),
        payload=as_bytes(fields.get(b"Payload")),
    )


def decode_relay(data: bytes) -> Relay:
    """Decodes the header. The rest is the message to pass on. Raises `WireError`."""
    if len(data) > MESSAGE_BYTES_MAX:
        raise WireError(f"serf relay of {len(data)} bytes")
    size = size_of_first(data[1:])
    fields = _map(data[1:])
    to = _as_map(fields.get(b"DestAddr"))
    return Relay(
        _address(to.get(b"IP"), to.get(b"Port")),
        as_text(fields.get(b"DestName")),
        data[1 + size :],
    )


def decode_filter(data: bytes) -> NodeFilter | TagFilter:
    """Decodes one entry of `Query.filters`. Raises `WireError` for an unknown type."""
    if not data:
        raise WireError("empty serf query filter")
    if data[0] == 0:
        names = _as_list(_unpack(data[1:], MESSAGE_BYTES_MAX))
        return NodeFilter(tuple(as_text(name) for name in names))
    if data[0] == 1:
        fields = _map(data[1:])
        return TagFilter(as_text(fields.get(b"Tag")), as_text(fields.get(b"Expr")))
    raise WireError(f"serf query has an unrecognized filter type: {data[0]}")


def _string_map(value: Any) -> dict[str, str]:
    return {as_text(name): as_text(entry) for name, entry in _as_map(value).items()}


def decode_key_request(data: bytes) -> bytes:
    """Returns the key in the payload of a key query. Raises `WireError`."""
    if message_type(data) is not SerfMessageType.KEY_REQUEST:
        raise WireError(f"invalid key query type {data[0]}")
    return as_bytes(_map(data[1:]).get(b"Key"))


def decode_key_response(data: bytes) -> KeyResponse:
    """Decodes one node's response to a key query. Raises `WireError`."""
    if message_type(data) is not SerfMessageType.KEY_RESPONSE:
        raise WireError(f"invalid key query response type {data[0]}")
    fields = _map(data[1:])
    return KeyResponse(
        _flag(fields.get(b"Result")),
        as_text(fields.get(b"Message")),
        tuple(as_text(key) for key in _as_list(fields.get(b"Keys"))),
        as_text(fields.get(b"PrimaryKey")),
    )


def decode_tags(meta: bytes) -> dict[str, str]:
    """Decodes a node's tags from its meta data. Without the magic byte, these are the role of an old node."""
    if not meta or meta[0] != TAG_MAGIC_BYTE:
        return {"role": meta.decode(errors="replace")}
    return _string_map(_unpack(meta[1:], MESSAGE_BYTES_MAX))


def decode_coordinate(payload: bytes) -> tuple[list[float], float, float, float]:
    """Returns (vec, error, adjustment, height). All are in seconds, except the error, which has no unit."""
    if not payload or payload[0] != PING_VERSION:
        raise WireError("unsupported ping version")
    fields = _map(payload[1:], 4096)
    return (
        [_float(part) for part in _as_list(fields.get(b"Vec"))],
        _float(fields.get(b"Error")),
        _float(fields.get(b"Adjustment")),
        _float(fields.get(b"Height")),
    )
