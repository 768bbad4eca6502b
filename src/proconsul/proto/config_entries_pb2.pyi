import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from proconsul.proto import catalog_pb2 as _catalog_pb2
from proconsul.proto import edge_pb2 as _edge_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DENY: _ClassVar[Action]
    ALLOW: _ClassVar[Action]

class SourceType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CONSUL: _ClassVar[SourceType]

class ProxyMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DEFAULT_PROXY_MODE: _ClassVar[ProxyMode]
    TRANSPARENT: _ClassVar[ProxyMode]
    DIRECT: _ClassVar[ProxyMode]

class MutualTLSMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DEFAULT_TLS_MODE: _ClassVar[MutualTLSMode]
    STRICT: _ClassVar[MutualTLSMode]
    PERMISSIVE: _ClassVar[MutualTLSMode]

class MeshGatewayMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DEFAULT_GATEWAY_MODE: _ClassVar[MeshGatewayMode]
    NONE: _ClassVar[MeshGatewayMode]
    LOCAL: _ClassVar[MeshGatewayMode]
    REMOTE: _ClassVar[MeshGatewayMode]
DENY: Action
ALLOW: Action
CONSUL: SourceType
DEFAULT_PROXY_MODE: ProxyMode
TRANSPARENT: ProxyMode
DIRECT: ProxyMode
DEFAULT_TLS_MODE: MutualTLSMode
STRICT: MutualTLSMode
PERMISSIVE: MutualTLSMode
DEFAULT_GATEWAY_MODE: MeshGatewayMode
NONE: MeshGatewayMode
LOCAL: MeshGatewayMode
REMOTE: MeshGatewayMode

class ConfigEntry(_message.Message):
    __slots__ = ("kind", "name", "indexes", "mesh", "service_resolver", "ingress_gateway", "service_intentions", "service_defaults", "api_gateway", "bound_api_gateway", "tcp_route", "http_route", "inline_certificate", "jwt_provider", "file_system_certificate")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[ConfigEntry.Kind]
        MESH: _ClassVar[ConfigEntry.Kind]
        SERVICE_RESOLVER: _ClassVar[ConfigEntry.Kind]
        INGRESS_GATEWAY: _ClassVar[ConfigEntry.Kind]
        SERVICE_INTENTIONS: _ClassVar[ConfigEntry.Kind]
        SERVICE_DEFAULTS: _ClassVar[ConfigEntry.Kind]
        INLINE_CERTIFICATE: _ClassVar[ConfigEntry.Kind]
        API_GATEWAY: _ClassVar[ConfigEntry.Kind]
        BOUND_API_GATEWAY: _ClassVar[ConfigEntry.Kind]
        HTTP_ROUTE: _ClassVar[ConfigEntry.Kind]
        TCP_ROUTE: _ClassVar[ConfigEntry.Kind]
        JWT_PROVIDER: _ClassVar[ConfigEntry.Kind]
        FILE_SYSTEM_CERTIFICATE: _ClassVar[ConfigEntry.Kind]
    UNKNOWN: ConfigEntry.Kind
    MESH: ConfigEntry.Kind
    SERVICE_RESOLVER: ConfigEntry.Kind
    INGRESS_GATEWAY: ConfigEntry.Kind
    SERVICE_INTENTIONS: ConfigEntry.Kind
    SERVICE_DEFAULTS: ConfigEntry.Kind
    INLINE_CERTIFICATE: ConfigEntry.Kind
    API_GATEWAY: ConfigEntry.Kind
    BOUND_API_GATEWAY: ConfigEntry.Kind
    HTTP_ROUTE: ConfigEntry.Kind
    TCP_ROUTE: ConfigEntry.Kind
    JWT_PROVIDER: ConfigEntry.Kind
    FILE_SYSTEM_CERTIFICATE: ConfigEntry.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    MESH_FIELD_NUMBER: _ClassVar[int]
    SERVICE_RESOLVER_FIELD_NUMBER: _ClassVar[int]
    INGRESS_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    SERVICE_INTENTIONS_FIELD_NUMBER: _ClassVar[int]
    SERVICE_DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    API_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    BOUND_API_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    TCP_ROUTE_FIELD_NUMBER: _ClassVar[int]
    HTTP_ROUTE_FIELD_NUMBER: _ClassVar[int]
    INLINE_CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    JWT_PROVIDER_FIELD_NUMBER: _ClassVar[int]
    FILE_SYSTEM_CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    kind: ConfigEntry.Kind
    name: str
    indexes: _catalog_pb2.Indexes
    mesh: Mesh
    service_resolver: ServiceResolver
    ingress_gateway: IngressGateway
    service_intentions: ServiceIntentions
    service_defaults: ServiceDefaults
    api_gateway: _edge_pb2.Gateway
    bound_api_gateway: _edge_pb2.BoundGateway
    tcp_route: _edge_pb2.TcpRoute
    http_route: _edge_pb2.HttpRoute
    inline_certificate: _edge_pb2.InlineCertificate
    jwt_provider: JwtProvider
    file_system_certificate: _edge_pb2.InlineCertificate
    def __init__(self, kind: _Optional[_Union[ConfigEntry.Kind, str]] = ..., name: _Optional[str] = ..., indexes: _Optional[_Union[_catalog_pb2.Indexes, _Mapping]] = ..., mesh: _Optional[_Union[Mesh, _Mapping]] = ..., service_resolver: _Optional[_Union[ServiceResolver, _Mapping]] = ..., ingress_gateway: _Optional[_Union[IngressGateway, _Mapping]] = ..., service_intentions: _Optional[_Union[ServiceIntentions, _Mapping]] = ..., service_defaults: _Optional[_Union[ServiceDefaults, _Mapping]] = ..., api_gateway: _Optional[_Union[_edge_pb2.Gateway, _Mapping]] = ..., bound_api_gateway: _Optional[_Union[_edge_pb2.BoundGateway, _Mapping]] = ..., tcp_route: _Optional[_Union[_edge_pb2.TcpRoute, _Mapping]] = ..., http_route: _Optional[_Union[_edge_pb2.HttpRoute, _Mapping]] = ..., inline_certificate: _Optional[_Union[_edge_pb2.InlineCertificate, _Mapping]] = ..., jwt_provider: _Optional[_Union[JwtProvider, _Mapping]] = ..., file_system_certificate: _Optional[_Union[_edge_pb2.InlineCertificate, _Mapping]] = ...) -> None: ...

