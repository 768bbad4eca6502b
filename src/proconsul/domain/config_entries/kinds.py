"""The structs of all kinds of config entries (`agent/structs/config_entry*.go`), for Raft, RPC and HTTP.

The fields are in Go's order, which the JSON also has. A field is `| None` if it is a pointer, a map or a
slice in Go. `rules` checks entries, and `forms` converts them.
"""

from __future__ import annotations

from typing import Annotated, Any, TypeAlias

from msgspec import Meta, field

from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.catalog import ExposeConfig, MeshGatewayConfig
from proconsul.domain.intention_permissions import IntentionPermission

SERVICE_DEFAULTS = "service-defaults"
PROXY_DEFAULTS = "proxy-defaults"
SERVICE_ROUTER = "service-router"
SERVICE_SPLITTER = "service-splitter"
SERVICE_RESOLVER = "service-resolver"
INGRESS_GATEWAY = "ingress-gateway"
TERMINATING_GATEWAY = "terminating-gateway"
SERVICE_INTENTIONS = "service-intentions"

PROXY_CONFIG_GLOBAL = "global"
WILDCARD = "*"
DEFAULT_NAMESPACE = "default"

Uint32 = Annotated[int, Meta(ge=0, lt=1 << 32)]

UPSERT, UPSERT_CAS, DELETE, DELETE_CAS = "upsert", "upsert-cas", "delete", "delete-cas"


class AnyConfigEntry(GoStruct, frozen=True, gc=False):
    """The common field of all entries, including kinds that only later versions know."""

    name: str = ""


class ServiceConfigEntry(GoStruct, frozen=True, gc=False):
    """`service-defaults`: settings for all instances of a service."""

    kind: str = ""
    name: str = ""
    protocol: str = ""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    expose: ExposeConfig = ExposeConfig()
    external_sni: str = ""
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class ProxyConfigEntry(GoStruct, frozen=True, gc=False):
    """`proxy-defaults`. There is only one, with the name `global`."""

    kind: str = ""
    name: str = ""
    config: dict[str, Any] | None = None
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    expose: ExposeConfig = ExposeConfig()
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class ServiceRouteHTTPMatchHeader(GoStruct, frozen=True, gc=False):
    name: str = ""
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    regex: str = ""
    invert: bool = False


class ServiceRouteHTTPMatchQueryParam(GoStruct, frozen=True, gc=False):
    name: str = ""
    present: bool = False
    exact: str = ""
    regex: str = ""


class ServiceRouteHTTPMatch(GoStruct, frozen=True, gc=False):
    """A request matches if it fits everything that is set."""

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    header: list[ServiceRouteHTTPMatchHeader] | None = None
    query_param: list[ServiceRouteHTTPMatchQueryParam] | None = None
    methods: list[str] | None = None


class ServiceRouteMatch(GoStruct, frozen=True, gc=False):
    http: ServiceRouteHTTPMatch | None = None


class ServiceRouteDestination(GoStruct, frozen=True, gc=False):
    """The destination of a route's requests, and how often they are retried."""

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    prefix_rewrite: str = ""
    request_timeout_ns: Int64 = 0
    num_retries: Uint32 = 0
    retry_on_connect_failure: bool = False
    retry_on_status_codes: list[Uint32] | None = None


class ServiceRoute(GoStruct, frozen=True, gc=False):
    match: ServiceRouteMatch | None = None
    destination: ServiceRouteDestination | None = None


class ServiceRouterConfigEntry(GoStruct, frozen=True, gc=False):
    """`service-router`: the first matching route decides where a request goes."""

    kind: str = ""
    name: str = ""
    routes: list[ServiceRoute] | None = None
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class ServiceSplit(GoStruct, frozen=True, gc=False):
    """A part of the requests. `weight` is in percent, in steps of 0.01. In Go, it is a float32."""

    weight: float = 0.0
    service: str = ""
    service_subset: str = ""
    namespace: str = ""


class ServiceSplitterConfigEntry(GoStruct, frozen=True, gc=False):
    """`service-splitter`: divides the requests. The sum of all weights is 100."""

    kind: str = ""
    name: str = ""
    splits: list[ServiceSplit] | None = None
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class ServiceResolverSubset(GoStruct, frozen=True, gc=False):
    filter: str = ""
    only_passing: bool = False


class ServiceResolverRedirect(GoStruct, frozen=True, gc=False):
    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenter: str = ""


