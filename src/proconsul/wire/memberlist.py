"""The messages of hashicorp/memberlist 0.2 (protocol versions 1 to 5).

A message is one type byte and a msgpack map in Go's form. `wire.memberlist_packet` has the packets around
messages, `wire.memberlist_stream` the streams, and `wire.memberlist_crypto` the encryption.
"""

from enum import Enum, IntEnum
from functools import lru_cache
from typing import Any

import msgspec

from proconsul.util.errors import WireError
from proconsul.wire.msgpack import as_bytes, as_text, as_uint, pack, unpack_small

META_BYTES_MAX = 512
NAME_BYTES_MAX = 1024
VERSION_MIN = 1
VERSION_MAX = 5
MAP_ITEMS_MAX = 64


class MessageKind(IntEnum):
    """The first byte of every message."""

    PING = 0
    INDIRECT_PING = 1
    ACK = 2
    SUSPECT = 3
    ALIVE = 4
    DEAD = 5
    PUSH_PULL = 6
    COMPOUND = 7
    USER = 8
    COMPRESS = 9
    ENCRYPT = 10
    NACK = 11
    HAS_CRC = 12
    ERR = 13


class MessageCost(Enum):
    """The cost class of a message. Its value is the size in bytes above which decoding is refused.

    Every holder of the gossip key may send every message. Without encryption, anybody may.
    """

    POINT = 4 * NAME_BYTES_MAX
    """It concerns one member and is handled in one step."""
    SERF = 64 << 10
    """It holds one message of Serf, such as an event or a query, and is handled in one step."""
    TABLE = 32 << 20
    """It lists all members. Only streams carry it, and it is read and merged in steps."""


COSTS: dict[int, MessageCost] = {
    MessageKind.PING: MessageCost.POINT,
    MessageKind.INDIRECT_PING: MessageCost.POINT,
    MessageKind.ACK: MessageCost.POINT,
    MessageKind.NACK: MessageCost.POINT,
    MessageKind.SUSPECT: MessageCost.POINT,
    MessageKind.ALIVE: MessageCost.POINT,
    MessageKind.DEAD: MessageCost.POINT,
    MessageKind.ERR: MessageCost.POINT,
    MessageKind.USER: MessageCost.SERF,
    MessageKind.PUSH_PULL: MessageCost.TABLE,
}
"""The other kinds only wrap messages. Packets and streams limit what they may expand to."""


def check_cost(kind: int, size_bytes: int) -> None:
    """Raises `WireError` if a message is too large for its cost class. Unknown kinds count as points."""
    limit = COSTS.get(kind, MessageCost.POINT).value
    if size_bytes > limit:
        raise WireError(
            f"message of type {kind} is too large: {size_bytes} bytes, more than {limit}"
        )


