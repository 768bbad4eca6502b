"""The names and structs of all kinds of config entries, for code that deals with several kinds."""

from proconsul.domain.mesh.config_entries.api_gateway import (
    API_GATEWAY,
    BOUND_API_GATEWAY,
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
)
from proconsul.domain.mesh.config_entries.certificates import (
    FILE_SYSTEM_CERTIFICATE,
    INLINE_CERTIFICATE,
    FileSystemCertificateConfigEntry,
    InlineCertificateConfigEntry,
)
from proconsul.domain.mesh.config_entries.datacenter_group import (
    DATACENTER_GROUP,
    DatacenterGroupConfigEntry,
)
from proconsul.domain.mesh.config_entries.devices import DEVICES, DevicesConfigEntry
from proconsul.domain.mesh.config_entries.entry import (
    DEFAULT_NAMESPACE,
    DELETE,
    DELETE_CAS,
    UPSERT,
    UPSERT_CAS,
    UPSERT_WITH_STATUS_CAS,
    WILDCARD,
    AnyConfigEntry,
    ConfigEntry,
)
from proconsul.domain.mesh.config_entries.entry_types import ENTRY_TYPES
from proconsul.domain.mesh.config_entries.exported_services import (
    EXPORTED_SERVICES,
    ExportedServicesConfigEntry,
)
from proconsul.domain.mesh.config_entries.http_route import HTTP_ROUTE, HTTPRouteConfigEntry
from proconsul.domain.mesh.config_entries.ingress_gateway import (
    INGRESS_GATEWAY,
    IngressGatewayConfigEntry,
    IngressListener,
    IngressService,
)
from proconsul.domain.mesh.config_entries.jwt_provider import JWT_PROVIDER, JWTProviderConfigEntry
from proconsul.domain.mesh.config_entries.mesh import MESH, MeshConfigEntry
from proconsul.domain.mesh.config_entries.proxy_defaults import (
    PROXY_CONFIG_GLOBAL,
    PROXY_DEFAULTS,
    ProxyConfigEntry,
)
from proconsul.domain.mesh.config_entries.route_policy import ROUTE_POLICY, RoutePolicyConfigEntry
from proconsul.domain.mesh.config_entries.service_defaults import (
    SERVICE_DEFAULTS,
    ServiceConfigEntry,
)
from proconsul.domain.mesh.config_entries.service_failover import (
    SERVICE_FAILOVER,
    ServiceFailoverConfigEntry,
)
from proconsul.domain.mesh.config_entries.service_intentions import (
    SERVICE_INTENTIONS,
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.config_entries.service_resolver import (
    SERVICE_RESOLVER,
    ServiceResolverConfigEntry,
    ServiceResolverFailover,
    ServiceResolverRedirect,
    ServiceResolverSubset,
)
from proconsul.domain.mesh.config_entries.service_router import (
    SERVICE_ROUTER,
    ServiceRoute,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteHTTPMatchHeader,
    ServiceRouteHTTPMatchQueryParam,
    ServiceRouteMatch,
    ServiceRouterConfigEntry,
)
from proconsul.domain.mesh.config_entries.service_splitter import (
    SERVICE_SPLITTER,
    ServiceSplit,
    ServiceSplitterConfigEntry,
)
from proconsul.domain.mesh.config_entries.shared_keys import SHARED_KEYS, SharedKeysConfigEntry
from proconsul.domain.mesh.config_entries.status import EdgeEntry
from proconsul.domain.mesh.config_entries.tcp_route import TCP_ROUTE, TCPRouteConfigEntry
from proconsul.domain.mesh.config_entries.terminating_gateway import (
    TERMINATING_GATEWAY,
    LinkedService,
    TerminatingGatewayConfigEntry,
)

__all__ = [
    "API_GATEWAY",
    "BOUND_API_GATEWAY",
    "DATACENTER_GROUP",
    "DEFAULT_NAMESPACE",
    "DELETE",
    "DELETE_CAS",
    "DEVICES",
    "ENTRY_TYPES",
    "EXPORTED_SERVICES",
    "FILE_SYSTEM_CERTIFICATE",
    "HTTP_ROUTE",
    "INGRESS_GATEWAY",
    "INLINE_CERTIFICATE",
    "JWT_PROVIDER",
    "LATER_KINDS",
    "LOCAL_KINDS",
    "MESH",
    "PROXY_CONFIG_GLOBAL",
    "PROXY_DEFAULTS",
    "ROUTE_POLICY",
    "SERVICE_DEFAULTS",
    "SERVICE_FAILOVER",
    "SERVICE_INTENTIONS",
    "SERVICE_RESOLVER",
    "SERVICE_ROUTER",
    "SERVICE_SPLITTER",
    "SHARED_KEYS",
    "TCP_ROUTE",
    "TERMINATING_GATEWAY",
    "UPSERT",
    "UPSERT_CAS",
    "UPSERT_WITH_STATUS_CAS",
    "WILDCARD",
    "APIGatewayConfigEntry",
    "AnyConfigEntry",
    "BoundAPIGatewayConfigEntry",
    "ConfigEntry",
    "DatacenterGroupConfigEntry",
    "DevicesConfigEntry",
    "EdgeEntry",
    "ExportedServicesConfigEntry",
    "FileSystemCertificateConfigEntry",
    "HTTPRouteConfigEntry",
    "IngressGatewayConfigEntry",
    "IngressListener",
    "IngressService",
    "InlineCertificateConfigEntry",
    "JWTProviderConfigEntry",
    "LinkedService",
    "MeshConfigEntry",
    "ProxyConfigEntry",
    "RoutePolicyConfigEntry",
    "ServiceConfigEntry",
    "ServiceFailoverConfigEntry",
    "ServiceIntentionsConfigEntry",
    "ServiceResolverConfigEntry",
    "ServiceResolverFailover",
    "ServiceResolverRedirect",
    "ServiceResolverSubset",
    "ServiceRoute",
    "ServiceRouteDestination",
    "ServiceRouteHTTPMatch",
    "ServiceRouteHTTPMatchHeader",
    "ServiceRouteHTTPMatchQueryParam",
    "ServiceRouteMatch",
    "ServiceRouterConfigEntry",
    "ServiceSplit",
    "ServiceSplitterConfigEntry",
    "SharedKeysConfigEntry",
    "SourceIntention",
    "TCPRouteConfigEntry",
    "TerminatingGatewayConfigEntry",
]  # fmt: skip

LATER_KINDS = frozenset(kind for kind, struct in ENTRY_TYPES.items() if struct.NEEDS)
"""The kinds that Consul 1.8 cannot decode. Computing them imports all kinds, so that no request has to."""
CHAIN_KINDS = (SERVICE_ROUTER, SERVICE_SPLITTER, SERVICE_RESOLVER)
"""The kinds that make up the discovery chain of a service."""
LINKING_KINDS = (INGRESS_GATEWAY, *CHAIN_KINDS)
"""The kinds that refer to services, and so restrict their protocols."""
LOCAL_KINDS = frozenset({EXPORTED_SERVICES, BOUND_API_GATEWAY})
"""The kinds that belong to the datacenter in which they were written, and are never replicated."""