class Mesh(_message.Message):
    __slots__ = ("transparent_proxy", "tls", "http", "meta", "peering", "allow_enabling_permissive_mutual_tls", "hash", "validate_clusters")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    TRANSPARENT_PROXY_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    HTTP_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    PEERING_FIELD_NUMBER: _ClassVar[int]
    ALLOW_ENABLING_PERMISSIVE_MUTUAL_TLS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    VALIDATE_CLUSTERS_FIELD_NUMBER: _ClassVar[int]
    transparent_proxy: MeshTransparent
    tls: MeshTLS
    http: MeshHTTP
    meta: _containers.ScalarMap[str, str]
    peering: MeshPeering
    allow_enabling_permissive_mutual_tls: bool
    hash: int
    validate_clusters: bool
    def __init__(self, transparent_proxy: _Optional[_Union[MeshTransparent, _Mapping]] = ..., tls: _Optional[_Union[MeshTLS, _Mapping]] = ..., http: _Optional[_Union[MeshHTTP, _Mapping]] = ..., meta: _Optional[_Mapping[str, str]] = ..., peering: _Optional[_Union[MeshPeering, _Mapping]] = ..., allow_enabling_permissive_mutual_tls: _Optional[bool] = ..., hash: _Optional[int] = ..., validate_clusters: _Optional[bool] = ...) -> None: ...

class MeshTransparent(_message.Message):
    __slots__ = ("mesh_destinations_only",)
    MESH_DESTINATIONS_ONLY_FIELD_NUMBER: _ClassVar[int]
    mesh_destinations_only: bool
    def __init__(self, mesh_destinations_only: _Optional[bool] = ...) -> None: ...

class MeshTLS(_message.Message):
    __slots__ = ("incoming", "outgoing")
    INCOMING_FIELD_NUMBER: _ClassVar[int]
    OUTGOING_FIELD_NUMBER: _ClassVar[int]
    incoming: TLS
    outgoing: TLS
    def __init__(self, incoming: _Optional[_Union[TLS, _Mapping]] = ..., outgoing: _Optional[_Union[TLS, _Mapping]] = ...) -> None: ...

class TLS(_message.Message):
    __slots__ = ("tls_min_version", "tls_max_version", "cipher_suites")
    TLS_MIN_VERSION_FIELD_NUMBER: _ClassVar[int]
    TLS_MAX_VERSION_FIELD_NUMBER: _ClassVar[int]
    CIPHER_SUITES_FIELD_NUMBER: _ClassVar[int]
    tls_min_version: str
    tls_max_version: str
    cipher_suites: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, tls_min_version: _Optional[str] = ..., tls_max_version: _Optional[str] = ..., cipher_suites: _Optional[_Iterable[str]] = ...) -> None: ...

class MeshHTTP(_message.Message):
    __slots__ = ("sanitize_x_forwarded_client_cert", "incoming")
    SANITIZE_X_FORWARDED_CLIENT_CERT_FIELD_NUMBER: _ClassVar[int]
    INCOMING_FIELD_NUMBER: _ClassVar[int]
    sanitize_x_forwarded_client_cert: bool
    incoming: IncomingHTTP
    def __init__(self, sanitize_x_forwarded_client_cert: _Optional[bool] = ..., incoming: _Optional[_Union[IncomingHTTP, _Mapping]] = ...) -> None: ...

class IncomingHTTP(_message.Message):
    __slots__ = ("request_normalization",)
    REQUEST_NORMALIZATION_FIELD_NUMBER: _ClassVar[int]
    request_normalization: Normalization
    def __init__(self, request_normalization: _Optional[_Union[Normalization, _Mapping]] = ...) -> None: ...

class Normalization(_message.Message):
    __slots__ = ("insecure_disable_path_normalization", "merge_slashes", "path_with_escaped_slashes_action", "headers_with_underscores_action")
    class Slashes(_message.Message):
        __slots__ = ()
        class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
            __slots__ = ()
            IMPLEMENTATION_SPECIFIC_DEFAULT: _ClassVar[Normalization.Slashes.Action]
            KEEP_UNCHANGED: _ClassVar[Normalization.Slashes.Action]
            REJECT_REQUEST: _ClassVar[Normalization.Slashes.Action]
            UNESCAPE_AND_REDIRECT: _ClassVar[Normalization.Slashes.Action]
            UNESCAPE_AND_FORWARD: _ClassVar[Normalization.Slashes.Action]
        IMPLEMENTATION_SPECIFIC_DEFAULT: Normalization.Slashes.Action
        KEEP_UNCHANGED: Normalization.Slashes.Action
        REJECT_REQUEST: Normalization.Slashes.Action
        UNESCAPE_AND_REDIRECT: Normalization.Slashes.Action
        UNESCAPE_AND_FORWARD: Normalization.Slashes.Action
        def __init__(self) -> None: ...
    class Underscores(_message.Message):
        __slots__ = ()
        class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
            __slots__ = ()
            ALLOW: _ClassVar[Normalization.Underscores.Action]
            REJECT_REQUEST: _ClassVar[Normalization.Underscores.Action]
            DROP_HEADER: _ClassVar[Normalization.Underscores.Action]
        ALLOW: Normalization.Underscores.Action
        REJECT_REQUEST: Normalization.Underscores.Action
        DROP_HEADER: Normalization.Underscores.Action
        def __init__(self) -> None: ...
    INSECURE_DISABLE_PATH_NORMALIZATION_FIELD_NUMBER: _ClassVar[int]
    MERGE_SLASHES_FIELD_NUMBER: _ClassVar[int]
    PATH_WITH_ESCAPED_SLASHES_ACTION_FIELD_NUMBER: _ClassVar[int]
    HEADERS_WITH_UNDERSCORES_ACTION_FIELD_NUMBER: _ClassVar[int]
    insecure_disable_path_normalization: bool
    merge_slashes: bool
    path_with_escaped_slashes_action: Normalization.Slashes.Action
    headers_with_underscores_action: Normalization.Underscores.Action
    def __init__(self, insecure_disable_path_normalization: _Optional[bool] = ..., merge_slashes: _Optional[bool] = ..., path_with_escaped_slashes_action: _Optional[_Union[Normalization.Slashes.Action, str]] = ..., headers_with_underscores_action: _Optional[_Union[Normalization.Underscores.Action, str]] = ...) -> None: ...

