"""Serf's gossip messages and their encoders, as in Serf 0.9.4 `messages.go` (versions 2 to 5).

A message is one type byte and one msgpack map with Go's field names. `wire.serf_decode` decodes it. Like Go's
codec, the encoders write strings and byte slices as the old raw type, a nil slice as nil, and the fields in
alphabetical order. Their output can therefore be compared with recorded bytes.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from ipaddress import ip_address
from typing import Final

import msgspec

from proconsul.util.address import Address
from proconsul.wire.msgpack import pack

MESSAGE_BYTES_MAX: Final = 64 * 1024
"""The limit for all messages except a push/pull's state, since they must fit into one datagram."""
STATE_BYTES_MAX: Final = 20 * 1024 * 1024
"""memberlist's own limit for the user state in a push/pull."""
FILTERS_MAX: Final = 64

TAG_MAGIC_BYTE: Final = 255
PING_VERSION: Final = 1

FLAG_ACK: Final = 1
FLAG_NO_BROADCAST: Final = 2


class SerfMessageType(IntEnum):
    """The first byte of every Serf message."""

    LEAVE = 0
    JOIN = 1
    PUSH_PULL = 2
    USER_EVENT = 3
    QUERY = 4
    QUERY_RESPONSE = 5
    CONFLICT_RESPONSE = 6
    KEY_REQUEST = 7
    KEY_RESPONSE = 8
    RELAY = 9


class Join(msgspec.Struct, frozen=True):
    """A node has joined at Lamport time `ltime`."""

    ltime: int
    node: str


class Leave(msgspec.Struct, frozen=True):
    """A node leaves, or is forced to leave. `prune` also removes it from the members."""

    ltime: int
    node: str
    prune: bool = False


class UserEventMessage(msgspec.Struct, frozen=True):
    """A user event. With `coalesce`, receivers may deliver only the last of several."""

    ltime: int
    name: str
    payload: bytes = b""
    coalesce: bool = False


class RecentEvents(msgspec.Struct, frozen=True):
    """All user events (name, payload) with the same Lamport time."""

    ltime: int
    events: tuple[tuple[str, bytes], ...]


class SerfPushPull(msgspec.Struct, frozen=True):
    """Serf's part of memberlist's push/pull."""

    ltime: int
    status_ltimes: dict[str, int]
    left_members: list[str]
    event_ltime: int
    events: list[RecentEvents]
    query_ltime: int


class Query(msgspec.Struct, frozen=True):
    """A query to all nodes that match `filters`. They answer directly to `source` at `address`."""

    ltime: int
    id: int
    address: Address
    source: str
    filters: tuple[bytes, ...]
    flags: int
    relay_factor: int
    timeout_ns: int
    name: str
    payload: bytes

    @property
    def ack(self) -> bool:
        return bool(self.flags & FLAG_ACK)

    @property
    def no_broadcast(self) -> bool:
        return bool(self.flags & FLAG_NO_BROADCAST)


class QueryResponse(msgspec.Struct, frozen=True):
    """A response to the query (`ltime`, `id`). With the ack flag, it only confirms that the query arrived."""

    ltime: int
    id: int
    sender: str
    flags: int = 0
    payload: bytes = b""

    @property
    def ack(self) -> bool:
        return bool(self.flags & FLAG_ACK)


class Relay(msgspec.Struct, frozen=True):
    """Asks a node to pass `message` on, unchanged, to `node` at `address`."""

    address: Address
    node: str
    message: bytes


class NodeFilter(msgspec.Struct, frozen=True):
    """Only these nodes answer."""

    names: tuple[str, ...]


class TagFilter(msgspec.Struct, frozen=True):
    """Only nodes whose tag matches the regular expression answer. It may match anywhere in the value."""

    tag: str
    expression: str


class WireMember(msgspec.Struct, frozen=True):
    """A member in a conflict response. Versions are (minimum, maximum, current)."""

    name: str
    address: Address
    tags: dict[str, str]
    status: int
    protocol: tuple[int, int, int]
    delegate: tuple[int, int, int]


class KeyResponse(msgspec.Struct, frozen=True):
    """One node's response to a key query. Keys are base64."""

    result: bool
    message: str = ""
    keys: tuple[str, ...] = ()
    primary_key: str = ""


def _message(kind: SerfMessageType, fields: Mapping[str, object]) -> bytes:
    return bytes((kind,)) + pack(fields)


