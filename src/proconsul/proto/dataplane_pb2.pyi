import datetime

from google.protobuf import struct_pb2 as _struct_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Empty(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FeaturesResponse(_message.Message):
    __slots__ = ("features",)
    class Name(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[FeaturesResponse.Name]
        WATCH_SERVERS: _ClassVar[FeaturesResponse.Name]
        EDGE_CERTIFICATES: _ClassVar[FeaturesResponse.Name]
        ENVOY_BOOTSTRAP: _ClassVar[FeaturesResponse.Name]
        FIPS: _ClassVar[FeaturesResponse.Name]
    UNSPECIFIED: FeaturesResponse.Name
    WATCH_SERVERS: FeaturesResponse.Name
    EDGE_CERTIFICATES: FeaturesResponse.Name
    ENVOY_BOOTSTRAP: FeaturesResponse.Name
    FIPS: FeaturesResponse.Name
    class Feature(_message.Message):
        __slots__ = ("name", "supported")
        NAME_FIELD_NUMBER: _ClassVar[int]
        SUPPORTED_FIELD_NUMBER: _ClassVar[int]
        name: FeaturesResponse.Name
        supported: bool
        def __init__(self, name: _Optional[_Union[FeaturesResponse.Name, str]] = ..., supported: _Optional[bool] = ...) -> None: ...
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    features: _containers.RepeatedCompositeFieldContainer[FeaturesResponse.Feature]
    def __init__(self, features: _Optional[_Iterable[_Union[FeaturesResponse.Feature, _Mapping]]] = ...) -> None: ...

class BootstrapRequest(_message.Message):
    __slots__ = ("node_id", "node_name", "service_id", "partition", "namespace", "proxy_id")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_NAME_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ID_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    PROXY_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    node_name: str
    service_id: str
    partition: str
    namespace: str
    proxy_id: str
    def __init__(self, node_id: _Optional[str] = ..., node_name: _Optional[str] = ..., service_id: _Optional[str] = ..., partition: _Optional[str] = ..., namespace: _Optional[str] = ..., proxy_id: _Optional[str] = ...) -> None: ...

class BootstrapResponse(_message.Message):
    __slots__ = ("kind", "service", "namespace", "partition", "datacenter", "config", "node_id", "node_name", "access_logs", "identity")
    KIND_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_NAME_FIELD_NUMBER: _ClassVar[int]
    ACCESS_LOGS_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    kind: int
    service: str
    namespace: str
    partition: str
    datacenter: str
    config: _struct_pb2.Struct
    node_id: str
    node_name: str
    access_logs: _containers.RepeatedScalarFieldContainer[str]
    identity: str
    def __init__(self, kind: _Optional[int] = ..., service: _Optional[str] = ..., namespace: _Optional[str] = ..., partition: _Optional[str] = ..., datacenter: _Optional[str] = ..., config: _Optional[_Union[_struct_pb2.Struct, _Mapping]] = ..., node_id: _Optional[str] = ..., node_name: _Optional[str] = ..., access_logs: _Optional[_Iterable[str]] = ..., identity: _Optional[str] = ...) -> None: ...

class ServersRequest(_message.Message):
    __slots__ = ("wan",)
    WAN_FIELD_NUMBER: _ClassVar[int]
    wan: bool
    def __init__(self, wan: _Optional[bool] = ...) -> None: ...

class ServersResponse(_message.Message):
    __slots__ = ("servers",)
    class Server(_message.Message):
        __slots__ = ("id", "address", "version")
        ID_FIELD_NUMBER: _ClassVar[int]
        ADDRESS_FIELD_NUMBER: _ClassVar[int]
        VERSION_FIELD_NUMBER: _ClassVar[int]
        id: str
        address: str
        version: str
        def __init__(self, id: _Optional[str] = ..., address: _Optional[str] = ..., version: _Optional[str] = ...) -> None: ...
    SERVERS_FIELD_NUMBER: _ClassVar[int]
    servers: _containers.RepeatedCompositeFieldContainer[ServersResponse.Server]
    def __init__(self, servers: _Optional[_Iterable[_Union[ServersResponse.Server, _Mapping]]] = ...) -> None: ...

class LoginRequest(_message.Message):
    __slots__ = ("auth_method", "bearer_token", "meta", "namespace", "partition", "datacenter")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    AUTH_METHOD_FIELD_NUMBER: _ClassVar[int]
    BEARER_TOKEN_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    auth_method: str
    bearer_token: str
    meta: _containers.ScalarMap[str, str]
    namespace: str
    partition: str
    datacenter: str
    def __init__(self, auth_method: _Optional[str] = ..., bearer_token: _Optional[str] = ..., meta: _Optional[_Mapping[str, str]] = ..., namespace: _Optional[str] = ..., partition: _Optional[str] = ..., datacenter: _Optional[str] = ...) -> None: ...

class LoginResponse(_message.Message):
    __slots__ = ("token",)
    class Token(_message.Message):
        __slots__ = ("accessor_id", "secret_id")
        ACCESSOR_ID_FIELD_NUMBER: _ClassVar[int]
        SECRET_ID_FIELD_NUMBER: _ClassVar[int]
        accessor_id: str
        secret_id: str
        def __init__(self, accessor_id: _Optional[str] = ..., secret_id: _Optional[str] = ...) -> None: ...
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: LoginResponse.Token
    def __init__(self, token: _Optional[_Union[LoginResponse.Token, _Mapping]] = ...) -> None: ...

class LogoutRequest(_message.Message):
    __slots__ = ("token", "datacenter")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    token: str
    datacenter: str
    def __init__(self, token: _Optional[str] = ..., datacenter: _Optional[str] = ...) -> None: ...

class DnsMessage(_message.Message):
    __slots__ = ("data", "protocol")
    class Protocol(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[DnsMessage.Protocol]
        TCP: _ClassVar[DnsMessage.Protocol]
        UDP: _ClassVar[DnsMessage.Protocol]
    UNSPECIFIED: DnsMessage.Protocol
    TCP: DnsMessage.Protocol
    UDP: DnsMessage.Protocol
    DATA_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    protocol: DnsMessage.Protocol
    def __init__(self, data: _Optional[bytes] = ..., protocol: _Optional[_Union[DnsMessage.Protocol, str]] = ...) -> None: ...

class RootsResponse(_message.Message):
    __slots__ = ("active_root_id", "trust_domain", "roots")
    class Root(_message.Message):
        __slots__ = ("id", "name", "serial_number", "signing_key_id", "root_cert", "intermediate_certs", "active", "rotated_out_at")
        ID_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        SERIAL_NUMBER_FIELD_NUMBER: _ClassVar[int]
        SIGNING_KEY_ID_FIELD_NUMBER: _ClassVar[int]
        ROOT_CERT_FIELD_NUMBER: _ClassVar[int]
        INTERMEDIATE_CERTS_FIELD_NUMBER: _ClassVar[int]
        ACTIVE_FIELD_NUMBER: _ClassVar[int]
        ROTATED_OUT_AT_FIELD_NUMBER: _ClassVar[int]
        id: str
        name: str
        serial_number: int
        signing_key_id: str
        root_cert: str
        intermediate_certs: _containers.RepeatedScalarFieldContainer[str]
        active: bool
        rotated_out_at: _timestamp_pb2.Timestamp
        def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., serial_number: _Optional[int] = ..., signing_key_id: _Optional[str] = ..., root_cert: _Optional[str] = ..., intermediate_certs: _Optional[_Iterable[str]] = ..., active: _Optional[bool] = ..., rotated_out_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...
    ACTIVE_ROOT_ID_FIELD_NUMBER: _ClassVar[int]
    TRUST_DOMAIN_FIELD_NUMBER: _ClassVar[int]
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    active_root_id: str
    trust_domain: str
    roots: _containers.RepeatedCompositeFieldContainer[RootsResponse.Root]
    def __init__(self, active_root_id: _Optional[str] = ..., trust_domain: _Optional[str] = ..., roots: _Optional[_Iterable[_Union[RootsResponse.Root, _Mapping]]] = ...) -> None: ...

class SignRequest(_message.Message):
    __slots__ = ("csr",)
    CSR_FIELD_NUMBER: _ClassVar[int]
    csr: str
    def __init__(self, csr: _Optional[str] = ...) -> None: ...

class SignResponse(_message.Message):
    __slots__ = ("cert_pem",)
    CERT_PEM_FIELD_NUMBER: _ClassVar[int]
    cert_pem: str
    def __init__(self, cert_pem: _Optional[str] = ...) -> None: ...
