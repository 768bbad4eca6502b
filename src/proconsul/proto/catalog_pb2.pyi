import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import struct_pb2 as _struct_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Instance(_message.Message):
    __slots__ = ("node", "service", "checks")
    NODE_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    node: Node
    service: Service
    checks: _containers.RepeatedCompositeFieldContainer[Check]
    def __init__(self, node: _Optional[_Union[Node, _Mapping]] = ..., service: _Optional[_Union[Service, _Mapping]] = ..., checks: _Optional[_Iterable[_Union[Check, _Mapping]]] = ...) -> None: ...

class Indexes(_message.Message):
    __slots__ = ("create_index", "modify_index")
    CREATE_INDEX_FIELD_NUMBER: _ClassVar[int]
    MODIFY_INDEX_FIELD_NUMBER: _ClassVar[int]
    create_index: int
    modify_index: int
    def __init__(self, create_index: _Optional[int] = ..., modify_index: _Optional[int] = ...) -> None: ...

class Node(_message.Message):
    __slots__ = ("id", "node", "address", "datacenter", "tagged_addresses", "meta", "indexes", "partition", "peer_name", "locality")
    class TaggedAddressesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    TAGGED_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    PEER_NAME_FIELD_NUMBER: _ClassVar[int]
    LOCALITY_FIELD_NUMBER: _ClassVar[int]
    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: _containers.ScalarMap[str, str]
    meta: _containers.ScalarMap[str, str]
    indexes: Indexes
    partition: str
    peer_name: str
    locality: Locality
    def __init__(self, id: _Optional[str] = ..., node: _Optional[str] = ..., address: _Optional[str] = ..., datacenter: _Optional[str] = ..., tagged_addresses: _Optional[_Mapping[str, str]] = ..., meta: _Optional[_Mapping[str, str]] = ..., indexes: _Optional[_Union[Indexes, _Mapping]] = ..., partition: _Optional[str] = ..., peer_name: _Optional[str] = ..., locality: _Optional[_Union[Locality, _Mapping]] = ...) -> None: ...

class Locality(_message.Message):
    __slots__ = ("region", "zone")
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    region: str
    zone: str
    def __init__(self, region: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...

class Service(_message.Message):
    __slots__ = ("kind", "id", "service", "tags", "address", "meta", "port", "weights", "enable_tag_override", "proxy", "connect", "locally_registered_as_sidecar", "indexes", "tagged_addresses", "socket_path", "peer_name", "locality", "ports")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class TaggedAddressesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Address
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Address, _Mapping]] = ...) -> None: ...
    KIND_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    ENABLE_TAG_OVERRIDE_FIELD_NUMBER: _ClassVar[int]
    PROXY_FIELD_NUMBER: _ClassVar[int]
    CONNECT_FIELD_NUMBER: _ClassVar[int]
    LOCALLY_REGISTERED_AS_SIDECAR_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    TAGGED_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    SOCKET_PATH_FIELD_NUMBER: _ClassVar[int]
    PEER_NAME_FIELD_NUMBER: _ClassVar[int]
    LOCALITY_FIELD_NUMBER: _ClassVar[int]
    PORTS_FIELD_NUMBER: _ClassVar[int]
    kind: str
    id: str
    service: str
    tags: _containers.RepeatedScalarFieldContainer[str]
    address: str
    meta: _containers.ScalarMap[str, str]
    port: int
    weights: Weights
    enable_tag_override: bool
    proxy: Proxy
    connect: Connect
    locally_registered_as_sidecar: bool
    indexes: Indexes
    tagged_addresses: _containers.MessageMap[str, Address]
    socket_path: str
    peer_name: str
    locality: Locality
    ports: _containers.RepeatedCompositeFieldContainer[NamedPort]
    def __init__(self, kind: _Optional[str] = ..., id: _Optional[str] = ..., service: _Optional[str] = ..., tags: _Optional[_Iterable[str]] = ..., address: _Optional[str] = ..., meta: _Optional[_Mapping[str, str]] = ..., port: _Optional[int] = ..., weights: _Optional[_Union[Weights, _Mapping]] = ..., enable_tag_override: _Optional[bool] = ..., proxy: _Optional[_Union[Proxy, _Mapping]] = ..., connect: _Optional[_Union[Connect, _Mapping]] = ..., locally_registered_as_sidecar: _Optional[bool] = ..., indexes: _Optional[_Union[Indexes, _Mapping]] = ..., tagged_addresses: _Optional[_Mapping[str, Address]] = ..., socket_path: _Optional[str] = ..., peer_name: _Optional[str] = ..., locality: _Optional[_Union[Locality, _Mapping]] = ..., ports: _Optional[_Iterable[_Union[NamedPort, _Mapping]]] = ...) -> None: ...