class MeshPeering(_message.Message):
    __slots__ = ("peer_through_mesh_gateways",)
    PEER_THROUGH_MESH_GATEWAYS_FIELD_NUMBER: _ClassVar[int]
    peer_through_mesh_gateways: bool
    def __init__(self, peer_through_mesh_gateways: _Optional[bool] = ...) -> None: ...

class ServiceResolver(_message.Message):
    __slots__ = ("default_subset", "subsets", "redirect", "failover", "connect_timeout", "load_balancer", "meta", "request_timeout", "prioritize_by_locality", "hash")
    class SubsetsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Subset
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Subset, _Mapping]] = ...) -> None: ...
    class FailoverEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Failover
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Failover, _Mapping]] = ...) -> None: ...
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DEFAULT_SUBSET_FIELD_NUMBER: _ClassVar[int]
    SUBSETS_FIELD_NUMBER: _ClassVar[int]
    REDIRECT_FIELD_NUMBER: _ClassVar[int]
    FAILOVER_FIELD_NUMBER: _ClassVar[int]
    CONNECT_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    LOAD_BALANCER_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    REQUEST_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    PRIORITIZE_BY_LOCALITY_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    default_subset: str
    subsets: _containers.MessageMap[str, Subset]
    redirect: Redirect
    failover: _containers.MessageMap[str, Failover]
    connect_timeout: _duration_pb2.Duration
    load_balancer: Balancer
    meta: _containers.ScalarMap[str, str]
    request_timeout: _duration_pb2.Duration
    prioritize_by_locality: _catalog_pb2.Mode
    hash: int
    def __init__(self, default_subset: _Optional[str] = ..., subsets: _Optional[_Mapping[str, Subset]] = ..., redirect: _Optional[_Union[Redirect, _Mapping]] = ..., failover: _Optional[_Mapping[str, Failover]] = ..., connect_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., load_balancer: _Optional[_Union[Balancer, _Mapping]] = ..., meta: _Optional[_Mapping[str, str]] = ..., request_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., prioritize_by_locality: _Optional[_Union[_catalog_pb2.Mode, _Mapping]] = ..., hash: _Optional[int] = ...) -> None: ...

class Subset(_message.Message):
    __slots__ = ("filter", "only_passing")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    ONLY_PASSING_FIELD_NUMBER: _ClassVar[int]
    filter: str
    only_passing: bool
    def __init__(self, filter: _Optional[str] = ..., only_passing: _Optional[bool] = ...) -> None: ...

class Redirect(_message.Message):
    __slots__ = ("service", "service_subset", "namespace", "partition", "datacenter", "peer", "sameness_group")
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    SERVICE_SUBSET_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    SAMENESS_GROUP_FIELD_NUMBER: _ClassVar[int]
    service: str
    service_subset: str
    namespace: str
    partition: str
    datacenter: str
    peer: str
    sameness_group: str
    def __init__(self, service: _Optional[str] = ..., service_subset: _Optional[str] = ..., namespace: _Optional[str] = ..., partition: _Optional[str] = ..., datacenter: _Optional[str] = ..., peer: _Optional[str] = ..., sameness_group: _Optional[str] = ...) -> None: ...

class Failover(_message.Message):
    __slots__ = ("service", "service_subset", "namespace", "datacenters", "targets", "policy", "sameness_group")
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    SERVICE_SUBSET_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    DATACENTERS_FIELD_NUMBER: _ClassVar[int]
    TARGETS_FIELD_NUMBER: _ClassVar[int]
    POLICY_FIELD_NUMBER: _ClassVar[int]
    SAMENESS_GROUP_FIELD_NUMBER: _ClassVar[int]
    service: str
    service_subset: str
    namespace: str
    datacenters: _containers.RepeatedScalarFieldContainer[str]
    targets: _containers.RepeatedCompositeFieldContainer[Target]
    policy: FailoverPolicy
    sameness_group: str
    def __init__(self, service: _Optional[str] = ..., service_subset: _Optional[str] = ..., namespace: _Optional[str] = ..., datacenters: _Optional[_Iterable[str]] = ..., targets: _Optional[_Iterable[_Union[Target, _Mapping]]] = ..., policy: _Optional[_Union[FailoverPolicy, _Mapping]] = ..., sameness_group: _Optional[str] = ...) -> None: ...

