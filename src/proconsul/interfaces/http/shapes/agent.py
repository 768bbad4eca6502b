"""The bodies of the routes about one agent, its services and its events."""

from typing import Any

from msgspec import Struct, field

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.coordinate import Coordinate
from proconsul.domain.catalog.types import HealthCheck, NodeService


class AgentMember(GoStruct, frozen=True):
    """A member of a gossip pool."""

    name: str
    addr: str
    port: int
    tags: dict[str, str]
    status: int
    protocol_min: int
    protocol_max: int
    protocol_cur: int
    delegate_min: int
    delegate_max: int
    delegate_cur: int


class AgentSelfConfig(GoStruct, frozen=True):
    """The settings whose names do not change between releases."""

    datacenter: str
    primary_datacenter: str
    node_name: str
    node_id: str
    revision: str
    build_date: str
    server: bool
    version: str
    proconsul_version: str


class XdsPorts(GoStruct, frozen=True):
    """The gRPC ports. A disabled one is not positive."""

    plaintext: int
    tls: int


class XdsSupport(GoStruct, frozen=True):
    """Where the agent serves xDS, and for which proxies."""

    supported_proxies: dict[str, list[str]]
    port: int
    ports: XdsPorts


class AgentSelf(GoStruct, frozen=True):
    """An agent's description of itself."""

    config: AgentSelfConfig
    debug_config: dict[str, Any]
    coord: Coordinate | None
    member: AgentMember
    stats: dict[str, dict[str, str]]
    meta: dict[str, str]
    xds: XdsSupport | None = field(default=None, name="xDS")


class AgentVersion(GoStruct, frozen=True):
    """The version of Consul whose API this is, and our own."""

    sha: str = field(name="SHA")
    build_date: str
    human_version: str
    fips: str = field(name="FIPS")
    proconsul_version: str


class HostMemory(Struct, rename="camel", frozen=True):
    """The machine's memory, in bytes."""

    total: int
    available: int
    used: int
    used_percent: float


class HostCpu(Struct, frozen=True):
    """The number of one processor."""

    cpu: int


class HostSystem(Struct, rename="camel", frozen=True):
    """The machine's name and kernel."""

    hostname: str
    os: str
    kernel_version: str
    kernel_arch: str


class AgentHost(GoStruct, frozen=True):
    """The machine of an agent. The time is in Unix nanoseconds."""

    memory: HostMemory
    cpu: list[HostCpu] = field(name="CPU")
    host: HostSystem
    collection_time: int
    errors: list[str] | None


class GaugeValue(GoStruct, frozen=True):
    """The last value of a gauge."""

    name: str
    value: float | None
    labels: dict[str, str]


class SampledValue(GoStruct, frozen=True):
    """The aggregate of a counter or a timer."""

    name: str
    count: int
    rate: float
    sum: float
    min: float
    max: float
    mean: float
    stddev: float
    labels: dict[str, str]


class MetricsSummary(GoStruct, frozen=True):
    """The metrics of one interval. `points` is always empty."""

    timestamp: str
    gauges: list[GaugeValue]
    points: list[GaugeValue]
    counters: list[SampledValue]
    samples: list[SampledValue]


class AgentTokenUpdate(GoStruct, frozen=True):
    """The new secret of one of the agent's tokens."""

    token: str = ""


class AgentService(NodeService, kw_only=True, frozen=True):
    """An instance as its agent shows it."""

    datacenter: str
    content_hash: str = ""


class AgentCheck(HealthCheck, kw_only=True, frozen=True):
    """A check with the settings that only its agent knows."""

    interval: str
    timeout: str
    exposed_port: int


class AgentServiceHealth(GoStruct, frozen=True):
    """An instance with its checks, and their worst status."""

    aggregated_status: str
    service: AgentService | None
    checks: list[HealthCheck] | None


class CustomEvent(GoStruct, frozen=True):
    """An event that a user has fired."""

    id: str
    name: str
    payload: bytes | None
    node_filter: str
    service_filter: str
    tag_filter: str
    version: int
    ltime: int = field(name="LTime")