class NamedPort(_message.Message):
    __slots__ = ("port", "name", "default")
    PORT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_FIELD_NUMBER: _ClassVar[int]
    port: int
    name: str
    default: bool
    def __init__(self, port: _Optional[int] = ..., name: _Optional[str] = ..., default: _Optional[bool] = ...) -> None: ...

class Weights(_message.Message):
    __slots__ = ("passing", "warning")
    PASSING_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    passing: int
    warning: int
    def __init__(self, passing: _Optional[int] = ..., warning: _Optional[int] = ...) -> None: ...

class Address(_message.Message):
    __slots__ = ("address", "port")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    address: str
    port: int
    def __init__(self, address: _Optional[str] = ..., port: _Optional[int] = ...) -> None: ...

class Connect(_message.Message):
    __slots__ = ("native", "peer_meta")
    NATIVE_FIELD_NUMBER: _ClassVar[int]
    PEER_META_FIELD_NUMBER: _ClassVar[int]
    native: bool
    peer_meta: PeerMeta
    def __init__(self, native: _Optional[bool] = ..., peer_meta: _Optional[_Union[PeerMeta, _Mapping]] = ...) -> None: ...

class PeerMeta(_message.Message):
    __slots__ = ("sni", "spiffe_id", "protocol")
    SNI_FIELD_NUMBER: _ClassVar[int]
    SPIFFE_ID_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    sni: _containers.RepeatedScalarFieldContainer[str]
    spiffe_id: _containers.RepeatedScalarFieldContainer[str]
    protocol: str
    def __init__(self, sni: _Optional[_Iterable[str]] = ..., spiffe_id: _Optional[_Iterable[str]] = ..., protocol: _Optional[str] = ...) -> None: ...

class Proxy(_message.Message):
    __slots__ = ("destination_service_name", "destination_service_id", "local_service_address", "local_service_port", "config", "upstreams", "mesh_gateway", "expose", "mode", "transparent_proxy", "local_service_socket_path", "envoy_extensions", "access_logs")
    DESTINATION_SERVICE_NAME_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_SERVICE_ID_FIELD_NUMBER: _ClassVar[int]
    LOCAL_SERVICE_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_SERVICE_PORT_FIELD_NUMBER: _ClassVar[int]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    UPSTREAMS_FIELD_NUMBER: _ClassVar[int]
    MESH_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    EXPOSE_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    TRANSPARENT_PROXY_FIELD_NUMBER: _ClassVar[int]
    LOCAL_SERVICE_SOCKET_PATH_FIELD_NUMBER: _ClassVar[int]
    ENVOY_EXTENSIONS_FIELD_NUMBER: _ClassVar[int]
    ACCESS_LOGS_FIELD_NUMBER: _ClassVar[int]
    destination_service_name: str
    destination_service_id: str
    local_service_address: str
    local_service_port: int
    config: _struct_pb2.Struct
    upstreams: _containers.RepeatedCompositeFieldContainer[Upstream]
    mesh_gateway: Mode
    expose: Expose
    mode: str
    transparent_proxy: Transparent
    local_service_socket_path: str
    envoy_extensions: _containers.RepeatedCompositeFieldContainer[Extension]
    access_logs: AccessLogs
    def __init__(self, destination_service_name: _Optional[str] = ..., destination_service_id: _Optional[str] = ..., local_service_address: _Optional[str] = ..., local_service_port: _Optional[int] = ..., config: _Optional[_Union[_struct_pb2.Struct, _Mapping]] = ..., upstreams: _Optional[_Iterable[_Union[Upstream, _Mapping]]] = ..., mesh_gateway: _Optional[_Union[Mode, _Mapping]] = ..., expose: _Optional[_Union[Expose, _Mapping]] = ..., mode: _Optional[str] = ..., transparent_proxy: _Optional[_Union[Transparent, _Mapping]] = ..., local_service_socket_path: _Optional[str] = ..., envoy_extensions: _Optional[_Iterable[_Union[Extension, _Mapping]]] = ..., access_logs: _Optional[_Union[AccessLogs, _Mapping]] = ...) -> None: ...