class NodeState(IntEnum):
    """The state of a node in the cluster's opinion."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class Ping(msgspec.Struct, frozen=True, gc=False):
    """Asks whether `node` is alive. The response goes to the source, if one is given."""

    seq_no: int
    node: str
    source_addr: bytes = b""
    source_port: int = 0
    source_node: str = ""


class IndirectPing(msgspec.Struct, frozen=True, gc=False):
    """Asks a peer to ping `node` at `target`. With `nack`, the peer also reports a missing response."""

    seq_no: int
    target: bytes
    port: int
    node: str
    nack: bool
    source_addr: bytes = b""
    source_port: int = 0
    source_node: str = ""


class Ack(msgspec.Struct, frozen=True, gc=False):
    """The response to a ping. The delegate provides `payload`; Serf sends a coordinate."""

    seq_no: int
    payload: bytes = b""


class Nack(msgspec.Struct, frozen=True, gc=False):
    """The target of an indirect ping did not answer."""

    seq_no: int


class Suspect(msgspec.Struct, frozen=True, gc=False):
    """`source` suspects `node` with this `incarnation`."""

    incarnation: int
    node: str
    source: str


class Dead(msgspec.Struct, frozen=True, gc=False):
    """`source` declares `node` dead. A node that declares itself dead has left."""

    incarnation: int
    node: str
    source: str


class Alive(msgspec.Struct, frozen=True, gc=False):
    """`node` is alive with this `incarnation`.

    `addr` is a packed IPv4 or IPv6 address. `versions` is (pmin, pmax, pcur, dmin, dmax, dcur), or empty.
    """

    incarnation: int
    node: str
    addr: bytes
    port: int
    meta: bytes
    versions: bytes


class NodeRow(msgspec.Struct, frozen=True, gc=False):
    """One node in a push/pull."""

    name: str
    addr: bytes
    port: int
    meta: bytes
    incarnation: int
    state: NodeState
    versions: bytes


# --- encoding. As in Go's codec, the fields are in the order of their names, and empty bytes are nil.


def _message(kind: MessageKind, **fields: object) -> bytes:
    return bytes((kind,)) + pack(fields)


def _source(m: Ping | IndirectPing) -> dict[str, object]:
    """Returns the optional source fields that are set."""
    fields = {"SourceAddr": m.source_addr, "SourceNode": m.source_node, "SourcePort": m.source_port}
    return {name: value for name, value in fields.items() if value}


def encode_ping(m: Ping) -> bytes:
    """Returns the message with its type byte."""
    return _message(MessageKind.PING, Node=m.node, SeqNo=m.seq_no, **_source(m))


def encode_indirect_ping(m: IndirectPing) -> bytes:
    """Returns the message with its type byte."""
    fields = {"Nack": m.nack, "Node": m.node, "Port": m.port, "SeqNo": m.seq_no, **_source(m)}
    return _message(MessageKind.INDIRECT_PING, **fields, Target=m.target or None)


def encode_ack(m: Ack) -> bytes:
    """Returns the message with its type byte."""
    return _message(MessageKind.ACK, Payload=m.payload or None, SeqNo=m.seq_no)


def encode_nack(m: Nack) -> bytes:
    """Returns the message with its type byte."""
    return _message(MessageKind.NACK, SeqNo=m.seq_no)


def encode_suspect(m: Suspect) -> bytes:
    """Returns the message with its type byte."""
    return _message(MessageKind.SUSPECT, From=m.source, Incarnation=m.incarnation, Node=m.node)


def encode_dead(m: Dead) -> bytes:
    """Returns the message with its type byte."""
    return _message(MessageKind.DEAD, From=m.source, Incarnation=m.incarnation, Node=m.node)


def encode_alive(m: Alive) -> bytes:
    """Returns the message with its type byte."""
    return _message(
        MessageKind.ALIVE,
        Addr=m.addr or None,
        Incarnation=m.incarnation,
        Meta=m.meta or None,
        Node=m.node,
        Port=m.port,
        Vsn=m.versions or None,
    )


def encode_row(m: NodeRow) -> bytes:
    """Returns one node of a push/pull, without a type byte."""
    fields = {
        "Addr": m.addr or None,
        "Incarnation": m.incarnation,
        "Meta": m.meta or None,
        "Name": m.name,
        "Port": m.port,
        "State": m.state,
        "Vsn": m.versions or None,
    }
    return pack(fields)


# --- decoding


def fields_of(body: bytes) -> dict[bytes, Any]:
    """Decodes the map that follows the type byte of a message. Raises `WireError`."""
    value = unpack_small(body, MAP_ITEMS_MAX)
    if type(value) is not dict:
        raise WireError("memberlist message is not a map")
    return value


def _name(value: object) -> str:
    name = as_text(value)
    if len(name if name.isascii() else as_bytes(value)) > NAME_BYTES_MAX:
        raise WireError(f"node name longer than {NAME_BYTES_MAX} bytes")
    return name


def _addr(value: object) -> bytes:
    addr = as_bytes(value)
    if len(addr) not in {0, 4, 16}:
        raise WireError(f"address of {len(addr)} bytes")
    return addr


def _meta(value: object) -> bytes:
    meta = as_bytes(value)
    if len(meta) > META_BYTES_MAX:
        raise WireError(f"node meta longer than {META_BYTES_MAX} bytes")
    return meta


def _versions(value: object) -> bytes:
    versions = as_bytes(value)
    if len(versions) not in {0, 6}:
        raise WireError(f"version vector of {len(versions)} entries, not 6")
    return versions


def ping_of(fields: dict[bytes, Any]) -> Ping:
    """Converts a decoded map. Raises `WireError`."""
    get = fields.get
    return Ping(
        as_uint(get(b"SeqNo"), 32),
        _name(get(b"Node")),
        _addr(get(b"SourceAddr")),
        as_uint(get(b"SourcePort"), 16),
        _name(get(b"SourceNode")),
    )


def decode_indirect_ping(body: bytes) -> IndirectPing:
    """Decodes the message after its type byte. Raises `WireError`."""
    get = fields_of(body).get
    return IndirectPing(
        as_uint(get(b"SeqNo"), 32),
        _addr(get(b"Target")),
        as_uint(get(b"Port"), 16),
        _name(get(b"Node")),
        get(b"Nack") is True,
        _addr(get(b"SourceAddr")),
        as_uint(get(b"SourcePort"), 16),
        _name(get(b"SourceNode")),
    )


def decode_ping(body: bytes) -> Ping:
    """Decodes the message after its type byte. Raises `WireError`."""
    return ping_of(fields_of(body))


def ack_of(fields: dict[bytes, Any]) -> Ack:
    """Converts a decoded map. Raises `WireError`."""
    return Ack(as_uint(fields.get(b"SeqNo"), 32), as_bytes(fields.get(b"Payload")))


def decode_ack(body: bytes) -> Ack:
    """Decodes the message after its type byte. Raises `WireError`."""
    return ack_of(fields_of(body))


def decode_nack(body: bytes) -> Nack:
    """Decodes the message after its type byte. Raises `WireError`."""
    return Nack(as_uint(fields_of(body).get(b"SeqNo"), 32))


# While a rumour spreads, the same bytes arrive about a dozen times. The results of the three decoders
# below are therefore cached. `_bounded` limits their size.


@lru_cache(maxsize=1024)
def decode_suspect(body: bytes) -> Suspect:
    """Decodes the message after its type byte. Raises `WireError`."""
    get = fields_of(_bounded(body)).get
    return Suspect(as_uint(get(b"Incarnation"), 32), _name(get(b"Node")), _name(get(b"From")))


@lru_cache(maxsize=1024)
def decode_dead(body: bytes) -> Dead:
    """Decodes the message after its type byte. Raises `WireError`."""
    get = fields_of(_bounded(body)).get
    return Dead(as_uint(get(b"Incarnation"), 32), _name(get(b"Node")), _name(get(b"From")))


@lru_cache(maxsize=1024)
def decode_alive(body: bytes) -> Alive:
    """Decodes the message after its type byte. Raises `WireError`."""
    get = fields_of(_bounded(body)).get
    return Alive(
        as_uint(get(b"Incarnation"), 32),
        _name(get(b"Node")),
        _addr(get(b"Addr")),
        as_uint(get(b"Port"), 16),
        _meta(get(b"Meta")),
        _versions(get(b"Vsn")),
    )


def _bounded(body: bytes) -> bytes:
    if len(body) > MessageCost.POINT.value:
        raise WireError("memberlist message too large")
    return body


def row_of(value: object) -> NodeRow:
    """Converts one decoded map in a push/pull. Raises `WireError`."""
    if type(value) is not dict:
        raise WireError("push/pull: a node is not a map")
    get = value.get
    state = as_uint(get(b"State"), 8)
    if state > NodeState.LEFT:
        raise WireError(f"push/pull: unknown node state {state}")
    return NodeRow(
        _name(get(b"Name")),
        _addr(get(b"Addr")),
        as_uint(get(b"Port"), 16),
        _meta(get(b"Meta")),
        as_uint(get(b"Incarnation"), 32),
        NodeState(state),
        _versions(get(b"Vsn")),
    )
