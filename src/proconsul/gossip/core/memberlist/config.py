"""Settings of a memberlist, and its presets.

The presets are those of hashicorp/memberlist 0.2.2 (`config.go`). Consul changes only
`dead_node_reclaim_s` (30 s), and the fields in its configuration blocks `gossip_lan` and
`gossip_wan`. The values of dev mode are in the agent's configuration.
"""

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from proconsul.util.errors import ConfigError
from proconsul.wire.memberlist import VERSION_MAX, VERSION_MIN
from proconsul.wire.memberlist_crypto import Keyring

_PACKET_OVERHEAD_BYTES = 50
"""Encryption adds up to 45 bytes, a compound with one message 4, and the type of a user message 1."""


class MemberlistConfig(Struct, frozen=True, kw_only=True):
    """The defaults are memberlist's for a LAN."""

    name: str
    """The node's name, which must be unique in the cluster."""
    advertise: tuple[str, int]
    """The address that others use to reach this node: an IP address and a port."""

    protocol_version: int = 2
    delegate_version_min: int = 2
    delegate_version_max: int = 5
    delegate_version: int = 4

    tcp_timeout_s: float = 10.0
    """The timeout for a push/pull or a user message over a stream, including the dial."""
    indirect_checks: int = 3
    retransmit_mult: int = 4
    """A rumour is sent `retransmit_mult * ceil(log10(n + 1))` times."""
    suspicion_mult: int = 4
    """The shortest suspicion lasts `suspicion_mult * max(1, log10(n)) * probe_interval_s`."""
    suspicion_max_timeout_mult: int = 6
    """The longest, without any confirmation, lasts this many times the shortest."""
    push_pull_interval_s: float = 30.0
    """The interval up to 32 nodes. It grows with each doubling beyond. 0 turns push/pull off."""
    probe_interval_s: float = 1.0
    slows_when_calm: bool = False
    """True makes probes and push/pull rarer while there are no rumours. Timeouts stay the same."""
    probe_timeout_s: float = 0.5
    disable_tcp_pings: Callable[[str], bool] | None = None
    """(node name) -> True if the node must not be pinged over a stream when datagrams fail."""
    awareness_max_multiplier: int = 8

    gossip_nodes: int = 3
    gossip_interval_s: float = 0.2
    gossip_to_the_dead_s: float = 30.0
    dead_node_reclaim_s: float = 0.0
    """After this time, a dead node's name may be used at another address. 0 means never. The name of a node
    that left may always be reused."""

    suspects_may_move: bool = False
    """True if a suspected node's name may be used at another address with a higher incarnation. A node that
    restarts elsewhere then need not wait until it is declared dead and `dead_node_reclaim_s` is over."""
    addressed_by_name: Callable[[str], bool] | None = None
    """(node name) -> True if packets find the node by its name alone. Such a node answers our pings at any
    address and is never suspected for moving. Another address with a higher incarnation is an update."""

    keyring: Keyring | None = None
    verify_incoming: bool = True
    verify_outgoing: bool = True
    compress: bool = True
    compress_min_bytes: int = 192
    """Smaller packets, such as acks with a coordinate, are not compressed, because they would grow."""
    compress_max_bytes: int = 128 << 10
    """Larger push/pulls are not compressed: LZW takes about 0.1 microseconds per byte."""
    udp_buffer_bytes: int = 1400
    require_node_names: bool = False
    """Refuses to send to an address whose node name is unknown, as in a WAN through gateways."""
    address_allowed: Callable[[str], bool] | None = None
    """(IP address) -> True if a node with this address may be a member (allowed CIDRs)."""
    respond: Callable[[bytes], bytes | None] | None = None
    """(request in a stream) -> the response, or None to close the stream without one."""
    leave_timeout_s: float = 5.0
    """How long `leave` waits until its rumour has spread."""
    log_name: str = "memberlist"
    """The logger is `proconsul.<log_name>`."""
    random_bytes: Callable[[int], bytes] | None = None
    """The source of nonces (`os.urandom`). By default, the machine's `rng` is used."""

    def __post_init__(self) -> None:
        """Refuses values that the protocol cannot carry. Raises `ConfigError`."""
        if not VERSION_MIN <= self.protocol_version <= VERSION_MAX:
            raise ConfigError(
                f"protocol_version {self.protocol_version} is not in [{VERSION_MIN}, {VERSION_MAX}]"
            )
        if not self.name:
            raise ConfigError("a memberlist needs a node name")

    @property
    def versions(self) -> bytes:
        """The version vector in the alive message."""
        return bytes(
            (
                VERSION_MIN,
                VERSION_MAX,
                self.protocol_version,
                self.delegate_version_min,
                self.delegate_version_max,
                self.delegate_version,
            )
        )

    @property
    def rumour_bytes_max(self) -> int:
        """The size of the largest rumour that fits into a packet, with all headers and any encryption."""
        return self.udp_buffer_bytes - _PACKET_OVERHEAD_BYTES

    @property
    def encryption_version(self) -> int:
        """The version of packet encryption that belongs to the protocol version."""
        return 0 if self.protocol_version == 1 else 1


def lan_config(name: str, advertise: tuple[str, int]) -> MemberlistConfig:
    """Returns memberlist's LAN preset."""
    return MemberlistConfig(name=name, advertise=advertise)


def wan_config(name: str, advertise: tuple[str, int]) -> MemberlistConfig:
    """Returns memberlist's WAN preset, which is slower and gossips to one more node at a time."""
    return MemberlistConfig(
        name=name,
        advertise=advertise,
        tcp_timeout_s=30.0,
        suspicion_mult=6,
        push_pull_interval_s=60.0,
        probe_timeout_s=3.0,
        probe_interval_s=5.0,
        slows_when_calm=True,
        gossip_nodes=4,
        gossip_interval_s=0.5,
        gossip_to_the_dead_s=60.0,
    )


def consul_lan_config(name: str, advertise: tuple[str, int]) -> MemberlistConfig:
    """Returns the LAN preset as in Consul 1.8, before its `gossip_lan` block is applied."""
    return replace(lan_config(name, advertise), dead_node_reclaim_s=30.0)


def consul_wan_config(name: str, advertise: tuple[str, int]) -> MemberlistConfig:
    """Returns the WAN preset as in Consul 1.8.

    Consul takes the default of `gossip_wan.gossip_nodes` from the LAN preset (3), and the default of
    `gossip_wan.retransmit_mult` is the same in both presets.
    """
    return replace(wan_config(name, advertise), dead_node_reclaim_s=30.0, gossip_nodes=3)