class Upstream(_message.Message):
    __slots__ = ("destination_type", "destination_namespace", "destination_name", "datacenter", "local_bind_address", "local_bind_port", "config", "mesh_gateway", "centrally_configured", "local_bind_socket_path", "local_bind_socket_mode", "destination_partition", "destination_peer")
    DESTINATION_TYPE_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_NAME_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    LOCAL_BIND_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_BIND_PORT_FIELD_NUMBER: _ClassVar[int]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    MESH_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    CENTRALLY_CONFIGURED_FIELD_NUMBER: _ClassVar[int]
    LOCAL_BIND_SOCKET_PATH_FIELD_NUMBER: _ClassVar[int]
    LOCAL_BIND_SOCKET_MODE_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_PARTITION_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_PEER_FIELD_NUMBER: _ClassVar[int]
    destination_type: str
    destination_namespace: str
    destination_name: str
    datacenter: str
    local_bind_address: str
    local_bind_port: int
    config: _struct_pb2.Struct
    mesh_gateway: Mode
    centrally_configured: bool
    local_bind_socket_path: str
    local_bind_socket_mode: str
    destination_partition: str
    destination_peer: str
    def __init__(self, destination_type: _Optional[str] = ..., destination_namespace: _Optional[str] = ..., destination_name: _Optional[str] = ..., datacenter: _Optional[str] = ..., local_bind_address: _Optional[str] = ..., local_bind_port: _Optional[int] = ..., config: _Optional[_Union[_struct_pb2.Struct, _Mapping]] = ..., mesh_gateway: _Optional[_Union[Mode, _Mapping]] = ..., centrally_configured: _Optional[bool] = ..., local_bind_socket_path: _Optional[str] = ..., local_bind_socket_mode: _Optional[str] = ..., destination_partition: _Optional[str] = ..., destination_peer: _Optional[str] = ...) -> None: ...

class Mode(_message.Message):
    __slots__ = ("mode",)
    MODE_FIELD_NUMBER: _ClassVar[int]
    mode: str
    def __init__(self, mode: _Optional[str] = ...) -> None: ...

class Expose(_message.Message):
    __slots__ = ("checks", "paths")
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    PATHS_FIELD_NUMBER: _ClassVar[int]
    checks: bool
    paths: _containers.RepeatedCompositeFieldContainer[ExposePath]
    def __init__(self, checks: _Optional[bool] = ..., paths: _Optional[_Iterable[_Union[ExposePath, _Mapping]]] = ...) -> None: ...

class ExposePath(_message.Message):
    __slots__ = ("listener_port", "path", "local_path_port", "protocol", "parsed_from_check")
    LISTENER_PORT_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    LOCAL_PATH_PORT_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    PARSED_FROM_CHECK_FIELD_NUMBER: _ClassVar[int]
    listener_port: int
    path: str
    local_path_port: int
    protocol: str
    parsed_from_check: bool
    def __init__(self, listener_port: _Optional[int] = ..., path: _Optional[str] = ..., local_path_port: _Optional[int] = ..., protocol: _Optional[str] = ..., parsed_from_check: _Optional[bool] = ...) -> None: ...

class Transparent(_message.Message):
    __slots__ = ("outbound_listener_port", "dialed_directly")
    OUTBOUND_LISTENER_PORT_FIELD_NUMBER: _ClassVar[int]
    DIALED_DIRECTLY_FIELD_NUMBER: _ClassVar[int]
    outbound_listener_port: int
    dialed_directly: bool
    def __init__(self, outbound_listener_port: _Optional[int] = ..., dialed_directly: _Optional[bool] = ...) -> None: ...

class Extension(_message.Message):
    __slots__ = ("name", "required", "arguments", "consul_version", "envoy_version")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    CONSUL_VERSION_FIELD_NUMBER: _ClassVar[int]
    ENVOY_VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    required: bool
    arguments: _struct_pb2.Struct
    consul_version: str
    envoy_version: str
    def __init__(self, name: _Optional[str] = ..., required: _Optional[bool] = ..., arguments: _Optional[_Union[_struct_pb2.Struct, _Mapping]] = ..., consul_version: _Optional[str] = ..., envoy_version: _Optional[str] = ...) -> None: ...

class AccessLogs(_message.Message):
    __slots__ = ("enabled", "disable_listener_logs", "type", "path", "json_format", "text_format")
    ENABLED_FIELD_NUMBER: _ClassVar[int]
    DISABLE_LISTENER_LOGS_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    JSON_FORMAT_FIELD_NUMBER: _ClassVar[int]
    TEXT_FORMAT_FIELD_NUMBER: _ClassVar[int]
    enabled: bool
    disable_listener_logs: bool
    type: str
    path: str
    json_format: str
    text_format: str
    def __init__(self, enabled: _Optional[bool] = ..., disable_listener_logs: _Optional[bool] = ..., type: _Optional[str] = ..., path: _Optional[str] = ..., json_format: _Optional[str] = ..., text_format: _Optional[str] = ...) -> None: ...