class Target(_message.Message):
    __slots__ = ("service", "service_subset", "partition", "namespace", "datacenter", "peer")
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    SERVICE_SUBSET_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    service: str
    service_subset: str
    partition: str
    namespace: str
    datacenter: str
    peer: str
    def __init__(self, service: _Optional[str] = ..., service_subset: _Optional[str] = ..., partition: _Optional[str] = ..., namespace: _Optional[str] = ..., datacenter: _Optional[str] = ..., peer: _Optional[str] = ...) -> None: ...

class FailoverPolicy(_message.Message):
    __slots__ = ("mode", "regions")
    MODE_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    mode: str
    regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, mode: _Optional[str] = ..., regions: _Optional[_Iterable[str]] = ...) -> None: ...

class Balancer(_message.Message):
    __slots__ = ("policy", "ring_hash_config", "least_request_config", "hash_policies")
    POLICY_FIELD_NUMBER: _ClassVar[int]
    RING_HASH_CONFIG_FIELD_NUMBER: _ClassVar[int]
    LEAST_REQUEST_CONFIG_FIELD_NUMBER: _ClassVar[int]
    HASH_POLICIES_FIELD_NUMBER: _ClassVar[int]
    policy: str
    ring_hash_config: Ring
    least_request_config: LeastRequest
    hash_policies: _containers.RepeatedCompositeFieldContainer[HashPolicy]
    def __init__(self, policy: _Optional[str] = ..., ring_hash_config: _Optional[_Union[Ring, _Mapping]] = ..., least_request_config: _Optional[_Union[LeastRequest, _Mapping]] = ..., hash_policies: _Optional[_Iterable[_Union[HashPolicy, _Mapping]]] = ...) -> None: ...

class Ring(_message.Message):
    __slots__ = ("minimum_ring_size", "maximum_ring_size")
    MINIMUM_RING_SIZE_FIELD_NUMBER: _ClassVar[int]
    MAXIMUM_RING_SIZE_FIELD_NUMBER: _ClassVar[int]
    minimum_ring_size: int
    maximum_ring_size: int
    def __init__(self, minimum_ring_size: _Optional[int] = ..., maximum_ring_size: _Optional[int] = ...) -> None: ...

class LeastRequest(_message.Message):
    __slots__ = ("choice_count",)
    CHOICE_COUNT_FIELD_NUMBER: _ClassVar[int]
    choice_count: int
    def __init__(self, choice_count: _Optional[int] = ...) -> None: ...

class HashPolicy(_message.Message):
    __slots__ = ("field", "field_value", "cookie_config", "source_ip", "terminal")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    FIELD_VALUE_FIELD_NUMBER: _ClassVar[int]
    COOKIE_CONFIG_FIELD_NUMBER: _ClassVar[int]
    SOURCE_IP_FIELD_NUMBER: _ClassVar[int]
    TERMINAL_FIELD_NUMBER: _ClassVar[int]
    field: str
    field_value: str
    cookie_config: Cookie
    source_ip: bool
    terminal: bool
    def __init__(self, field: _Optional[str] = ..., field_value: _Optional[str] = ..., cookie_config: _Optional[_Union[Cookie, _Mapping]] = ..., source_ip: _Optional[bool] = ..., terminal: _Optional[bool] = ...) -> None: ...

class Cookie(_message.Message):
    __slots__ = ("session", "ttl", "path")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    session: bool
    ttl: _duration_pb2.Duration
    path: str
    def __init__(self, session: _Optional[bool] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., path: _Optional[str] = ...) -> None: ...

class IngressGateway(_message.Message):
    __slots__ = ("tls", "listeners", "meta", "defaults", "hash")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    TLS_FIELD_NUMBER: _ClassVar[int]
    LISTENERS_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    tls: _edge_pb2.GatewayTLS
    listeners: _containers.RepeatedCompositeFieldContainer[IngressListener]
    meta: _containers.ScalarMap[str, str]
    defaults: IngressDefaults
    hash: int
    def __init__(self, tls: _Optional[_Union[_edge_pb2.GatewayTLS, _Mapping]] = ..., listeners: _Optional[_Iterable[_Union[IngressListener, _Mapping]]] = ..., meta: _Optional[_Mapping[str, str]] = ..., defaults: _Optional[_Union[IngressDefaults, _Mapping]] = ..., hash: _Optional[int] = ...) -> None: ...

class IngressListener(_message.Message):
    __slots__ = ("port", "protocol", "services", "tls")
    PORT_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    port: int
    protocol: str
    services: _containers.RepeatedCompositeFieldContainer[IngressService]
    tls: _edge_pb2.GatewayTLS
    def __init__(self, port: _Optional[int] = ..., protocol: _Optional[str] = ..., services: _Optional[_Iterable[_Union[IngressService, _Mapping]]] = ..., tls: _Optional[_Union[_edge_pb2.GatewayTLS, _Mapping]] = ...) -> None: ...

class IngressDefaults(_message.Message):
    __slots__ = ("max_connections", "max_pending_requests", "max_concurrent_requests", "passive_health_check")
    MAX_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    MAX_PENDING_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    MAX_CONCURRENT_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    PASSIVE_HEALTH_CHECK_FIELD_NUMBER: _ClassVar[int]
    max_connections: int
    max_pending_requests: int
    max_concurrent_requests: int
    passive_health_check: Outliers
    def __init__(self, max_connections: _Optional[int] = ..., max_pending_requests: _Optional[int] = ..., max_concurrent_requests: _Optional[int] = ..., passive_health_check: _Optional[_Union[Outliers, _Mapping]] = ...) -> None: ...

