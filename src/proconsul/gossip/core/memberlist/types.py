"""Inputs and outputs of the machine: nodes, outputs and the delegate."""

from collections.abc import Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Protocol, override

import msgspec

from proconsul.util.address import Address, host_port
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps
from proconsul.wire.memberlist import NodeRow, NodeState


@lru_cache(maxsize=4096)
def host_of(addr: bytes) -> str:
    """Returns the IP address for packed bytes; "" for others. IPv4 mapped to IPv6 becomes IPv4."""
    if len(addr) == 4:
        return str(IPv4Address(addr))
    if len(addr) == 16:
        address = IPv6Address(addr)
        return str(address.ipv4_mapped or address)
    return ""


@lru_cache(maxsize=4096)
def packed(host: str) -> bytes:
    """Returns the 4 or 16 bytes of an IP address. Raises `ValueError`."""
    return ip_address(host).packed


class GossipNode:
    """A node as this memberlist sees it. Delegates must not change it."""

    __slots__ = (
        "addr",
        "address",
        "incarnation",
        "meta",
        "name",
        "port",
        "state",
        "state_change",
        "versions",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        addr: bytes,
        port: int,
        meta: bytes,
        versions: bytes,
        state: NodeState = NodeState.DEAD,
        incarnation: int = 0,
        state_change: float = 0.0,
    ) -> None:
        self.name = name
        self.meta = meta
        self.versions = versions or bytes(6)
        """(pmin, pmax, pcur, dmin, dmax, dcur)"""
        self.state = state
        self.incarnation = incarnation
        self.state_change = state_change
        """The time of the last change of `state`, on the machine's clock."""
        self.set_address(addr, port)

    @classmethod
    def of(cls, row: NodeRow) -> GossipNode:
        """Returns the node in a row of a peer's table."""
        return cls(row.name, row.addr, row.port, row.meta, row.versions, row.state, row.incarnation)

    def set_address(self, addr: bytes, port: int) -> None:
        """Sets the address. `addr` keeps its packed form, because peers compare the bytes."""
        self.addr = addr
        self.port = port
        self.address: Address = (host_of(addr), port)

    @property
    def gone(self) -> bool:
        """True if the node is dead or left."""
        return self.state >= NodeState.DEAD

    @property
    def protocol_max(self) -> int:
        """The highest protocol version that the node supports."""
        return self.versions[1]

    @override
    def __repr__(self) -> str:
        return (
            f"<Node {self.name} {host_port(self.address)} {self.state.name} inc={self.incarnation}>"
        )


class SendPacket(msgspec.Struct, frozen=True, gc=False):
    """Send a datagram. `node` is the destination's name, or "" if it is not known."""

    node: str
    address: Address
    data: bytes


class OpenStream(msgspec.Struct, frozen=True, gc=False):
    """Open a stream, then call `stream_connected` or `stream_failed`."""

    sid: int
    node: str
    address: Address
    deadline: float


class WriteStream(msgspec.Struct, frozen=True, gc=False):
    """Write to a connected stream."""

    sid: int
    data: bytes


class CloseStream(msgspec.Struct, frozen=True, gc=False):
    """Flush and close the stream. The machine ignores further events of it."""

    sid: int


class JoinDone(msgspec.Struct, frozen=True, gc=False):
    """A `join` has finished. `error` is None if the states were exchanged and merged."""

    sid: int
    error: str | None


class LeaveDone(msgspec.Struct, frozen=True, gc=False):
    """The rumour that this node leaves has spread, or has no other listener, or has timed out."""


type MemberlistOutput = SendPacket | OpenStream | WriteStream | CloseStream | JoinDone | LeaveDone


class Delegate(Protocol):
    """The callbacks to the owner (Serf). The machine calls them while it handles an input.

    They may queue broadcasts and send user messages. They must not call inputs of the machine.
    """

    def node_meta(self, limit: int) -> bytes:
        """Returns the meta data of the local node, at most `limit` bytes."""
        ...

    def notify_message(self, data: bytes) -> None:
        """Handles a user message."""
        ...

    def has_broadcasts(self) -> bool:
        """Returns True if `get_broadcasts` may return anything."""
        ...

    def get_broadcasts(self, overhead: int, limit: int) -> list[bytes]:
        """Returns user messages to add to a packet. Each costs its length and `overhead`, at most `limit`."""
        ...

    def local_state(self, join: bool) -> bytes:
        """Returns the owner's state for a push/pull."""
        ...

    def merge_remote_state(self, data: bytes, join: bool) -> Steps[None]:
        """Merges the owner's state of the peer from a push/pull, in steps."""
        ...

    def notify_join(self, node: GossipNode) -> None:
        """`node` became a member, or is a member again."""
        ...

    def notify_leave(self, node: GossipNode) -> None:
        """`node` died or left. Its `state` says which."""
        ...

    def notify_update(self, node: GossipNode) -> None:
        """The meta data or the address of `node` changed."""
        ...

    def notify_conflict(self, existing: GossipNode, other: GossipNode) -> None:
        """Two nodes use the same name."""
        ...

    def notify_merge(self, peers: Sequence[GossipNode]) -> Refusal | None:
        """Checks nodes before a join merges them. Returns a reason to refuse, or None."""
        ...

    def notify_table(self, rows: Sequence[NodeRow]) -> Refusal | None:
        """Checks a peer's whole table at every push/pull. Returns a reason to refuse, or None."""
        ...

    def notify_alive(self, peer: GossipNode) -> Refusal | None:
        """Checks a node that is said to be alive. Returns a reason to ignore the message, or None."""
        ...

    def ack_payload(self) -> bytes:
        """Returns the payload for an ack."""
        ...

    def notify_ping_complete(self, node: GossipNode, rtt_s: float, payload: bytes) -> None:
        """A direct probe of `node` was answered after `rtt_s`."""
        ...
