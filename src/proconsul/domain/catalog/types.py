"""Nodes, services and checks in the catalog (`agent/structs/structs.go`).

Their fields also declare their forms in JSON, configuration files and filters (`domain.fields`).
"""

from collections.abc import Collection, Iterable
from itertools import groupby
from operator import attrgetter
from typing import Annotated, Any, override

from msgspec import UNSET, UnsetType, field
from msgspec.structs import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.codec.json_view import DurationString
from proconsul.domain.fields import (
    RAFT_INDEXES,
    Field,
    Imported,
    Kept,
    Later,
    Tag,
    untagged,
    with_fields,
)
from proconsul.domain.options import CatalogMeta, QueryMeta, WriteRequest
from proconsul.util.gocase import go_lower

META_WAN_FEDERATION = "consul-wan-federation"
CONSUL_SERVICE = "consul"
"""The name and ID of the service that the leader registers for every server."""
SERF_CHECK_ID = "serfHealth"
SERF_CHECK_NAME = "Serf Health Status"
SERF_ALIVE_OUTPUT = "Agent alive and reachable"
SERF_FAILED_OUTPUT = "Agent not live or unreachable"
NODE_MAINTENANCE = "_node_maintenance"
SERVICE_MAINTENANCE_PREFIX = "_service_maintenance:"
STOPPING_PREFIX = "_stopping:"
"""With a proxy's ID, it names the critical check that drains the proxy before a stop."""

PASSING = "passing"
WARNING = "warning"
CRITICAL = "critical"
ANY_STATE = "any"
HEALTH_STATES = frozenset({PASSING, WARNING, CRITICAL})

TYPICAL = ""
CONNECT_PROXY = "connect-proxy"
MESH_GATEWAY = "mesh-gateway"
TERMINATING_GATEWAY = "terminating-gateway"
INGRESS_GATEWAY = "ingress-gateway"
API_GATEWAY = "api-gateway"
GATEWAY_KINDS = frozenset({MESH_GATEWAY, TERMINATING_GATEWAY, INGRESS_GATEWAY, API_GATEWAY})
SIDECAR_SUFFIX = "-sidecar-proxy"
"""A sidecar has the name and the ID of its service with this suffix, unless it sets others."""

DIRECT = "direct"
TRANSPARENT = "transparent"
STRICT = "strict"
PERMISSIVE = "permissive"
OUTBOUND_PORT = 15001


def is_reserved_check(check_id: str, service_id: str) -> bool:
    """Returns True if a check's ID is reserved for the node, or for another service than `service_id`."""
    name = go_lower(check_id)
    for prefix in (SERVICE_MAINTENANCE_PREFIX, STOPPING_PREFIX):
        if name.startswith(prefix):
            return name != go_lower(f"{prefix}{service_id}")
    return name in {SERF_CHECK_ID.lower(), NODE_MAINTENANCE}


class Locality(GoStruct, frozen=True, gc=False):
    """Where a node or an instance runs. As in Consul's community edition, it does not affect routing."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    region: str = ""
    zone: str = ""


class Node(GoStruct, frozen=True, gc=False):
    """A node in the catalog. `id` is a UUID or empty."""

    id: str = ""
    node: str = ""
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    locality: Later[Locality] = UNSET
    peer_name: Imported[str] = UNSET

    def best_address(self, *, wan: bool) -> str:
        """Returns the node's address. With `wan`, it is the one for other datacenters."""
        if wan and self.tagged_addresses:
            return self.tagged_addresses.get("wan", self.address)
        return self.address


class ServiceAddress(GoStruct, frozen=True, gc=False):
    address: str = ""
    port: Int64 = 0


class ServicePort(GoStruct, frozen=True, gc=False):
    """One of the named ports of an instance."""

    name: str = ""
    port: Int64 = 0
    default: bool = False


class Weights(GoStruct, frozen=True, gc=False):
    """DNS weights by health. Both are at most 65535, and `passing` is at least 1."""

    passing: Int64 = 0
    warning: Int64 = 0

    def is_valid(self) -> bool:
        return 1 <= self.passing <= 65535 and 0 <= self.warning <= 65535


DEFAULT_WEIGHTS = Weights(passing=1, warning=1)


