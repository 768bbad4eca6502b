"""The interface between RPC, which needs streams to servers, and `federation`, which finds the route.

`rpc` and the transports of gossip and Raft use a `Dialer`. `rpc.client.direct_dialer` connects directly,
`federation.transport.dialer` goes through mesh gateways to other datacenters. The constants follow Consul's
`agent/pool` (type bytes) and `pool.ALPN_*` (native TLS).
"""

from enum import Enum
from typing import Protocol

from msgspec import Struct

from proconsul.domain.federation.server_names import MEMBERSHIP_PROTOCOL
from proconsul.net.stream import PushStream
from proconsul.util.errors import ProconsulError


class Purpose(Enum):
    """What a stream to port 8300 is for: (type byte in plain/legacy form, ALPN name in native TLS)."""

    RPC_SINGLE = (0, "consul/rpc-single")
    RAFT = (1, "consul/raft")
    RPC_MULTI = (4, "consul/rpc-multi")
    RPC_SNAPSHOT = (5, "consul/rpc-snapshot")
    RPC_GOSSIP = (6, "consul/rpc-gossip")
    RPC_GRPC = (8, "consul/rpc-grpc")
    WAN_GOSSIP_PACKET = (None, "consul/wan-gossip/packet")
    WAN_GOSSIP_STREAM = (None, "consul/wan-gossip/stream")
    MEMBERSHIP = (None, MEMBERSHIP_PROTOCOL)
    ENROLMENT = (None, "proconsul/enrol")

    def __init__(self, type_byte: int | None, alpn: str) -> None:
        self.type_byte = type_byte
        self.alpn = alpn

    @property
    def is_introduction(self) -> bool:
        """True for the protocols by which servers that have lost touch accept each other again."""
        return self in (Purpose.MEMBERSHIP, Purpose.ENROLMENT)


TYPE_BYTE_TLS = 3
"""A TLS handshake follows, and inside it another type byte."""

TYPE_BYTE_TLS_INSECURE = 7
"""Like `TYPE_BYTE_TLS`, but without a client certificate (AutoEncrypt, AutoConfig)."""


class DialStage(Enum):
    """The part of the route to another datacenter at which a call failed."""

    UNKNOWN_DATACENTER = "unknown datacenter"
    NO_GATEWAY = "no gateway known"
    DIAL = "dial"
    SNI = "SNI"
    TLS = "TLS"
    ALPN = "ALPN"
    RPC = "RPC"
    ACL = "ACL"


class HopError(ProconsulError):
    """A call to another server failed. `str()` names the hop, the peer and the reason."""

    def __init__(self, hop: DialStage, datacenter: str, message: str, gateway: str = "") -> None:
        via = f" via gateway {gateway}" if gateway else ""
        has_route = hop not in (DialStage.UNKNOWN_DATACENTER, DialStage.NO_GATEWAY)
        step = hop.value if has_route else "routing"
        super().__init__(f"{step} failed towards datacenter {datacenter!r}{via}: {message}")
        self.hop = hop
        self.datacenter = datacenter
        self.gateway = gateway
        self.reason = message


class Destination(Struct, frozen=True):
    """A server to dial. `node` is its node name without a datacenter, and never empty across datacenters."""

    datacenter: str
    node: str
    address: tuple[str, int]


class Dialer(Protocol):
    """Opens streams to servers' RPC ports."""

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        """Returns a stream that is ready for application bytes.

        The TLS handshake is done, and the type byte is sent or ALPN is agreed. `deadline` is a time on
        the event loop's clock. Raises `HopError`.
        """
        ...
