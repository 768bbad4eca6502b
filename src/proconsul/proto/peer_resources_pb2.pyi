from proconsul.proto import catalog_pb2 as _catalog_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Names(_message.Message):
    __slots__ = ("names",)
    NAMES_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, names: _Optional[_Iterable[str]] = ...) -> None: ...

class ExportedService(_message.Message):
    __slots__ = ("instances",)
    INSTANCES_FIELD_NUMBER: _ClassVar[int]
    instances: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, instances: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Instance(_message.Message):
    __slots__ = ("node", "service", "checks")
    NODE_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    node: Node
    service: Service
    checks: _containers.RepeatedCompositeFieldContainer[Check]
    def __init__(self, node: _Optional[_Union[Node, _Mapping]] = ..., service: _Optional[_Union[Service, _Mapping]] = ..., checks: _Optional[_Iterable[_Union[Check, _Mapping]]] = ...) -> None: ...

class Node(_message.Message):
    __slots__ = ("id", "node", "address", "datacenter", "tagged_addresses", "meta", "locality")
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
    LOCALITY_FIELD_NUMBER: _ClassVar[int]
    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: _containers.ScalarMap[str, str]
    meta: _containers.ScalarMap[str, str]
    locality: _catalog_pb2.Locality
    def __init__(self, id: _Optional[str] = ..., node: _Optional[str] = ..., address: _Optional[str] = ..., datacenter: _Optional[str] = ..., tagged_addresses: _Optional[_Mapping[str, str]] = ..., meta: _Optional[_Mapping[str, str]] = ..., locality: _Optional[_Union[_catalog_pb2.Locality, _Mapping]] = ...) -> None: ...

class Service(_message.Message):
    __slots__ = ("kind", "id", "service", "tags", "address", "meta", "port", "weights", "proxy", "connect", "tagged_addresses", "locality", "ports")
    class Proxy(_message.Message):
        __slots__ = ("destination_service_name", "destination_service_id")
        DESTINATION_SERVICE_NAME_FIELD_NUMBER: _ClassVar[int]
        DESTINATION_SERVICE_ID_FIELD_NUMBER: _ClassVar[int]
        destination_service_name: str
        destination_service_id: str
        def __init__(self, destination_service_name: _Optional[str] = ..., destination_service_id: _Optional[str] = ...) -> None: ...
    class Connect(_message.Message):
        __slots__ = ("peer_meta",)
        PEER_META_FIELD_NUMBER: _ClassVar[int]
        peer_meta: _catalog_pb2.PeerMeta
        def __init__(self, peer_meta: _Optional[_Union[_catalog_pb2.PeerMeta, _Mapping]] = ...) -> None: ...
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
        value: _catalog_pb2.Address
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[_catalog_pb2.Address, _Mapping]] = ...) -> None: ...
    KIND_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    PROXY_FIELD_NUMBER: _ClassVar[int]
    CONNECT_FIELD_NUMBER: _ClassVar[int]
    TAGGED_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    LOCALITY_FIELD_NUMBER: _ClassVar[int]
    PORTS_FIELD_NUMBER: _ClassVar[int]
    kind: str
    id: str
    service: str
    tags: _containers.RepeatedScalarFieldContainer[str]
    address: str
    meta: _containers.ScalarMap[str, str]
    port: int
    weights: _catalog_pb2.Weights
    proxy: Service.Proxy
    connect: Service.Connect
    tagged_addresses: _containers.MessageMap[str, _catalog_pb2.Address]
    locality: _catalog_pb2.Locality
    ports: _containers.RepeatedCompositeFieldContainer[_catalog_pb2.NamedPort]
    def __init__(self, kind: _Optional[str] = ..., id: _Optional[str] = ..., service: _Optional[str] = ..., tags: _Optional[_Iterable[str]] = ..., address: _Optional[str] = ..., meta: _Optional[_Mapping[str, str]] = ..., port: _Optional[int] = ..., weights: _Optional[_Union[_catalog_pb2.Weights, _Mapping]] = ..., proxy: _Optional[_Union[Service.Proxy, _Mapping]] = ..., connect: _Optional[_Union[Service.Connect, _Mapping]] = ..., tagged_addresses: _Optional[_Mapping[str, _catalog_pb2.Address]] = ..., locality: _Optional[_Union[_catalog_pb2.Locality, _Mapping]] = ..., ports: _Optional[_Iterable[_Union[_catalog_pb2.NamedPort, _Mapping]]] = ...) -> None: ...

class Check(_message.Message):
    __slots__ = ("node", "check_id", "name", "status", "service_id", "service_name")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CHECK_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ID_FIELD_NUMBER: _ClassVar[int]
    SERVICE_NAME_FIELD_NUMBER: _ClassVar[int]
    node: str
    check_id: str
    name: str
    status: str
    service_id: str
    service_name: str
    def __init__(self, node: _Optional[str] = ..., check_id: _Optional[str] = ..., name: _Optional[str] = ..., status: _Optional[str] = ..., service_id: _Optional[str] = ..., service_name: _Optional[str] = ...) -> None: ...
