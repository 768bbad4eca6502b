"""What a world consists of, and the names of its hosts, without I/O.

Names are `<datacenter>-s<n>` for servers, `<datacenter>-g<n>` for gateway hosts and `<datacenter>-c<n>`
for other clients. If a test needs the same node names in every datacenter, they are `s<n>` and so on.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from uuid import uuid4

from proconsul.util.errors import ProconsulError

GATEWAY_PORT = 8443
GATEWAY_SERVICE = "mesh-gateway"
HTTP_PORT = 8500
GRPC_PORT = 8502
RPC_PORT = 8300
WAN_GOSSIP_PORT = 8302
ENVOY_ADMIN_PORT = 19000
DATACENTERS_MAX = 5


class WorldError(ProconsulError):
    """A world cannot be built, or did not do what it should. The text says what is missing."""


class HostRole(Enum):
    SERVER = "server"
    GATEWAY = "gateway"
    CLIENT = "client"
    """A client agent without a gateway."""


class Software(Enum):
    """The program that runs as the agents of a datacenter."""

    PROCONSUL = "proconsul"
    CONSUL = "consul"
    """Consul 1.8.7. Its gateways are Envoys with a static configuration."""
    CURRENT_CONSUL = "current-consul"
    """A Consul of today, such as 1.16.4. It configures its gateways and sidecars by its own xDS."""


class WanAddress(Enum):
    """The address that servers advertise to other datacenters, which cannot reach it."""

    OWN = "own"
    """Each server has its own, so a direct attempt leaves the host and is counted."""
    LAN = "lan"
    """The LAN address, which hosts of several datacenters may have."""


@dataclass(frozen=True, slots=True)
class AclSpec:
    """ACLs that deny by default. `pki.make_tokens` creates the other tokens in the primary."""

    master: str = field(default_factory=lambda: str(uuid4()))
    """The token that may do everything. The world's own requests use it."""
    agent: str = field(default_factory=lambda: str(uuid4()))
    """The token of all agents. It registers nodes and reads services."""
    replication: str = field(default_factory=lambda: str(uuid4()))
    """The token of the servers. It replicates to secondaries and writes federation states."""
    open_reads: bool = False
    """Requests without a token, especially those of DNS, use the agents' token."""
    gateway: str = ""
    """A UUID for the token of mesh gateways, with the least permissions. Without it, they use `master`."""


@dataclass(frozen=True, slots=True)
class WanLink:
    """The quality of the network between any two datacenters."""

    round_trip_s: float = 0.0
    loss: float = 0.0
    """The share of packets that are dropped in each direction, from 0 to 1."""
    bytes_per_s: float = 0.0
    """The bandwidth of each WAN address for sending. 0 means no limit."""
    queue_s_max: float = 0.5
    """A link with limited bandwidth drops packets that would wait longer."""
    packet_bytes_max: float = 1500
    """Larger packets are dropped silently."""

    def __post_init__(self) -> None:
        if not (self.round_trip_s >= 0 and 0 <= self.loss <= 1 and self.bytes_per_s >= 0):
            raise WorldError(f"{self}: no value may be negative, and loss is a share from 0 to 1")


@dataclass(frozen=True, slots=True)
class DatacenterSpec:
    name: str
    servers: int = 1
    gateways: int = 1
    software: Software = Software.PROCONSUL
    clients: int = 0
    routed: bool = False
    """The other datacenters can reach its servers at their WAN addresses.

    Without gateways they federate through these. A datacenter with gateways always federates through them.
    """
    agent_config: Mapping[str, object] = field(default_factory=dict)
    """Settings that are added to the configuration of all its agents. They override the world's.

    None restores the program's default.
    """
    joins_later: bool = False
    """Its hosts exist only after `World.add_datacenter`. Start such a world with `ready_s=0`."""


@dataclass(frozen=True, slots=True)
class WorldSpec:
    """A whole world. `datacenters[0]` is the primary."""

    datacenters: tuple[DatacenterSpec, ...]
    same_node_names: bool = False
    wan_address: WanAddress = WanAddress.OWN
    primary_gateway_name: str = ""
    """A DNS name with which secondaries find the primary's gateways, instead of addresses."""
    log_level: str = "DEBUG"
    acl: AclSpec | None = None
    agent_config: Mapping[str, object] = field(default_factory=dict)
    """Settings that are added to the configuration of every agent."""
    managed_ca: bool = False
    """True for `agent_ca.enabled`. Hosts must start for the first time before a rotation ends."""
    wan: WanLink | None = None
    """Delay and loss between the datacenters. It needs network namespaces."""

    @property
    def primary(self) -> DatacenterSpec:
        return self.datacenters[0]


def world_spec(
    datacenters: int = 2,
    servers: int = 1,
    gateways: int = 1,
    software: Software = Software.PROCONSUL,
    **more: object,
) -> WorldSpec:
    """Returns a world of equal datacenters `dc1` (the primary), `dc2`, ... Raises WorldError."""
    if not 1 <= datacenters <= DATACENTERS_MAX:
        raise WorldError(f"-datacenters: {datacenters} is not within 1 to {DATACENTERS_MAX}")
    if servers not in (1, 3):
        raise WorldError(f"-servers: {servers} is neither 1 nor 3")
    if not 1 <= gateways <= 9:
        raise WorldError(f"-gateways: {gateways} is not within 1 to 9")
    parts = tuple(
        DatacenterSpec(f"dc{number}", servers, gateways, software)
        for number in range(1, datacenters + 1)
    )
    return WorldSpec(parts, **more)  # type: ignore[arg-type]


@dataclass(slots=True)
class Host:
    """One machine of the world: a server, or a client agent that may have a gateway."""

    name: str
    role: HostRole
    datacenter: DatacenterSpec
    dc_number: int
    """The number of the datacenter, from 1."""
    number: int
    """The number among the hosts of its role in the datacenter, from 1."""
    lan: str
    """The LAN address. It changes when a test moves the host."""
    wan: str
    """The address that other datacenters know. They can reach gateways, and servers that are `routed`."""
    software: Software
    """The program that runs as its agent now."""

    @property
    def is_server(self) -> bool:
        return self.role is HostRole.SERVER

    @property
    def is_gateway(self) -> bool:
        return self.role is HostRole.GATEWAY

    @property
    def routed(self) -> bool:
        """True if it is a server that other datacenters can reach at its own WAN address."""
        return self.is_server and self.datacenter.routed

    @property
    def is_primary(self) -> bool:
        return self.dc_number == 1

    @property
    def label(self) -> str:
        """A name that is unique in the world, unlike the node name."""
        return f"{self.datacenter.name}-{self.role.value[0]}{self.number}"


def node_name(spec: WorldSpec, datacenter: DatacenterSpec, role: HostRole, number: int) -> str:
    short = f"{role.value[0]}{number}"
    return short if spec.same_node_names else f"{datacenter.name}-{short}"