class IngressService(_message.Message):
    __slots__ = ("name", "hosts", "tls", "request_headers", "response_headers", "meta", "max_connections", "max_pending_requests", "max_concurrent_requests", "passive_health_check")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    HOSTS_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_HEADERS_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_HEADERS_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    MAX_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    MAX_PENDING_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    MAX_CONCURRENT_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    PASSIVE_HEALTH_CHECK_FIELD_NUMBER: _ClassVar[int]
    name: str
    hosts: _containers.RepeatedScalarFieldContainer[str]
    tls: ServiceTLS
    request_headers: Headers
    response_headers: Headers
    meta: _containers.ScalarMap[str, str]
    max_connections: int
    max_pending_requests: int
    max_concurrent_requests: int
    passive_health_check: Outliers
    def __init__(self, name: _Optional[str] = ..., hosts: _Optional[_Iterable[str]] = ..., tls: _Optional[_Union[ServiceTLS, _Mapping]] = ..., request_headers: _Optional[_Union[Headers, _Mapping]] = ..., response_headers: _Optional[_Union[Headers, _Mapping]] = ..., meta: _Optional[_Mapping[str, str]] = ..., max_connections: _Optional[int] = ..., max_pending_requests: _Optional[int] = ..., max_concurrent_requests: _Optional[int] = ..., passive_health_check: _Optional[_Union[Outliers, _Mapping]] = ...) -> None: ...

class ServiceTLS(_message.Message):
    __slots__ = ("sds",)
    SDS_FIELD_NUMBER: _ClassVar[int]
    sds: _edge_pb2.SDS
    def __init__(self, sds: _Optional[_Union[_edge_pb2.SDS, _Mapping]] = ...) -> None: ...

class Headers(_message.Message):
    __slots__ = ("add", "set", "remove")
    class AddEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class SetEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ADD_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    add: _containers.ScalarMap[str, str]
    set: _containers.ScalarMap[str, str]
    remove: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, add: _Optional[_Mapping[str, str]] = ..., set: _Optional[_Mapping[str, str]] = ..., remove: _Optional[_Iterable[str]] = ...) -> None: ...

class Outliers(_message.Message):
    __slots__ = ("interval", "max_failures", "enforcing_consecutive_5xx", "max_ejection_percent", "base_ejection_time", "enforcing_consecutive_gateway_failure", "consecutive_5xx", "consecutive_gateway_failure")
    INTERVAL_FIELD_NUMBER: _ClassVar[int]
    MAX_FAILURES_FIELD_NUMBER: _ClassVar[int]
    ENFORCING_CONSECUTIVE_5XX_FIELD_NUMBER: _ClassVar[int]
    MAX_EJECTION_PERCENT_FIELD_NUMBER: _ClassVar[int]
    BASE_EJECTION_TIME_FIELD_NUMBER: _ClassVar[int]
    ENFORCING_CONSECUTIVE_GATEWAY_FAILURE_FIELD_NUMBER: _ClassVar[int]
    CONSECUTIVE_5XX_FIELD_NUMBER: _ClassVar[int]
    CONSECUTIVE_GATEWAY_FAILURE_FIELD_NUMBER: _ClassVar[int]
    interval: _duration_pb2.Duration
    max_failures: int
    enforcing_consecutive_5xx: int
    max_ejection_percent: int
    base_ejection_time: _duration_pb2.Duration
    enforcing_consecutive_gateway_failure: int
    consecutive_5xx: int
    consecutive_gateway_failure: int
    def __init__(self, interval: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., max_failures: _Optional[int] = ..., enforcing_consecutive_5xx: _Optional[int] = ..., max_ejection_percent: _Optional[int] = ..., base_ejection_time: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., enforcing_consecutive_gateway_failure: _Optional[int] = ..., consecutive_5xx: _Optional[int] = ..., consecutive_gateway_failure: _Optional[int] = ...) -> None: ...

class ServiceIntentions(_message.Message):
    __slots__ = ("sources", "meta", "jwt", "hash")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    JWT_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    sources: _containers.RepeatedCompositeFieldContainer[Source]
    meta: _containers.ScalarMap[str, str]
    jwt: JWT
    hash: int
    def __init__(self, sources: _Optional[_Iterable[_Union[Source, _Mapping]]] = ..., meta: _Optional[_Mapping[str, str]] = ..., jwt: _Optional[_Union[JWT, _Mapping]] = ..., hash: _Optional[int] = ...) -> None: ...

class Source(_message.Message):
    __slots__ = ("name", "action", "permissions", "precedence", "legacy_id", "type", "description", "legacy_meta", "legacy_create_time", "legacy_update_time", "peer", "sameness_group")
    class LegacyMetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    PERMISSIONS_FIELD_NUMBER: _ClassVar[int]
    PRECEDENCE_FIELD_NUMBER: _ClassVar[int]
    LEGACY_ID_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    LEGACY_META_FIELD_NUMBER: _ClassVar[int]
    LEGACY_CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    LEGACY_UPDATE_TIME_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    SAMENESS_GROUP_FIELD_NUMBER: _ClassVar[int]
    name: str
    action: Action
    permissions: _containers.RepeatedCompositeFieldContainer[Permission]
    precedence: int
    legacy_id: str
    type: SourceType
    description: str
    legacy_meta: _containers.ScalarMap[str, str]
    legacy_create_time: _timestamp_pb2.Timestamp
    legacy_update_time: _timestamp_pb2.Timestamp
    peer: str
    sameness_group: str
    def __init__(self, name: _Optional[str] = ..., action: _Optional[_Union[Action, str]] = ..., permissions: _Optional[_Iterable[_Union[Permission, _Mapping]]] = ..., precedence: _Optional[int] = ..., legacy_id: _Optional[str] = ..., type: _Optional[_Union[SourceType, str]] = ..., description: _Optional[str] = ..., legacy_meta: _Optional[_Mapping[str, str]] = ..., legacy_create_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., legacy_update_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., peer: _Optional[str] = ..., sameness_group: _Optional[str] = ...) -> None: ...

