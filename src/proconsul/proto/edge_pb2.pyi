import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Gateway(_message.Message):
    __slots__ = ("meta", "listeners", "status", "hash", "tls", "defaults")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    META_FIELD_NUMBER: _ClassVar[int]
    LISTENERS_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    meta: _containers.ScalarMap[str, str]
    listeners: _containers.RepeatedCompositeFieldContainer[Listener]
    status: Status
    hash: int
    tls: GatewayTLS
    defaults: Limits
    def __init__(self, meta: _Optional[_Mapping[str, str]] = ..., listeners: _Optional[_Iterable[_Union[Listener, _Mapping]]] = ..., status: _Optional[_Union[Status, _Mapping]] = ..., hash: _Optional[int] = ..., tls: _Optional[_Union[GatewayTLS, _Mapping]] = ..., defaults: _Optional[_Union[Limits, _Mapping]] = ...) -> None: ...

class GatewayTLS(_message.Message):
    __slots__ = ("enabled", "sds", "tls_min_version", "tls_max_version", "cipher_suites")
    ENABLED_FIELD_NUMBER: _ClassVar[int]
    SDS_FIELD_NUMBER: _ClassVar[int]
    TLS_MIN_VERSION_FIELD_NUMBER: _ClassVar[int]
    TLS_MAX_VERSION_FIELD_NUMBER: _ClassVar[int]
    CIPHER_SUITES_FIELD_NUMBER: _ClassVar[int]
    enabled: bool
    sds: SDS
    tls_min_version: str
    tls_max_version: str
    cipher_suites: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, enabled: _Optional[bool] = ..., sds: _Optional[_Union[SDS, _Mapping]] = ..., tls_min_version: _Optional[str] = ..., tls_max_version: _Optional[str] = ..., cipher_suites: _Optional[_Iterable[str]] = ...) -> None: ...

class SDS(_message.Message):
    __slots__ = ("cluster_name", "cert_resource")
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    CERT_RESOURCE_FIELD_NUMBER: _ClassVar[int]
    cluster_name: str
    cert_resource: str
    def __init__(self, cluster_name: _Optional[str] = ..., cert_resource: _Optional[str] = ...) -> None: ...

class Limits(_message.Message):
    __slots__ = ("max_connections", "max_pending_requests", "max_concurrent_requests")
    MAX_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    MAX_PENDING_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    MAX_CONCURRENT_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    max_connections: int
    max_pending_requests: int
    max_concurrent_requests: int
    def __init__(self, max_connections: _Optional[int] = ..., max_pending_requests: _Optional[int] = ..., max_concurrent_requests: _Optional[int] = ...) -> None: ...