class MeshGatewayConfig(GoStruct, frozen=True, gc=False):
    """The mode in which upstream traffic leaves: "", `none`, `local` or `remote`."""

    FIELD_TAGS = Tag.OMIT_EMPTY | Tag.SNAKE_CASE

    mode: str = ""


class Upstream(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.SNAKE_CASE

    destination_type: str = ""
    destination_namespace: Annotated[str, Tag.OMIT_EMPTY] = ""
    destination_name: str = ""
    datacenter: str = ""
    local_bind_address: Annotated[str, Tag.OMIT_EMPTY] = ""
    local_bind_port: Int64 = 0
    config: Annotated[dict[str, Any] | None, Tag.NO_FILTER] = None
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    ingress_hosts: Annotated[list[str] | None, Tag.NO_JSON | Tag.NO_CONFIG | Tag.NO_FILTER] = None
    local_bind_socket_path: Annotated[str | UnsetType, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16] = (
        UNSET
    )
    local_bind_socket_mode: Annotated[str | UnsetType, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16] = (
        UNSET
    )
    """The permissions of the socket's file, as an octal number."""
    destination_partition: Later[str] = UNSET
    destination_peer: Later[str] = UNSET
    centrally_configured: Kept[bool] = UNSET
    device_port: Annotated[Int64 | UnsetType, Tag.OMIT_EMPTY, Capability.DEVICE_PORTS] = UNSET
    """The port of a device to which the calls go. Without it, they go to the first or only port."""
    device_udp: Annotated[bool | UnsetType, Tag.OMIT_EMPTY, Capability.DEVICE_UDP] = UNSET
    """True if `device_port` and the local port are those of UDP."""


class ExposePath(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY | Tag.SNAKE_CASE

    listener_port: Int64 = 0
    path: str = ""
    local_path_port: Int64 = 0
    protocol: str = ""
    parsed_from_check: Annotated[bool, Tag.KEEP_EMPTY | Tag.NO_CONFIG] = False


class ExposeConfig(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY | Tag.SNAKE_CASE

    checks: bool = False
    paths: list[ExposePath] | None = None


class TransparentProxyConfig(GoStruct, frozen=True, gc=False):
    """The settings of a proxy whose mode is `transparent`."""

    FIELD_TAGS = Tag.OMIT_EMPTY | Tag.SNAKE_CASE

    outbound_listener_port: Int64 = 0
    """0 stands for `OUTBOUND_PORT`."""
    dialed_directly: bool = False


class EnvoyExtension(GoStruct, frozen=True, gc=False):
    """A change of a proxy's resources. `config_entries.extensions` describes the arguments."""

    name: str = ""
    required: bool = False
    arguments: dict[str, Any] | None = None
    consul_version: str = ""
    envoy_version: str = ""


class PeerMeta(GoStruct, frozen=True, gc=False):
    """How Consul's proxies reach a service that was imported from a peer."""

    sni: list[str] | None = field(default=None, name="SNI")
    spiffe_id: list[str] | None = None
    protocol: str = ""


class ConnectProxyConfig(GoStruct, frozen=True, gc=False):
    """The settings with which a proxy or gateway was registered. The catalog does not interpret `config`."""

    FIELD_TAGS = Tag.OMIT_EMPTY | Tag.SNAKE_CASE

    destination_service_name: str = ""
    destination_service_id: str = ""
    local_service_address: str = ""
    local_service_port: Int64 = 0
    config: Annotated[dict[str, Any] | None, Tag.NO_FILTER] = None
    upstreams: list[Upstream] | None = None
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    expose: ExposeConfig = ExposeConfig()
    local_service_socket_path: Annotated[
        str | UnsetType, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16
    ] = UNSET
    access_logs: Annotated[Later[AccessLogs], Tag.BY_VALUE] = UNSET
    mode: Annotated[str | UnsetType, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16] = UNSET
    transparent_proxy: Annotated[Later[TransparentProxyConfig], Tag.BY_VALUE] = UNSET
    mutual_tls_mode: Kept[str] = UNSET
    envoy_extensions: Kept[list[EnvoyExtension]] = UNSET


class ServiceConnect(GoStruct, frozen=True, gc=False):
    """`sidecar_service` is a definition that only agents use. In the catalog it is a `ServiceBody`."""

    FIELD_TAGS = Tag.OMIT_EMPTY | Tag.SNAKE_CASE

    native: bool = False
    sidecar_service: Annotated[dict[str, Any] | None, Tag.NO_FILTER] = None
    peer_meta: Kept[PeerMeta] = UNSET


def _same_free_form(mine: ConnectProxyConfig, theirs: ConnectProxyConfig) -> bool:
    """Returns True if equal values also have equal types, as Go's `reflect.DeepEqual` requires."""
    if not (mine.config or mine.upstreams or mine.envoy_extensions):
        return True
    return _same_types(_free_form(mine), _free_form(theirs))


def _free_form(proxy: ConnectProxyConfig) -> list[object]:
    return [
        proxy.config,
        *(upstream.config for upstream in proxy.upstreams or ()),
        *(extension.arguments for extension in proxy.envoy_extensions or ()),
    ]


def _same_types(mine: object, theirs: object) -> bool:
    """Compares without recursion, because this runs while the log is applied, where nothing may fail."""
    pairs = [(mine, theirs)]
    while pairs:
        left, right = pairs.pop()
        if type(left) is not type(right):
            return False
        if isinstance(left, dict) and isinstance(right, dict):
            pairs += [(value, right[key]) for key, value in left.items()]
        elif isinstance(left, list) and isinstance(right, list):
            pairs += zip(left, right, strict=True)
    return True


class NodeService(GoStruct, frozen=True, gc=False):
    """A service instance, as an agent or a client of the catalog registers it."""

    kind: Annotated[str, Tag.OMIT_EMPTY] = ""
    id: str = ""
    service: Annotated[str, Tag.NO_CONFIG] = ""
    """Definitions call it `name`."""
    tags: Annotated[list[str] | None, Tag.NEVER_NULL | Tag.SIDECAR_INHERITS] = None
    address: Annotated[str, Tag.SIDECAR_INHERITS] = ""
    tagged_addresses: Annotated[dict[str, ServiceAddress] | None, Tag.OMIT_EMPTY] = None
    meta: Annotated[dict[str, str] | None, Tag.SIDECAR_INHERITS] = None
    port: Int64 = 0
    ports: Annotated[
        list[ServicePort] | UnsetType | None, Tag.OMIT_EMPTY, Capability.SCHEMA_1_22
    ] = UNSET
    weights: Weights | None = None
    enable_tag_override: bool = False
    socket_path: Annotated[str | UnsetType, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16] = UNSET
    locality: Annotated[Later[Locality], Tag.SIDECAR_INHERITS] = UNSET
    proxy: ConnectProxyConfig = ConnectProxyConfig()
    connect: Annotated[ServiceConnect, Tag.NO_TXN] = ServiceConnect()
    locally_registered_as_sidecar: Annotated[
        bool, Tag.NO_JSON | Tag.NO_CONFIG | Tag.NO_FILTER | Tag.NO_COMPARE | Tag.NO_TXN
    ] = False
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    peer_name: Imported[str] = UNSET

    @override
    def is_same(self, other: NodeService) -> bool:
        return super().is_same(other) and _same_free_form(self.proxy, other.proxy)

    @property
    def is_gateway(self) -> bool:
        return self.kind in GATEWAY_KINDS

    def with_default_port(self) -> NodeService:
        """Fills in `port` with the default one of `ports`, or the first (`domain.port_forms`)."""
        if self.port or not self.ports:
            return self
        return replace(self, port=max(self.ports, key=attrgetter("default")).port)

    def named_port(self, name: str) -> int:
        """Returns the port of this name, which is in lower case, or 0."""
        return next((row.port for row in self.ports or () if row.name.lower() == name), 0)

    def best_address(self, *, wan: bool) -> tuple[str, int]:
        """Returns the instance's own address ("" if it has none) and port."""
        if wan and self.tagged_addresses:
            tagged = self.tagged_addresses.get("wan")
            if tagged is not None:
                return tagged.address, tagged.port or self.port
        return self.address, self.port


def mesh_name(service: NodeService) -> str:
    """The service that this instance represents in the mesh, or ""."""
    if service.kind == CONNECT_PROXY:
        return service.proxy.destination_service_name
    return service.service if service.connect.native else ""


def connect_target(service: NodeService) -> str:
    """The service (lower case) that this instance represents in the mesh, or ""."""
    return go_lower(mesh_name(service))


_COPIED_FIELDS = [
    field
    for field in untagged(NodeService, Tag.NO_JSON)
    if Tag.KEPT not in field.tags
    and field.name
    not in {"kind", "id", "service", "tags", "address", "tagged_addresses", "weights", "meta"}
]
"""The fields of a service whose form and order are the same in `ServiceNode`."""
_copied_values = attrgetter(*(field.name for field in _COPIED_FIELDS))


def _prefixed(field: Field) -> Field:
    if field.name in RAFT_INDEXES:
        return field
    return field._replace(name=f"service_{field.name}", encode_name=f"Service{field.encode_name}")


@with_fields([_prefixed(field) for field in _COPIED_FIELDS])
class ServiceNode(GoStruct, frozen=True, gc=False):
    """A service instance and its node in one struct, for `Catalog.ServiceNodes`.

    The other fields of `NodeService` follow those below, with the prefix `service_`.
    """

    id: str = ""
    node: str = ""
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    node_meta: dict[str, str] | None = None
    service_kind: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: Annotated[list[str] | None, Tag.NEVER_NULL] = None
    service_address: str = ""
    service_tagged_addresses: Annotated[dict[str, ServiceAddress] | None, Tag.OMIT_EMPTY] = None
    service_weights: Weights = Weights()
    service_meta: Annotated[dict[str, str] | None, Tag.NEVER_NULL] = None
    peer_name: Imported[str] = UNSET


def service_node(node: Node, service: NodeService) -> ServiceNode:
    """Joins an instance with its node."""
    service = service.with_default_port()
    return ServiceNode(
        node.id,
        node.node,
        node.address,
        node.datacenter,
        node.tagged_addresses,
        node.meta,
        service.kind,
        service.id,
        service.service,
        service.tags or [],
        service.address,
        service.tagged_addresses or None,
        service.weights or Weights(),
        service.meta or {},
        node.peer_name,
        *_copied_values(service),
    )


SESSION_CHECK = "session"
"""The type of a check that passes when a session with a certain name begins, and fails when it ends."""


class HealthCheckDefinition(GoStruct, frozen=True, gc=False):
    """Describes how a check runs."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    http: str = ""
    tls_skip_verify: bool = False
    header: dict[str, list[str] | None] | None = None
    method: str = ""
    body: str = ""
    tcp: str = ""
    interval_ns: Annotated[DurationString, Tag.JSON_FIRST] = 0
    output_max_size: Annotated[Uint64, Tag.JSON_FIRST] = 0
    timeout_ns: Annotated[DurationString, Tag.JSON_FIRST] = 0
    deregister_critical_service_after_ns: Annotated[DurationString, Tag.JSON_FIRST] = 0
    script_args: list[str] | None = None
    docker_container_id: str = ""
    shell: str = ""
    grpc: str = ""
    grpc_use_tls: bool = field(default=False, name="GRPCUseTLS")
    alias_node: str = ""
    alias_service: str = ""
    ttl_ns: Int64 = 0
    tls_server_name: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = UNSET
    disable_redirects: Annotated[bool | UnsetType, Capability.SCHEMA_1_16] = UNSET
    tcp_use_tls: Annotated[bool | UnsetType, Capability.SCHEMA_1_16] = field(
        default=UNSET, name="TCPUseTLS"
    )
    udp: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = UNSET
    h2ping: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = field(default=UNSET, name="H2PING")
    h2ping_use_tls: Annotated[bool | UnsetType, Capability.SCHEMA_1_16] = field(
        default=UNSET, name="H2PingUseTLS"
    )
    os_service: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = field(
        default=UNSET, name="OSService"
    )
    session_name: Annotated[str | UnsetType, Capability.SESSION_CHECKS, Tag.DROPPABLE] = UNSET

    @property
    def kind(self) -> str:
        """The check's type, which Consul derives from the fields: `grpc`, `http`, and so on, or ""."""
        every = self.interval_ns > 0
        if every and (self.grpc or self.http):
            return "grpc" if self.grpc else "http"
        if self.ttl_ns > 0:
            return "ttl"
        if every and self.tcp:
            return "tcp"
        if self.alias_node or self.alias_service:
            return "alias"
        if self.script_args:
            return "docker" if self.docker_container_id and every else "script"
        later = (kind for kind in ("udp", "h2ping", "os_service") if every and getattr(self, kind))
        return next(later, "")


class HealthCheck(GoStruct, frozen=True, gc=False):
    """A check of a node, or of a service if `service_id` is set."""

    node: str = ""
    check_id: str = ""
    name: str = ""
    status: str = ""
    notes: str = ""
    output: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: Annotated[list[str] | None, Tag.NEVER_NULL] = None
    type: Annotated[str, Tag.NO_COMPARE] = ""
    definition: Annotated[HealthCheckDefinition, Tag.NO_FILTER] = HealthCheckDefinition()
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    peer_name: Imported[str] = UNSET
    interval: Annotated[str | UnsetType, Tag.KEPT | Tag.NO_FILTER | Tag.NO_COMPARE] = UNSET
    timeout: Annotated[str | UnsetType, Tag.KEPT | Tag.NO_FILTER | Tag.NO_COMPARE] = UNSET
    exposed_port: Annotated[Int64 | UnsetType, Tag.KEPT | Tag.NO_FILTER | Tag.NO_COMPARE] = UNSET

    @property
    def session_name(self) -> str:
        """The name of the node's sessions that set this check's status; "" for other types of checks."""
        return (self.definition.session_name or "") if self.type == SESSION_CHECK else ""


class CheckServiceNode(GoStruct, frozen=True, gc=False):
    """A service instance with its node and its checks, including the node's."""

    node: Node = Node()
    service: NodeService = NodeService()
    checks: Annotated[list[HealthCheck] | None, Tag.NEVER_NULL] = None

    def best_address(self, *, wan: bool) -> tuple[str, int]:
        """Returns the address and port of the instance. Without its own address, it has its node's."""
        address, port = self.service.best_address(wan=wan)
        return address or self.node.best_address(wan=wan), port

    @property
    def is_passing(self) -> bool:
        return all(check.status == PASSING for check in self.checks or ())

    @property
    def is_critical(self) -> bool:
        return any(check.status == CRITICAL for check in self.checks or ())


class NodeInfo(GoStruct, frozen=True, gc=False):
    """A node with its services and checks, for the internal endpoints."""

    id: str = ""
    node: str = ""
    address: str = ""
    tagged_addresses: dict[str, str] | None = None
    meta: dict[str, str] | None = None
    services: list[NodeService] | None = None
    checks: list[HealthCheck] | None = None
    peer_name: Imported[str] = UNSET


class NodeServices(GoStruct, frozen=True, gc=False):
    node: Node | None = None
    services: dict[str, NodeService] | None = None


class NodeServiceList(GoStruct, frozen=True, gc=False):
    node: Node | None = None
    services: list[NodeService] | None = None


class ServiceName(GoStruct, frozen=True, gc=False):
    name: str = ""


class RegisterRequest(WriteRequest, frozen=True, gc=False):
    """Registers a node, and optionally a service and checks. It is also a record in snapshots."""

    datacenter: str = ""
    id: str = ""
    node: str = ""
    address: str = ""
    tagged_addresses: dict[str, str] | None = None
    node_meta: dict[str, str] | None = None
    service: NodeService | None = None
    check: HealthCheck | None = None
    checks: list[HealthCheck] | None = None
    skip_node_update: bool = False
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    locality: Later[Locality] = UNSET
    peer_name: Imported[str] = UNSET

    def changes_node(self, node: Node | None) -> bool:
        """Returns True if the request would change the row of the node itself."""
        if node is None:
            return True
        if self.skip_node_update:
            return False
        return not self.as_node().is_same(node)

    def as_node(self) -> Node:
        return Node(
            id=self.id,
            node=self.node,
            address=self.address,
            datacenter=self.datacenter,
            tagged_addresses=self.tagged_addresses,
            meta=self.node_meta,
            locality=self.locality or UNSET,
            peer_name=self.peer_name or UNSET,
            create_index=self.create_index,
            modify_index=self.modify_index,
        )


class DeregisterRequest(WriteRequest, frozen=True, gc=False):
    """Removes a service, or else a check, or else the whole node."""

    datacenter: str = ""
    node: str = ""
    service_id: str = ""
    check_id: str = ""
    peer_name: Imported[str] = UNSET


class IndexedNodes(CatalogMeta, frozen=True, gc=False):
    nodes: list[Node] | None = None


class IndexedServices(CatalogMeta, frozen=True, gc=False):
    services: dict[str, list[str]] | None = None
    peer_name: str | UnsetType = UNSET
    """Confirms that these are a peer's services. Consul 1.8 would ignore the request's peer."""


class IndexedServiceList(QueryMeta, frozen=True, gc=False):
    services: list[ServiceName] | None = None


class IndexedServiceNodes(CatalogMeta, frozen=True, gc=False):
    service_nodes: list[ServiceNode] | None = None


class IndexedNodeServices(CatalogMeta, frozen=True, gc=False):
    node_services: NodeServices | None = None


class IndexedNodeServiceList(CatalogMeta, frozen=True, gc=False):
    node_services: NodeServiceList = NodeServiceList()


class IndexedHealthChecks(CatalogMeta, frozen=True, gc=False):
    health_checks: list[HealthCheck] | None = None
    datacenters: list[str] | UnsetType = UNSET
    """In the response of a group: the datacenter of each check, because checks have no field for it."""


class IndexedCheckServiceNodes(CatalogMeta, frozen=True, gc=False):
    nodes: list[CheckServiceNode] | None = None
    failover: list[Neighbor] | UnsetType = UNSET
    """For `with_failover`, unless an instance is passing: the datacenters to ask next."""
    is_complete: bool | UnsetType = UNSET
    """Set by a branch's server if it has checked the token for another datacenter, and hides no row."""


class ServiceDump(IndexedCheckServiceNodes, frozen=True, gc=False):
    """The response of `Internal.ServiceDump`."""

    versions: dict[str, tuple[int, int]] | None = None
    """With `mesh_since`: the index and the number of instances of each service, changed or not."""
    cursor: str | UnsetType = UNSET
    """With `mesh_cursor`: names the state of this response. Only the same process can continue from it."""
    replaced: list[str] | UnsetType = UNSET
    """If set, `nodes` has only the services with these names in lower case. All others are unchanged."""
    gateways: list[Any] | UnsetType | None = UNSET
    """The `GatewayService` rows, for the user interface of today's Consul."""
    imported_nodes: list[CheckServiceNode] | UnsetType | None = UNSET
    """The instances of the request's peer, or those of all peers if its `peer_name` is empty."""


class DatacenterIndexedCheckServiceNodes(QueryMeta, frozen=True, gc=False):
    datacenter_nodes: dict[str, list[CheckServiceNode] | None] | None = None
    checked: tuple[str, ...] | UnsetType = UNSET
    """Only ours: the datacenters with several gateways that send banners."""
    next_hops: dict[str, tuple[str, ...]] | UnsetType = UNSET
    """With relays: the datacenters whose gateways lead to each datacenter, in order."""
    is_relay: bool | UnsetType = UNSET
    outbound_only: tuple[str, ...] | UnsetType = UNSET
    """The datacenters whose gateways must not be dialled (docs/design/tunnels.md)."""
    tunnels_to: tuple[str, ...] | UnsetType = UNSET
    """The relays, if this datacenter is outbound-only."""
    branches: tuple[str, ...] | UnsetType = UNSET
    is_behind_http_proxy: bool | UnsetType = UNSET
    """True if the responding server reaches other datacenters through an HTTP proxy."""


class IndexedNodeDump(QueryMeta, frozen=True, gc=False):
    dump: list[NodeInfo] | None = None
    imported_dump: list[NodeInfo] | UnsetType | None = UNSET
    """The nodes of all peers, if the request has an empty `peer_name`."""


def runs_by_size(rows: Collection[Any]) -> Iterable[tuple[bool, Iterable[Any]]]:
    """Groups consecutive rows of one type by `is_large_row`. Only those with checks can be large."""
    has_checks = hasattr(next(iter(rows), None), "checks")
    return groupby(rows, is_large_row) if has_checks else [(False, rows)]


def is_large_row(row: object) -> bool:
    """Returns True if the lists in a row of a response must be encoded in batches.

    Each check repeats the tags of its service, so a registration of a megabyte can yield a row of 32 MiB.
    """
    if type(row) is NodeInfo and len(row.services or ()) > 16:
        return True
    checks = getattr(row, "checks", None) or ()
    if len(checks) > 2:
        for check in checks[:16]:
            tags = getattr(check, "service_tags", None)
            if tags and (len(tags) > 1024 or len("".join(tags)) > 65536):
                return True
    return len(checks) > 16