class Permission(_message.Message):
    __slots__ = ("action", "http", "jwt")
    ACTION_FIELD_NUMBER: _ClassVar[int]
    HTTP_FIELD_NUMBER: _ClassVar[int]
    JWT_FIELD_NUMBER: _ClassVar[int]
    action: Action
    http: HTTPPermission
    jwt: JWT
    def __init__(self, action: _Optional[_Union[Action, str]] = ..., http: _Optional[_Union[HTTPPermission, _Mapping]] = ..., jwt: _Optional[_Union[JWT, _Mapping]] = ...) -> None: ...

class HTTPPermission(_message.Message):
    __slots__ = ("path_exact", "path_prefix", "path_regex", "header", "methods")
    PATH_EXACT_FIELD_NUMBER: _ClassVar[int]
    PATH_PREFIX_FIELD_NUMBER: _ClassVar[int]
    PATH_REGEX_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    METHODS_FIELD_NUMBER: _ClassVar[int]
    path_exact: str
    path_prefix: str
    path_regex: str
    header: _containers.RepeatedCompositeFieldContainer[HeaderPermission]
    methods: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, path_exact: _Optional[str] = ..., path_prefix: _Optional[str] = ..., path_regex: _Optional[str] = ..., header: _Optional[_Iterable[_Union[HeaderPermission, _Mapping]]] = ..., methods: _Optional[_Iterable[str]] = ...) -> None: ...

class HeaderPermission(_message.Message):
    __slots__ = ("name", "present", "exact", "prefix", "suffix", "regex", "invert", "contains", "ignore_case")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PRESENT_FIELD_NUMBER: _ClassVar[int]
    EXACT_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    SUFFIX_FIELD_NUMBER: _ClassVar[int]
    REGEX_FIELD_NUMBER: _ClassVar[int]
    INVERT_FIELD_NUMBER: _ClassVar[int]
    CONTAINS_FIELD_NUMBER: _ClassVar[int]
    IGNORE_CASE_FIELD_NUMBER: _ClassVar[int]
    name: str
    present: bool
    exact: str
    prefix: str
    suffix: str
    regex: str
    invert: bool
    contains: str
    ignore_case: bool
    def __init__(self, name: _Optional[str] = ..., present: _Optional[bool] = ..., exact: _Optional[str] = ..., prefix: _Optional[str] = ..., suffix: _Optional[str] = ..., regex: _Optional[str] = ..., invert: _Optional[bool] = ..., contains: _Optional[str] = ..., ignore_case: _Optional[bool] = ...) -> None: ...

class JWT(_message.Message):
    __slots__ = ("providers",)
    PROVIDERS_FIELD_NUMBER: _ClassVar[int]
    providers: _containers.RepeatedCompositeFieldContainer[RequiredProvider]
    def __init__(self, providers: _Optional[_Iterable[_Union[RequiredProvider, _Mapping]]] = ...) -> None: ...

class RequiredProvider(_message.Message):
    __slots__ = ("name", "verify_claims")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERIFY_CLAIMS_FIELD_NUMBER: _ClassVar[int]
    name: str
    verify_claims: _containers.RepeatedCompositeFieldContainer[Claim]
    def __init__(self, name: _Optional[str] = ..., verify_claims: _Optional[_Iterable[_Union[Claim, _Mapping]]] = ...) -> None: ...

class Claim(_message.Message):
    __slots__ = ("path", "value")
    PATH_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    path: _containers.RepeatedScalarFieldContainer[str]
    value: str
    def __init__(self, path: _Optional[_Iterable[str]] = ..., value: _Optional[str] = ...) -> None: ...

class ServiceDefaults(_message.Message):
    __slots__ = ("protocol", "mode", "transparent_proxy", "mesh_gateway", "expose", "external_sni", "upstream_config", "destination", "max_inbound_connections", "local_connect_timeout_ms", "local_request_timeout_ms", "balance_inbound_connections", "meta", "envoy_extensions", "mutual_tls_mode", "hash", "max_request_headers_kb")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    TRANSPARENT_PROXY_FIELD_NUMBER: _ClassVar[int]
    MESH_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    EXPOSE_FIELD_NUMBER: _ClassVar[int]
    EXTERNAL_SNI_FIELD_NUMBER: _ClassVar[int]
    UPSTREAM_CONFIG_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    MAX_INBOUND_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_CONNECT_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_REQUEST_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    BALANCE_INBOUND_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    ENVOY_EXTENSIONS_FIELD_NUMBER: _ClassVar[int]
    MUTUAL_TLS_MODE_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    MAX_REQUEST_HEADERS_KB_FIELD_NUMBER: _ClassVar[int]
    protocol: str
    mode: ProxyMode
    transparent_proxy: _catalog_pb2.Transparent
    mesh_gateway: GatewayMode
    expose: _catalog_pb2.Expose
    external_sni: str
    upstream_config: Upstreams
    destination: Destination
    max_inbound_connections: int
    local_connect_timeout_ms: int
    local_request_timeout_ms: int
    balance_inbound_connections: str
    meta: _containers.ScalarMap[str, str]
    envoy_extensions: _containers.RepeatedCompositeFieldContainer[_catalog_pb2.Extension]
    mutual_tls_mode: MutualTLSMode
    hash: int
    max_request_headers_kb: int
    def __init__(self, protocol: _Optional[str] = ..., mode: _Optional[_Union[ProxyMode, str]] = ..., transparent_proxy: _Optional[_Union[_catalog_pb2.Transparent, _Mapping]] = ..., mesh_gateway: _Optional[_Union[GatewayMode, _Mapping]] = ..., expose: _Optional[_Union[_catalog_pb2.Expose, _Mapping]] = ..., external_sni: _Optional[str] = ..., upstream_config: _Optional[_Union[Upstreams, _Mapping]] = ..., destination: _Optional[_Union[Destination, _Mapping]] = ..., max_inbound_connections: _Optional[int] = ..., local_connect_timeout_ms: _Optional[int] = ..., local_request_timeout_ms: _Optional[int] = ..., balance_inbound_connections: _Optional[str] = ..., meta: _Optional[_Mapping[str, str]] = ..., envoy_extensions: _Optional[_Iterable[_Union[_catalog_pb2.Extension, _Mapping]]] = ..., mutual_tls_mode: _Optional[_Union[MutualTLSMode, str]] = ..., hash: _Optional[int] = ..., max_request_headers_kb: _Optional[int] = ...) -> None: ...