class Check(_message.Message):
    __slots__ = ("node", "check_id", "name", "status", "notes", "output", "service_id", "service_name", "service_tags", "definition", "indexes", "type", "exposed_port", "interval", "timeout", "peer_name")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CHECK_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ID_FIELD_NUMBER: _ClassVar[int]
    SERVICE_NAME_FIELD_NUMBER: _ClassVar[int]
    SERVICE_TAGS_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    EXPOSED_PORT_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    PEER_NAME_FIELD_NUMBER: _ClassVar[int]
    node: str
    check_id: str
    name: str
    status: str
    notes: str
    output: str
    service_id: str
    service_name: str
    service_tags: _containers.RepeatedScalarFieldContainer[str]
    definition: Definition
    indexes: Indexes
    type: str
    exposed_port: int
    interval: str
    timeout: str
    peer_name: str
    def __init__(self, node: _Optional[str] = ..., check_id: _Optional[str] = ..., name: _Optional[str] = ..., status: _Optional[str] = ..., notes: _Optional[str] = ..., output: _Optional[str] = ..., service_id: _Optional[str] = ..., service_name: _Optional[str] = ..., service_tags: _Optional[_Iterable[str]] = ..., definition: _Optional[_Union[Definition, _Mapping]] = ..., indexes: _Optional[_Union[Indexes, _Mapping]] = ..., type: _Optional[str] = ..., exposed_port: _Optional[int] = ..., interval: _Optional[str] = ..., timeout: _Optional[str] = ..., peer_name: _Optional[str] = ...) -> None: ...

class Definition(_message.Message):
    __slots__ = ("http", "tls_skip_verify", "header", "method", "tcp", "interval", "timeout", "deregister_critical_service_after", "output_max_size", "script_args", "docker_container_id", "shell", "grpc", "grpc_use_tls", "alias_node", "alias_service", "ttl", "body", "tls_server_name", "h2ping", "h2ping_use_tls", "disable_redirects", "udp", "os_service", "tcp_use_tls")
    class HeaderEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Strings
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Strings, _Mapping]] = ...) -> None: ...
    HTTP_FIELD_NUMBER: _ClassVar[int]
    TLS_SKIP_VERIFY_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    METHOD_FIELD_NUMBER: _ClassVar[int]
    TCP_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    DEREGISTER_CRITICAL_SERVICE_AFTER_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_MAX_SIZE_FIELD_NUMBER: _ClassVar[int]
    SCRIPT_ARGS_FIELD_NUMBER: _ClassVar[int]
    DOCKER_CONTAINER_ID_FIELD_NUMBER: _ClassVar[int]
    SHELL_FIELD_NUMBER: _ClassVar[int]
    GRPC_FIELD_NUMBER: _ClassVar[int]
    GRPC_USE_TLS_FIELD_NUMBER: _ClassVar[int]
    ALIAS_NODE_FIELD_NUMBER: _ClassVar[int]
    ALIAS_SERVICE_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    TLS_SERVER_NAME_FIELD_NUMBER: _ClassVar[int]
    H2PING_FIELD_NUMBER: _ClassVar[int]
    H2PING_USE_TLS_FIELD_NUMBER: _ClassVar[int]
    DISABLE_REDIRECTS_FIELD_NUMBER: _ClassVar[int]
    UDP_FIELD_NUMBER: _ClassVar[int]
    OS_SERVICE_FIELD_NUMBER: _ClassVar[int]
    TCP_USE_TLS_FIELD_NUMBER: _ClassVar[int]
    http: str
    tls_skip_verify: bool
    header: _containers.MessageMap[str, Strings]
    method: str
    tcp: str
    interval: _duration_pb2.Duration
    timeout: _duration_pb2.Duration
    deregister_critical_service_after: _duration_pb2.Duration
    output_max_size: int
    script_args: _containers.RepeatedScalarFieldContainer[str]
    docker_container_id: str
    shell: str
    grpc: str
    grpc_use_tls: bool
    alias_node: str
    alias_service: str
    ttl: _duration_pb2.Duration
    body: str
    tls_server_name: str
    h2ping: str
    h2ping_use_tls: bool
    disable_redirects: bool
    udp: str
    os_service: str
    tcp_use_tls: bool
    def __init__(self, http: _Optional[str] = ..., tls_skip_verify: _Optional[bool] = ..., header: _Optional[_Mapping[str, Strings]] = ..., method: _Optional[str] = ..., tcp: _Optional[str] = ..., interval: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., deregister_critical_service_after: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., output_max_size: _Optional[int] = ..., script_args: _Optional[_Iterable[str]] = ..., docker_container_id: _Optional[str] = ..., shell: _Optional[str] = ..., grpc: _Optional[str] = ..., grpc_use_tls: _Optional[bool] = ..., alias_node: _Optional[str] = ..., alias_service: _Optional[str] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., body: _Optional[str] = ..., tls_server_name: _Optional[str] = ..., h2ping: _Optional[str] = ..., h2ping_use_tls: _Optional[bool] = ..., disable_redirects: _Optional[bool] = ..., udp: _Optional[str] = ..., os_service: _Optional[str] = ..., tcp_use_tls: _Optional[bool] = ...) -> None: ...

class Strings(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, values: _Optional[_Iterable[str]] = ...) -> None: ...
