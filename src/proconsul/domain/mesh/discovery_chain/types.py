"""The structs of compiled chains for RPC and HTTP (`agent/structs/discovery_chain.go`)."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Any, Protocol, Self

from msgspec import UNSET, Struct, UnsetType, field

from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.catalog.types import EnvoyExtension, MeshGatewayConfig, TransparentProxyConfig
from proconsul.domain.codec.json_view import DurationString, LaterDuration
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.kinds import (
    DEVICES,
    PROXY_CONFIG_GLOBAL,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_FAILOVER,
    SERVICE_RESOLVER,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
    DevicesConfigEntry,
    ProxyConfigEntry,
    ServiceConfigEntry,
    ServiceFailoverConfigEntry,
    ServiceResolverConfigEntry,
    ServiceResolverSubset,
    ServiceRoute,
    ServiceRouterConfigEntry,
    ServiceSplit,
    ServiceSplitterConfigEntry,
)
from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.domain.mesh.config_entries.service_splitter import Weight
from proconsul.domain.options import QueryMeta

ROUTER = "router"
SPLITTER = "splitter"
RESOLVER = "resolver"


class DiscoveryFailover(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    targets: list[str] | None = None
    nearest: bool | UnsetType = UNSET
    """True if a `service-failover` entry has chosen the targets. There may be none at present."""
    unreachable: list[str] | UnsetType = UNSET
    """Targets whose servers do not respond. They are tried only if no other target is healthy."""


class DiscoveryResolver(GoStruct, frozen=True, gc=False):
    """The end of a chain: a target, and failover targets in case it has no instances."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    default: bool = False
    connect_timeout_ns: Annotated[DurationString, Tag.JSON_FIRST] = 0
    target: str = ""
    failover: DiscoveryFailover | None = None
    request_timeout_ns: Later[Int64] = UNSET


class DiscoveryRoute(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    definition: ServiceRoute | None = None
    next_node: str = ""


class DiscoverySplit(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    weight: Weight = 0.0
    next_node: str = ""
    definition: Later[ServiceSplit] = UNSET
    """In the form of Consul 1.8, it is only set if the split changes headers."""


class DiscoveryGraphNode(GoStruct, frozen=True, gc=False):
    """A node. `type` says which of the other fields is set."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    type: str = ""
    name: str = ""
    routes: list[DiscoveryRoute] | None = None
    splits: list[DiscoverySplit] | None = None
    resolver: DiscoveryResolver | None = None
    load_balancer: Later[LoadBalancer] = UNSET


class DiscoveryTarget(GoStruct, frozen=True, gc=False):
    """The instances of a service in a datacenter, and the SNI to reach them."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    id: str = ""
    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenter: str = ""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    subset: ServiceResolverSubset = ServiceResolverSubset()
    external: bool = False
    sni: str = ""
    name: str = ""
    round_trip_ms: int | UnsetType = UNSET
    """Only set for the targets that a `service-failover` entry has added."""
    partition: Later[str] = UNSET
    peer: Later[str] = UNSET
    """A target in a peer has no datacenter, SNI or name. Proxies learn these from the imported service."""
    connect_timeout_ns: LaterDuration = UNSET
    transparent_proxy: Later[TransparentProxyConfig] = UNSET


class CompiledDiscoveryChain(GoStruct, frozen=True, gc=False):
    """A compiled chain, with its nodes by type and name, and its targets by ID."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    service_name: str = ""
    namespace: str = ""
    datacenter: str = ""
    customization_hash: str = ""
    protocol: str = ""
    start_node: str = ""
    nodes: dict[str, DiscoveryGraphNode] | None = None
    targets: dict[str, DiscoveryTarget] | None = None
    partition: Later[str] = UNSET
    default: Later[bool] = UNSET
    """True if no router, splitter or resolver has shaped the chain."""
    service_meta: Later[dict[str, str]] = UNSET
    envoy_extensions: Later[list[EnvoyExtension]] = UNSET
    auto_virtual_ips: Later[list[str]] = field(default=UNSET, name="AutoVirtualIPs")
    manual_virtual_ips: Later[list[str]] = field(default=UNSET, name="ManualVirtualIPs")

    @property
    def virtual_ips(self) -> tuple[str, ...]:
        return (*(self.auto_virtual_ips or ()), *(self.manual_virtual_ips or ()))


class DiscoveryChainResponse(QueryMeta, frozen=True, gc=False):
    chain: CompiledDiscoveryChain | None = None


class BranchRules(Protocol):
    """What a chain needs of the federation's `Roles`, whose package depends on this one."""

    def is_branch(self, datacenter: str, /) -> bool:
        """Returns True if the datacenter is confined."""

    def may_serve(self, datacenter: str, service: str, /) -> bool:
        """Returns True if calls may go to the datacenter without naming it."""


class _NoBranches:
    def is_branch(self, _datacenter: str) -> bool:
        return False

    def may_serve(self, _datacenter: str, _service: str) -> bool:
        return True


_NO_BRANCHES = _NoBranches()


class ChainEntries(Struct, frozen=True):
    """Returns the config entries that may be in a chain by a service's name, and None if there is none."""

    router: Callable[[str], ServiceRouterConfigEntry | None]
    splitter: Callable[[str], ServiceSplitterConfigEntry | None]
    resolver: Callable[[str], ServiceResolverConfigEntry | None]
    service: Callable[[str], ServiceConfigEntry | None]
    proxy: ProxyConfigEntry | None = None
    failover: Callable[[str], ServiceFailoverConfigEntry | None] = lambda _service: None
    roles: BranchRules = _NO_BRANCHES
    """They say which datacenters are branches, and which names those may serve."""
    devices: Callable[[str], DevicesConfigEntry | None] = lambda _site: None
    """It takes the name of a datacenter."""

    @classmethod
    def of(cls, lookup: Callable[[str, str], Any], roles: BranchRules | None = None) -> Self:
        """`lookup` finds an entry by kind and name. It is called only when the entry is needed."""
        return cls(
            router=partial(lookup, SERVICE_ROUTER),
            splitter=partial(lookup, SERVICE_SPLITTER),
            resolver=partial(lookup, SERVICE_RESOLVER),
            service=partial(lookup, SERVICE_DEFAULTS),
            proxy=lookup(PROXY_DEFAULTS, PROXY_CONFIG_GLOBAL),
            failover=partial(lookup, SERVICE_FAILOVER),
            roles=roles or _NO_BRANCHES,
            devices=partial(lookup, DEVICES),
        )


class CompileRequest(Struct, frozen=True):
    """The parameters of a compilation. `use_datacenter` is where the chain will be used."""

    service: str
    datacenter: str
    trust_domain: str
    use_datacenter: str
    override_mesh_gateway: str = ""
    override_protocol: str = ""
    override_connect_timeout_ns: int = 0
    ranking: Sequence[Neighbor] = ()
    """The other datacenters as seen from `use_datacenter`, the nearest first."""
    partition: str = ""
    """`default` for today's form of the chain, whose IDs contain it; "" for the form of Consul 1.8."""