class GatewayMode(_message.Message):
    __slots__ = ("mode",)
    MODE_FIELD_NUMBER: _ClassVar[int]
    mode: MeshGatewayMode
    def __init__(self, mode: _Optional[_Union[MeshGatewayMode, str]] = ...) -> None: ...

class Upstreams(_message.Message):
    __slots__ = ("overrides", "defaults")
    OVERRIDES_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    overrides: _containers.RepeatedCompositeFieldContainer[UpstreamSettings]
    defaults: UpstreamSettings
    def __init__(self, overrides: _Optional[_Iterable[_Union[UpstreamSettings, _Mapping]]] = ..., defaults: _Optional[_Union[UpstreamSettings, _Mapping]] = ...) -> None: ...

class UpstreamSettings(_message.Message):
    __slots__ = ("name", "envoy_listener_json", "envoy_cluster_json", "protocol", "connect_timeout_ms", "limits", "passive_health_check", "mesh_gateway", "balance_outbound_connections", "peer")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ENVOY_LISTENER_JSON_FIELD_NUMBER: _ClassVar[int]
    ENVOY_CLUSTER_JSON_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    CONNECT_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    PASSIVE_HEALTH_CHECK_FIELD_NUMBER: _ClassVar[int]
    MESH_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    BALANCE_OUTBOUND_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    name: str
    envoy_listener_json: str
    envoy_cluster_json: str
    protocol: str
    connect_timeout_ms: int
    limits: _edge_pb2.Limits
    passive_health_check: Outliers
    mesh_gateway: GatewayMode
    balance_outbound_connections: str
    peer: str
    def __init__(self, name: _Optional[str] = ..., envoy_listener_json: _Optional[str] = ..., envoy_cluster_json: _Optional[str] = ..., protocol: _Optional[str] = ..., connect_timeout_ms: _Optional[int] = ..., limits: _Optional[_Union[_edge_pb2.Limits, _Mapping]] = ..., passive_health_check: _Optional[_Union[Outliers, _Mapping]] = ..., mesh_gateway: _Optional[_Union[GatewayMode, _Mapping]] = ..., balance_outbound_connections: _Optional[str] = ..., peer: _Optional[str] = ...) -> None: ...

class Destination(_message.Message):
    __slots__ = ("addresses", "port")
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    addresses: _containers.RepeatedScalarFieldContainer[str]
    port: int
    def __init__(self, addresses: _Optional[_Iterable[str]] = ..., port: _Optional[int] = ...) -> None: ...

class JwtProvider(_message.Message):
    __slots__ = ("json_web_key_set", "issuer", "audiences", "locations", "forwarding", "cache_config", "meta", "clock_skew_seconds", "hash")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    JSON_WEB_KEY_SET_FIELD_NUMBER: _ClassVar[int]
    ISSUER_FIELD_NUMBER: _ClassVar[int]
    AUDIENCES_FIELD_NUMBER: _ClassVar[int]
    LOCATIONS_FIELD_NUMBER: _ClassVar[int]
    FORWARDING_FIELD_NUMBER: _ClassVar[int]
    CACHE_CONFIG_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    CLOCK_SKEW_SECONDS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    json_web_key_set: KeySet
    issuer: str
    audiences: _containers.RepeatedScalarFieldContainer[str]
    locations: _containers.RepeatedCompositeFieldContainer[Location]
    forwarding: Forwarding
    cache_config: Cache
    meta: _containers.ScalarMap[str, str]
    clock_skew_seconds: int
    hash: int
    def __init__(self, json_web_key_set: _Optional[_Union[KeySet, _Mapping]] = ..., issuer: _Optional[str] = ..., audiences: _Optional[_Iterable[str]] = ..., locations: _Optional[_Iterable[_Union[Location, _Mapping]]] = ..., forwarding: _Optional[_Union[Forwarding, _Mapping]] = ..., cache_config: _Optional[_Union[Cache, _Mapping]] = ..., meta: _Optional[_Mapping[str, str]] = ..., clock_skew_seconds: _Optional[int] = ..., hash: _Optional[int] = ...) -> None: ...

class KeySet(_message.Message):
    __slots__ = ("local", "remote")
    LOCAL_FIELD_NUMBER: _ClassVar[int]
    REMOTE_FIELD_NUMBER: _ClassVar[int]
    local: LocalKeys
    remote: RemoteKeys
    def __init__(self, local: _Optional[_Union[LocalKeys, _Mapping]] = ..., remote: _Optional[_Union[RemoteKeys, _Mapping]] = ...) -> None: ...

class LocalKeys(_message.Message):
    __slots__ = ("jwks", "filename")
    JWKS_FIELD_NUMBER: _ClassVar[int]
    FILENAME_FIELD_NUMBER: _ClassVar[int]
    jwks: str
    filename: str
    def __init__(self, jwks: _Optional[str] = ..., filename: _Optional[str] = ...) -> None: ...