class Listener(_message.Message):
    __slots__ = ("name", "hostname", "port", "protocol", "tls", "max_request_headers_kb")
    class Protocol(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        HTTP: _ClassVar[Listener.Protocol]
        TCP: _ClassVar[Listener.Protocol]
    HTTP: Listener.Protocol
    TCP: Listener.Protocol
    NAME_FIELD_NUMBER: _ClassVar[int]
    HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    MAX_REQUEST_HEADERS_KB_FIELD_NUMBER: _ClassVar[int]
    name: str
    hostname: str
    port: int
    protocol: Listener.Protocol
    tls: ListenerTLS
    max_request_headers_kb: int
    def __init__(self, name: _Optional[str] = ..., hostname: _Optional[str] = ..., port: _Optional[int] = ..., protocol: _Optional[_Union[Listener.Protocol, str]] = ..., tls: _Optional[_Union[ListenerTLS, _Mapping]] = ..., max_request_headers_kb: _Optional[int] = ...) -> None: ...

class ListenerTLS(_message.Message):
    __slots__ = ("certificates", "min_version", "max_version", "cipher_suites", "sds")
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    MIN_VERSION_FIELD_NUMBER: _ClassVar[int]
    MAX_VERSION_FIELD_NUMBER: _ClassVar[int]
    CIPHER_SUITES_FIELD_NUMBER: _ClassVar[int]
    SDS_FIELD_NUMBER: _ClassVar[int]
    certificates: _containers.RepeatedCompositeFieldContainer[Reference]
    min_version: str
    max_version: str
    cipher_suites: _containers.RepeatedScalarFieldContainer[str]
    sds: SDS
    def __init__(self, certificates: _Optional[_Iterable[_Union[Reference, _Mapping]]] = ..., min_version: _Optional[str] = ..., max_version: _Optional[str] = ..., cipher_suites: _Optional[_Iterable[str]] = ..., sds: _Optional[_Union[SDS, _Mapping]] = ...) -> None: ...

class Reference(_message.Message):
    __slots__ = ("kind", "name", "section_name")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SECTION_NAME_FIELD_NUMBER: _ClassVar[int]
    kind: str
    name: str
    section_name: str
    def __init__(self, kind: _Optional[str] = ..., name: _Optional[str] = ..., section_name: _Optional[str] = ...) -> None: ...

class Status(_message.Message):
    __slots__ = ("conditions",)
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    conditions: _containers.RepeatedCompositeFieldContainer[Condition]
    def __init__(self, conditions: _Optional[_Iterable[_Union[Condition, _Mapping]]] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("type", "status", "reason", "message", "resource", "last_transition_time")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    LAST_TRANSITION_TIME_FIELD_NUMBER: _ClassVar[int]
    type: str
    status: str
    reason: str
    message: str
    resource: Reference
    last_transition_time: _timestamp_pb2.Timestamp
    def __init__(self, type: _Optional[str] = ..., status: _Optional[str] = ..., reason: _Optional[str] = ..., message: _Optional[str] = ..., resource: _Optional[_Union[Reference, _Mapping]] = ..., last_transition_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class BoundGateway(_message.Message):
    __slots__ = ("meta", "listeners", "services", "hash")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ServicesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: References
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[References, _Mapping]] = ...) -> None: ...
    META_FIELD_NUMBER: _ClassVar[int]
    LISTENERS_FIELD_NUMBER: _ClassVar[int]
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    meta: _containers.ScalarMap[str, str]
    listeners: _containers.RepeatedCompositeFieldContainer[BoundListener]
    services: _containers.MessageMap[str, References]
    hash: int
    def __init__(self, meta: _Optional[_Mapping[str, str]] = ..., listeners: _Optional[_Iterable[_Union[BoundListener, _Mapping]]] = ..., services: _Optional[_Mapping[str, References]] = ..., hash: _Optional[int] = ...) -> None: ...

class References(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedCompositeFieldContainer[Reference]
    def __init__(self, values: _Optional[_Iterable[_Union[Reference, _Mapping]]] = ...) -> None: ...

class BoundListener(_message.Message):
    __slots__ = ("name", "certificates", "routes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    ROUTES_FIELD_NUMBER: _ClassVar[int]
    name: str
    certificates: _containers.RepeatedCompositeFieldContainer[Reference]
    routes: _containers.RepeatedCompositeFieldContainer[Reference]
    def __init__(self, name: _Optional[str] = ..., certificates: _Optional[_Iterable[_Union[Reference, _Mapping]]] = ..., routes: _Optional[_Iterable[_Union[Reference, _Mapping]]] = ...) -> None: ...

class InlineCertificate(_message.Message):
    __slots__ = ("meta", "certificate", "private_key", "hash")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    META_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    PRIVATE_KEY_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    meta: _containers.ScalarMap[str, str]
    certificate: str
    private_key: str
    hash: int
    def __init__(self, meta: _Optional[_Mapping[str, str]] = ..., certificate: _Optional[str] = ..., private_key: _Optional[str] = ..., hash: _Optional[int] = ...) -> None: ...

class HttpRoute(_message.Message):
    __slots__ = ("meta", "parents", "rules", "hostnames", "status", "hash")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    META_FIELD_NUMBER: _ClassVar[int]
    PARENTS_FIELD_NUMBER: _ClassVar[int]
    RULES_FIELD_NUMBER: _ClassVar[int]
    HOSTNAMES_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    meta: _containers.ScalarMap[str, str]
    parents: _containers.RepeatedCompositeFieldContainer[Reference]
    rules: _containers.RepeatedCompositeFieldContainer[Rule]
    hostnames: _containers.RepeatedScalarFieldContainer[str]
    status: Status
    hash: int
    def __init__(self, meta: _Optional[_Mapping[str, str]] = ..., parents: _Optional[_Iterable[_Union[Reference, _Mapping]]] = ..., rules: _Optional[_Iterable[_Union[Rule, _Mapping]]] = ..., hostnames: _Optional[_Iterable[str]] = ..., status: _Optional[_Union[Status, _Mapping]] = ..., hash: _Optional[int] = ...) -> None: ...

class Rule(_message.Message):
    __slots__ = ("filters", "matches", "services", "response_filters")
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    MATCHES_FIELD_NUMBER: _ClassVar[int]
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FILTERS_FIELD_NUMBER: _ClassVar[int]
    filters: Filters
    matches: _containers.RepeatedCompositeFieldContainer[Match]
    services: _containers.RepeatedCompositeFieldContainer[Backend]
    response_filters: ResponseFilters
    def __init__(self, filters: _Optional[_Union[Filters, _Mapping]] = ..., matches: _Optional[_Iterable[_Union[Match, _Mapping]]] = ..., services: _Optional[_Iterable[_Union[Backend, _Mapping]]] = ..., response_filters: _Optional[_Union[ResponseFilters, _Mapping]] = ...) -> None: ...

class Match(_message.Message):
    __slots__ = ("headers", "method", "path", "query")
    class Method(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        ALL: _ClassVar[Match.Method]
        CONNECT: _ClassVar[Match.Method]
        DELETE: _ClassVar[Match.Method]
        GET: _ClassVar[Match.Method]
        HEAD: _ClassVar[Match.Method]
        OPTIONS: _ClassVar[Match.Method]
        PATCH: _ClassVar[Match.Method]
        POST: _ClassVar[Match.Method]
        PUT: _ClassVar[Match.Method]
        TRACE: _ClassVar[Match.Method]
    ALL: Match.Method
    CONNECT: Match.Method
    DELETE: Match.Method
    GET: Match.Method
    HEAD: Match.Method
    OPTIONS: Match.Method
    PATCH: Match.Method
    POST: Match.Method
    PUT: Match.Method
    TRACE: Match.Method
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    METHOD_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    headers: _containers.RepeatedCompositeFieldContainer[HeaderMatch]
    method: Match.Method
    path: PathMatch
    query: _containers.RepeatedCompositeFieldContainer[QueryMatch]
    def __init__(self, headers: _Optional[_Iterable[_Union[HeaderMatch, _Mapping]]] = ..., method: _Optional[_Union[Match.Method, str]] = ..., path: _Optional[_Union[PathMatch, _Mapping]] = ..., query: _Optional[_Iterable[_Union[QueryMatch, _Mapping]]] = ...) -> None: ...

class HeaderMatch(_message.Message):
    __slots__ = ("match", "name", "value")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        EXACT: _ClassVar[HeaderMatch.Type]
        PREFIX: _ClassVar[HeaderMatch.Type]
        PRESENT: _ClassVar[HeaderMatch.Type]
        REGEX: _ClassVar[HeaderMatch.Type]
        SUFFIX: _ClassVar[HeaderMatch.Type]
    EXACT: HeaderMatch.Type
    PREFIX: HeaderMatch.Type
    PRESENT: HeaderMatch.Type
    REGEX: HeaderMatch.Type
    SUFFIX: HeaderMatch.Type
    MATCH_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    match: HeaderMatch.Type
    name: str
    value: str
    def __init__(self, match: _Optional[_Union[HeaderMatch.Type, str]] = ..., name: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...

class PathMatch(_message.Message):
    __slots__ = ("match", "value")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        EXACT: _ClassVar[PathMatch.Type]
        PREFIX: _ClassVar[PathMatch.Type]
        REGEX: _ClassVar[PathMatch.Type]
    EXACT: PathMatch.Type
    PREFIX: PathMatch.Type
    REGEX: PathMatch.Type
    MATCH_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    match: PathMatch.Type
    value: str
    def __init__(self, match: _Optional[_Union[PathMatch.Type, str]] = ..., value: _Optional[str] = ...) -> None: ...

class QueryMatch(_message.Message):
    __slots__ = ("match", "name", "value")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        EXACT: _ClassVar[QueryMatch.Type]
        PRESENT: _ClassVar[QueryMatch.Type]
        REGEX: _ClassVar[QueryMatch.Type]
    EXACT: QueryMatch.Type
    PRESENT: QueryMatch.Type
    REGEX: QueryMatch.Type
    MATCH_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    match: QueryMatch.Type
    name: str
    value: str
    def __init__(self, match: _Optional[_Union[QueryMatch.Type, str]] = ..., name: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...

class Filters(_message.Message):
    __slots__ = ("headers", "url_rewrite", "retry_filter", "timeout_filter")
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    URL_REWRITE_FIELD_NUMBER: _ClassVar[int]
    RETRY_FILTER_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FILTER_FIELD_NUMBER: _ClassVar[int]
    headers: _containers.RepeatedCompositeFieldContainer[HeaderFilter]
    url_rewrite: Rewrite
    retry_filter: Retry
    timeout_filter: Timeouts
    def __init__(self, headers: _Optional[_Iterable[_Union[HeaderFilter, _Mapping]]] = ..., url_rewrite: _Optional[_Union[Rewrite, _Mapping]] = ..., retry_filter: _Optional[_Union[Retry, _Mapping]] = ..., timeout_filter: _Optional[_Union[Timeouts, _Mapping]] = ...) -> None: ...

class ResponseFilters(_message.Message):
    __slots__ = ("headers",)
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    headers: _containers.RepeatedCompositeFieldContainer[HeaderFilter]
    def __init__(self, headers: _Optional[_Iterable[_Union[HeaderFilter, _Mapping]]] = ...) -> None: ...

class Retry(_message.Message):
    __slots__ = ("num_retries", "retry_on", "retry_on_status_codes", "retry_on_connect_failure")
    NUM_RETRIES_FIELD_NUMBER: _ClassVar[int]
    RETRY_ON_FIELD_NUMBER: _ClassVar[int]
    RETRY_ON_STATUS_CODES_FIELD_NUMBER: _ClassVar[int]
    RETRY_ON_CONNECT_FAILURE_FIELD_NUMBER: _ClassVar[int]
    num_retries: int
    retry_on: _containers.RepeatedScalarFieldContainer[str]
    retry_on_status_codes: _containers.RepeatedScalarFieldContainer[int]
    retry_on_connect_failure: bool
    def __init__(self, num_retries: _Optional[int] = ..., retry_on: _Optional[_Iterable[str]] = ..., retry_on_status_codes: _Optional[_Iterable[int]] = ..., retry_on_connect_failure: _Optional[bool] = ...) -> None: ...

class Timeouts(_message.Message):
    __slots__ = ("request_timeout", "idle_timeout")
    REQUEST_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    IDLE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    request_timeout: _duration_pb2.Duration
    idle_timeout: _duration_pb2.Duration
    def __init__(self, request_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., idle_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class Rewrite(_message.Message):
    __slots__ = ("path",)
    PATH_FIELD_NUMBER: _ClassVar[int]
    path: str
    def __init__(self, path: _Optional[str] = ...) -> None: ...

class HeaderFilter(_message.Message):
    __slots__ = ("add", "remove", "set")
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
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    add: _containers.ScalarMap[str, str]
    remove: _containers.RepeatedScalarFieldContainer[str]
    set: _containers.ScalarMap[str, str]
    def __init__(self, add: _Optional[_Mapping[str, str]] = ..., remove: _Optional[_Iterable[str]] = ..., set: _Optional[_Mapping[str, str]] = ...) -> None: ...

class Backend(_message.Message):
    __slots__ = ("name", "weight", "filters", "response_filters", "limits")
    NAME_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FILTERS_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    name: str
    weight: int
    filters: Filters
    response_filters: ResponseFilters
    limits: Limits
    def __init__(self, name: _Optional[str] = ..., weight: _Optional[int] = ..., filters: _Optional[_Union[Filters, _Mapping]] = ..., response_filters: _Optional[_Union[ResponseFilters, _Mapping]] = ..., limits: _Optional[_Union[Limits, _Mapping]] = ...) -> None: ...

class TcpRoute(_message.Message):
    __slots__ = ("meta", "parents", "services", "status", "hash")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    META_FIELD_NUMBER: _ClassVar[int]
    PARENTS_FIELD_NUMBER: _ClassVar[int]
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    meta: _containers.ScalarMap[str, str]
    parents: _containers.RepeatedCompositeFieldContainer[Reference]
    services: _containers.RepeatedCompositeFieldContainer[TcpBackend]
    status: Status
    hash: int
    def __init__(self, meta: _Optional[_Mapping[str, str]] = ..., parents: _Optional[_Iterable[_Union[Reference, _Mapping]]] = ..., services: _Optional[_Iterable[_Union[TcpBackend, _Mapping]]] = ..., status: _Optional[_Union[Status, _Mapping]] = ..., hash: _Optional[int] = ...) -> None: ...

class TcpBackend(_message.Message):
    __slots__ = ("name", "limits")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    name: str
    limits: Limits
    def __init__(self, name: _Optional[str] = ..., limits: _Optional[_Union[Limits, _Mapping]] = ...) -> None: ...
