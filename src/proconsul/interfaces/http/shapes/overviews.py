"""The bodies of the summaries for the console and for Consul's UI."""

from msgspec import field

from proconsul.domain.base import GoStruct


class IngressAddresses(GoStruct, frozen=True):
    """The hosts and ports at which an ingress gateway offers a service."""

    addresses: tuple[str, ...] = ()


class ServiceOverview(GoStruct, kw_only=True, frozen=True):
    """A summary of all instances of a service."""

    kind: str = ""
    name: str
    datacenter: str = ""
    tags: list[str] | None
    nodes: list[str] | None
    instance_count: int
    peer_name: str = ""
    proxy_for: tuple[str, ...] = ()
    checks_passing: int
    checks_warning: int
    checks_critical: int
    external_sources: list[str] | None
    gateway_config: IngressAddresses


class HealthTotals(GoStruct, frozen=True):
    """The number of nodes, instances or checks with each status."""

    total: int
    passing: int
    warning: int
    critical: int
    name: str = ""


class CatalogHealth(GoStruct, frozen=True):
    """The health of all nodes, of each service, and of the checks of each name."""

    nodes: list[HealthTotals]
    services: list[HealthTotals]
    checks: list[HealthTotals]


class TopologyIntention(GoStruct, frozen=True):
    """What the intentions say about the calls between two services."""

    default_allow: bool
    allowed: bool
    has_permissions: bool
    has_exact: bool


class TopologyNeighbour(ServiceOverview, kw_only=True, frozen=True):
    """A caller or an upstream. `source` says how the relation is known."""

    source: str
    intention: TopologyIntention


class TopologyOverview(GoStruct, frozen=True):
    """The neighbours of a service."""

    protocol: str
    upstreams: list[TopologyNeighbour]
    downstreams: list[TopologyNeighbour]
    filtered_by_acls: bool = field(name="FilteredByACLs")


class ConsoleInfo(GoStruct, frozen=True):
    """The facts that the console needs at its start."""

    datacenter: str
    primary_datacenter: str
    has_prometheus: bool