def _ip_bytes(host: str) -> bytes:
    return ip_address(host).packed


def encode_join(message: Join) -> bytes:
    """Returns the type byte and the message."""
    return _message(SerfMessageType.JOIN, {"LTime": message.ltime, "Node": message.node})


def encode_leave(message: Leave) -> bytes:
    """Returns the type byte and the message."""
    return _message(
        SerfMessageType.LEAVE,
        {"LTime": message.ltime, "Node": message.node, "Prune": message.prune},
    )


def encode_user_event(message: UserEventMessage) -> bytes:
    """Returns the type byte and the message."""
    return _message(
        SerfMessageType.USER_EVENT,
        {
            "CC": message.coalesce,
            "LTime": message.ltime,
            "Name": message.name,
            "Payload": message.payload,
        },
    )


def encode_query(message: Query) -> bytes:
    """Returns the type byte and the message."""
    return _message(
        SerfMessageType.QUERY,
        {
            "Addr": _ip_bytes(message.address[0]),
            "Filters": list(message.filters) or None,
            "Flags": message.flags,
            "ID": message.id,
            "LTime": message.ltime,
            "Name": message.name,
            "Payload": message.payload or None,
            "Port": message.address[1],
            "RelayFactor": message.relay_factor,
            "SourceNode": message.source,
            "Timeout": message.timeout_ns,
        },
    )


def encode_query_response(message: QueryResponse) -> bytes:
    """Returns the type byte and the message."""
    return _message(
        SerfMessageType.QUERY_RESPONSE,
        {
            "Flags": message.flags,
            "From": message.sender,
            "ID": message.id,
            "LTime": message.ltime,
            "Payload": message.payload or None,
        },
    )


def encode_relay(message: Relay) -> bytes:
    """Returns the type byte, the header and the message to pass on."""
    host, port = message.address
    header = {
        "DestAddr": {"IP": _ip_bytes(host), "Port": port, "Zone": ""},
        "DestName": message.node,
    }
    return _message(SerfMessageType.RELAY, header) + message.message


def encode_filter(condition: NodeFilter | TagFilter) -> bytes:
    """Returns one entry of `Query.filters`: a filter type byte and its msgpack."""
    match condition:
        case NodeFilter(names):
            return b"\x00" + pack(list(names))
        case TagFilter(tag, expression):
            return b"\x01" + pack({"Expr": expression, "Tag": tag})


def encode_conflict_response(member: WireMember | None) -> bytes:
    """Returns the type byte and the member, or nil if the node is unknown."""
    kind = bytes((SerfMessageType.CONFLICT_RESPONSE,))
    if member is None:
        return kind + pack(None)
    host, port = member.address
    fields: dict[str, object] = {
        "Addr": _ip_bytes(host),
        "Name": member.name,
        "Port": port,
        "Tags": member.tags,
        "Status": member.status,
    }
    for name, versions in (("Protocol", member.protocol), ("Delegate", member.delegate)):
        fields |= {
            f"{name}{part}": v for part, v in zip(("Min", "Max", "Cur"), versions, strict=True)
        }
    return kind + pack(dict(sorted(fields.items())))


def encode_key_request(key: bytes) -> bytes:
    """Returns the payload of a key query. `key` is empty for list-keys."""
    return _message(SerfMessageType.KEY_REQUEST, {"Key": key})


def encode_key_response(response: KeyResponse) -> bytes:
    """Returns the type byte and the message."""
    return _message(
        SerfMessageType.KEY_RESPONSE,
        {
            "Keys": list(response.keys) or None,
            "Message": response.message,
            "PrimaryKey": response.primary_key,
            "Result": response.result,
        },
    )


def encode_tags(tags: Mapping[str, str], protocol_version: int) -> bytes:
    """Returns a node's meta data. Before protocol version 3, they are only the role."""
    if protocol_version < 3:
        return tags.get("role", "").encode()
    return bytes((TAG_MAGIC_BYTE,)) + pack(dict(tags))


def encode_coordinate(
    vec: Sequence[float], error: float, adjustment: float, height: float
) -> bytes:
    """Returns the payload of an ack: the ping version and Serf's `Coordinate`."""
    return bytes((PING_VERSION,)) + pack(
        {
            "Adjustment": float(adjustment),
            "Error": float(error),
            "Height": float(height),
            "Vec": [float(part) for part in vec],
        }
    )
