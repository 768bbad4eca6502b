from proconsul.proto import peering_pb2 as _peering_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GenerateTokenRequest(_message.Message):
    __slots__ = ("peer_name", "partition", "meta", "server_external_addresses")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PEER_NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    SERVER_EXTERNAL_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    peer_name: str
    partition: str
    meta: _containers.ScalarMap[str, str]
    server_external_addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, peer_name: _Optional[str] = ..., partition: _Optional[str] = ..., meta: _Optional[_Mapping[str, str]] = ..., server_external_addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class GenerateTokenResponse(_message.Message):
    __slots__ = ("peering_token",)
    PEERING_TOKEN_FIELD_NUMBER: _ClassVar[int]
    peering_token: str
    def __init__(self, peering_token: _Optional[str] = ...) -> None: ...

class EstablishRequest(_message.Message):
    __slots__ = ("peer_name", "peering_token", "partition", "meta")
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PEER_NAME_FIELD_NUMBER: _ClassVar[int]
    PEERING_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    peer_name: str
    peering_token: str
    partition: str
    meta: _containers.ScalarMap[str, str]
    def __init__(self, peer_name: _Optional[str] = ..., peering_token: _Optional[str] = ..., partition: _Optional[str] = ..., meta: _Optional[_Mapping[str, str]] = ...) -> None: ...

class NameRequest(_message.Message):
    __slots__ = ("name", "partition")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    name: str
    partition: str
    def __init__(self, name: _Optional[str] = ..., partition: _Optional[str] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("partition",)
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    partition: str
    def __init__(self, partition: _Optional[str] = ...) -> None: ...

class ServiceRequest(_message.Message):
    __slots__ = ("service_name", "namespace", "partition", "kind")
    SERVICE_NAME_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    service_name: str
    namespace: str
    partition: str
    kind: str
    def __init__(self, service_name: _Optional[str] = ..., namespace: _Optional[str] = ..., partition: _Optional[str] = ..., kind: _Optional[str] = ...) -> None: ...

class Empty(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReadResponse(_message.Message):
    __slots__ = ("peering",)
    PEERING_FIELD_NUMBER: _ClassVar[int]
    peering: _peering_pb2.Peering
    def __init__(self, peering: _Optional[_Union[_peering_pb2.Peering, _Mapping]] = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("peerings", "index")
    PEERINGS_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    peerings: _containers.RepeatedCompositeFieldContainer[_peering_pb2.Peering]
    index: int
    def __init__(self, peerings: _Optional[_Iterable[_Union[_peering_pb2.Peering, _Mapping]]] = ..., index: _Optional[int] = ...) -> None: ...

class BundleResponse(_message.Message):
    __slots__ = ("index", "bundle")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_FIELD_NUMBER: _ClassVar[int]
    index: int
    bundle: _peering_pb2.TrustBundle
    def __init__(self, index: _Optional[int] = ..., bundle: _Optional[_Union[_peering_pb2.TrustBundle, _Mapping]] = ...) -> None: ...

class BundlesResponse(_message.Message):
    __slots__ = ("index", "bundles")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    BUNDLES_FIELD_NUMBER: _ClassVar[int]
    index: int
    bundles: _containers.RepeatedCompositeFieldContainer[_peering_pb2.TrustBundle]
    def __init__(self, index: _Optional[int] = ..., bundles: _Optional[_Iterable[_Union[_peering_pb2.TrustBundle, _Mapping]]] = ...) -> None: ...