class ServiceResolverFailover(GoStruct, frozen=True, gc=False):
    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenters: list[str] | None = None


class ServiceResolverConfigEntry(GoStruct, frozen=True, gc=False):
    """`service-resolver`: selects the instances for a name, and the alternatives if there are none."""

    kind: str = ""
    name: str = ""
    default_subset: str = ""
    subsets: dict[str, ServiceResolverSubset] | None = None
    redirect: ServiceResolverRedirect | None = None
    failover: dict[str, ServiceResolverFailover] | None = None
    connect_timeout_ns: Int64 = 0
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class GatewayTLSConfig(GoStruct, frozen=True, gc=False):
    enabled: bool = False


class IngressService(GoStruct, frozen=True, gc=False):
    """A service behind a listener, or `*` for all services with the listener's protocol."""

    name: str = ""
    hosts: list[str] | None = None
    meta: dict[str, str] | None = None


class IngressListener(GoStruct, frozen=True, gc=False):
    port: Int64 = 0
    protocol: str = ""
    services: list[IngressService] | None = None


class IngressGatewayConfigEntry(GoStruct, frozen=True, gc=False):
    """`ingress-gateway`: the listeners of all gateways that are registered with this name."""

    kind: str = ""
    name: str = ""
    tls: GatewayTLSConfig = GatewayTLSConfig()
    listeners: list[IngressListener] | None = None
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class LinkedService(GoStruct, frozen=True, gc=False):
    """A service outside of the mesh, and the files for the gateway's TLS connection to it."""

    name: str = ""
    ca_file: str = field(default="", name="CAFile")
    cert_file: str = ""
    key_file: str = ""
    sni: str = ""


class TerminatingGatewayConfigEntry(GoStruct, frozen=True, gc=False):
    """`terminating-gateway`: the services that can be reached through it."""

    kind: str = ""
    name: str = ""
    services: list[LinkedService] | None = None
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class SourceIntention(GoStruct, frozen=True, gc=False):
    """What one service may do. It has either an `action` or `permissions`.

    The fields after `legacy_meta` are empty in a stored entry: they are dropped or refused.
    """

    name: str = ""
    action: str = ""
    permissions: list[IntentionPermission] | None = None
    precedence: Int64 = 0
    type: str = ""
    description: str = ""
    legacy_meta: dict[str, str] | None = None
    legacy_id: str = ""
    legacy_create_time: str | None = None
    legacy_update_time: str | None = None
    namespace: str = ""
    partition: str = ""
    peer: str = ""
    sameness_group: str = ""


class ServiceIntentionsConfigEntry(GoStruct, frozen=True, gc=False):
    """`service-intentions`: the intentions for one destination, as in Consul 1.9 and later.

    `namespace`, `partition` and `jwt` are empty in a stored entry.
    """

    kind: str = ""
    name: str = ""
    sources: list[SourceIntention] | None = None
    namespace: str = ""
    partition: str = ""
    jwt: dict[str, Any] | None = field(default=None, name="JWT")
    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


ConfigEntry: TypeAlias = (
    ServiceConfigEntry
    | ProxyConfigEntry
    | ServiceRouterConfigEntry
    | ServiceSplitterConfigEntry
    | ServiceResolverConfigEntry
    | IngressGatewayConfigEntry
    | TerminatingGatewayConfigEntry
    | ServiceIntentionsConfigEntry
)

ENTRY_TYPES: dict[str, type[ConfigEntry]] = {
    SERVICE_DEFAULTS: ServiceConfigEntry,
    PROXY_DEFAULTS: ProxyConfigEntry,
    SERVICE_ROUTER: ServiceRouterConfigEntry,
    SERVICE_SPLITTER: ServiceSplitterConfigEntry,
    SERVICE_RESOLVER: ServiceResolverConfigEntry,
    INGRESS_GATEWAY: IngressGatewayConfigEntry,
    TERMINATING_GATEWAY: TerminatingGatewayConfigEntry,
    SERVICE_INTENTIONS: ServiceIntentionsConfigEntry,
}
"""The struct of each kind."""
KINDS: dict[type, str] = {type_: kind for kind, type_ in ENTRY_TYPES.items()}
"""The kind of each struct."""


def kind_of(entry: ConfigEntry) -> str:
    """Returns the kind that belongs to the entry's type, regardless of its field `kind`."""
    return KINDS[type(entry)]