class RemoteKeys(_message.Message):
    __slots__ = ("uri", "request_timeout_ms", "cache_duration", "fetch_asynchronously", "retry_policy", "jwks_cluster", "use_sni")
    URI_FIELD_NUMBER: _ClassVar[int]
    REQUEST_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    CACHE_DURATION_FIELD_NUMBER: _ClassVar[int]
    FETCH_ASYNCHRONOUSLY_FIELD_NUMBER: _ClassVar[int]
    RETRY_POLICY_FIELD_NUMBER: _ClassVar[int]
    JWKS_CLUSTER_FIELD_NUMBER: _ClassVar[int]
    USE_SNI_FIELD_NUMBER: _ClassVar[int]
    uri: str
    request_timeout_ms: int
    cache_duration: _duration_pb2.Duration
    fetch_asynchronously: bool
    retry_policy: Retries
    jwks_cluster: KeyCluster
    use_sni: bool
    def __init__(self, uri: _Optional[str] = ..., request_timeout_ms: _Optional[int] = ..., cache_duration: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., fetch_asynchronously: _Optional[bool] = ..., retry_policy: _Optional[_Union[Retries, _Mapping]] = ..., jwks_cluster: _Optional[_Union[KeyCluster, _Mapping]] = ..., use_sni: _Optional[bool] = ...) -> None: ...

class Retries(_message.Message):
    __slots__ = ("num_retries", "retry_policy_back_off")
    NUM_RETRIES_FIELD_NUMBER: _ClassVar[int]
    RETRY_POLICY_BACK_OFF_FIELD_NUMBER: _ClassVar[int]
    num_retries: int
    retry_policy_back_off: BackOff
    def __init__(self, num_retries: _Optional[int] = ..., retry_policy_back_off: _Optional[_Union[BackOff, _Mapping]] = ...) -> None: ...

class BackOff(_message.Message):
    __slots__ = ("base_interval", "max_interval")
    BASE_INTERVAL_FIELD_NUMBER: _ClassVar[int]
    MAX_INTERVAL_FIELD_NUMBER: _ClassVar[int]
    base_interval: _duration_pb2.Duration
    max_interval: _duration_pb2.Duration
    def __init__(self, base_interval: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., max_interval: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class KeyCluster(_message.Message):
    __slots__ = ("discovery_type", "tls_certificates", "connect_timeout")
    DISCOVERY_TYPE_FIELD_NUMBER: _ClassVar[int]
    TLS_CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    CONNECT_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    discovery_type: str
    tls_certificates: KeyTLS
    connect_timeout: _duration_pb2.Duration
    def __init__(self, discovery_type: _Optional[str] = ..., tls_certificates: _Optional[_Union[KeyTLS, _Mapping]] = ..., connect_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class KeyTLS(_message.Message):
    __slots__ = ("ca_certificate_provider_instance", "trusted_ca")
    CA_CERTIFICATE_PROVIDER_INSTANCE_FIELD_NUMBER: _ClassVar[int]
    TRUSTED_CA_FIELD_NUMBER: _ClassVar[int]
    ca_certificate_provider_instance: CAProvider
    trusted_ca: TrustedCA
    def __init__(self, ca_certificate_provider_instance: _Optional[_Union[CAProvider, _Mapping]] = ..., trusted_ca: _Optional[_Union[TrustedCA, _Mapping]] = ...) -> None: ...

class CAProvider(_message.Message):
    __slots__ = ("instance_name", "certificate_name")
    INSTANCE_NAME_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_NAME_FIELD_NUMBER: _ClassVar[int]
    instance_name: str
    certificate_name: str
    def __init__(self, instance_name: _Optional[str] = ..., certificate_name: _Optional[str] = ...) -> None: ...

class TrustedCA(_message.Message):
    __slots__ = ("filename", "environment_variable", "inline_string", "inline_bytes")
    FILENAME_FIELD_NUMBER: _ClassVar[int]
    ENVIRONMENT_VARIABLE_FIELD_NUMBER: _ClassVar[int]
    INLINE_STRING_FIELD_NUMBER: _ClassVar[int]
    INLINE_BYTES_FIELD_NUMBER: _ClassVar[int]
    filename: str
    environment_variable: str
    inline_string: str
    inline_bytes: bytes
    def __init__(self, filename: _Optional[str] = ..., environment_variable: _Optional[str] = ..., inline_string: _Optional[str] = ..., inline_bytes: _Optional[bytes] = ...) -> None: ...

class Location(_message.Message):
    __slots__ = ("header", "query_param", "cookie")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    QUERY_PARAM_FIELD_NUMBER: _ClassVar[int]
    COOKIE_FIELD_NUMBER: _ClassVar[int]
    header: HeaderLocation
    query_param: NamedLocation
    cookie: NamedLocation
    def __init__(self, header: _Optional[_Union[HeaderLocation, _Mapping]] = ..., query_param: _Optional[_Union[NamedLocation, _Mapping]] = ..., cookie: _Optional[_Union[NamedLocation, _Mapping]] = ...) -> None: ...

class HeaderLocation(_message.Message):
    __slots__ = ("name", "value_prefix", "forward")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_PREFIX_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    name: str
    value_prefix: str
    forward: bool
    def __init__(self, name: _Optional[str] = ..., value_prefix: _Optional[str] = ..., forward: _Optional[bool] = ...) -> None: ...

class NamedLocation(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class Forwarding(_message.Message):
    __slots__ = ("header_name", "pad_forward_payload_header")
    HEADER_NAME_FIELD_NUMBER: _ClassVar[int]
    PAD_FORWARD_PAYLOAD_HEADER_FIELD_NUMBER: _ClassVar[int]
    header_name: str
    pad_forward_payload_header: bool
    def __init__(self, header_name: _Optional[str] = ..., pad_forward_payload_header: _Optional[bool] = ...) -> None: ...

class Cache(_message.Message):
    __slots__ = ("size",)
    SIZE_FIELD_NUMBER: _ClassVar[int]
    size: int
    def __init__(self, size: _Optional[int] = ...) -> None: ...
