from proconsul.proto import catalog_pb2 as _catalog_pb2
from proconsul.proto import config_entries_pb2 as _config_entries_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Topic(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    UNKNOWN: _ClassVar[Topic]
    HEALTH: _ClassVar[Topic]
    CONNECT: _ClassVar[Topic]
    MESH: _ClassVar[Topic]
    SERVICE_RESOLVER: _ClassVar[Topic]
    INGRESS_GATEWAY: _ClassVar[Topic]
    SERVICE_INTENTIONS: _ClassVar[Topic]
    SERVICE_LIST: _ClassVar[Topic]
    SERVICE_DEFAULTS: _ClassVar[Topic]
    API_GATEWAY: _ClassVar[Topic]
    TCP_ROUTE: _ClassVar[Topic]
    HTTP_ROUTE: _ClassVar[Topic]
    INLINE_CERTIFICATE: _ClassVar[Topic]
    BOUND_API_GATEWAY: _ClassVar[Topic]
    JWT_PROVIDER: _ClassVar[Topic]
    FILE_SYSTEM_CERTIFICATE: _ClassVar[Topic]
UNKNOWN: Topic
HEALTH: Topic
CONNECT: Topic
MESH: Topic
SERVICE_RESOLVER: Topic
INGRESS_GATEWAY: Topic
SERVICE_INTENTIONS: Topic
SERVICE_LIST: Topic
SERVICE_DEFAULTS: Topic
API_GATEWAY: Topic
TCP_ROUTE: Topic
HTTP_ROUTE: Topic
INLINE_CERTIFICATE: Topic
BOUND_API_GATEWAY: Topic
JWT_PROVIDER: Topic
FILE_SYSTEM_CERTIFICATE: Topic

class SubscribeRequest(_message.Message):
    __slots__ = ("topic", "key", "token", "index", "datacenter", "namespace", "partition", "peer", "wildcard_subject", "named_subject")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    WILDCARD_SUBJECT_FIELD_NUMBER: _ClassVar[int]
    NAMED_SUBJECT_FIELD_NUMBER: _ClassVar[int]
    topic: Topic
    key: str
    token: str
    index: int
    datacenter: str
    namespace: str
    partition: str
    peer: str
    wildcard_subject: bool
    named_subject: NamedSubject
    def __init__(self, topic: _Optional[_Union[Topic, str]] = ..., key: _Optional[str] = ..., token: _Optional[str] = ..., index: _Optional[int] = ..., datacenter: _Optional[str] = ..., namespace: _Optional[str] = ..., partition: _Optional[str] = ..., peer: _Optional[str] = ..., wildcard_subject: _Optional[bool] = ..., named_subject: _Optional[_Union[NamedSubject, _Mapping]] = ...) -> None: ...

class NamedSubject(_message.Message):
    __slots__ = ("key", "namespace", "partition", "peer")
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    key: str
    namespace: str
    partition: str
    peer: str
    def __init__(self, key: _Optional[str] = ..., namespace: _Optional[str] = ..., partition: _Optional[str] = ..., peer: _Optional[str] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ("index", "end_of_snapshot", "new_snapshot", "batch", "health", "config_entry", "service")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    END_OF_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    NEW_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    CONFIG_ENTRY_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    index: int
    end_of_snapshot: bool
    new_snapshot: bool
    batch: Batch
    health: HealthUpdate
    config_entry: ConfigEntryUpdate
    service: ServiceUpdate
    def __init__(self, index: _Optional[int] = ..., end_of_snapshot: _Optional[bool] = ..., new_snapshot: _Optional[bool] = ..., batch: _Optional[_Union[Batch, _Mapping]] = ..., health: _Optional[_Union[HealthUpdate, _Mapping]] = ..., config_entry: _Optional[_Union[ConfigEntryUpdate, _Mapping]] = ..., service: _Optional[_Union[ServiceUpdate, _Mapping]] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("events",)
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, events: _Optional[_Iterable[bytes]] = ...) -> None: ...

class HealthUpdate(_message.Message):
    __slots__ = ("is_delete", "instance")
    IS_DELETE_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    is_delete: bool
    instance: _catalog_pb2.Instance
    def __init__(self, is_delete: _Optional[bool] = ..., instance: _Optional[_Union[_catalog_pb2.Instance, _Mapping]] = ...) -> None: ...

class ConfigEntryUpdate(_message.Message):
    __slots__ = ("is_delete", "entry")
    IS_DELETE_FIELD_NUMBER: _ClassVar[int]
    ENTRY_FIELD_NUMBER: _ClassVar[int]
    is_delete: bool
    entry: _config_entries_pb2.ConfigEntry
    def __init__(self, is_delete: _Optional[bool] = ..., entry: _Optional[_Union[_config_entries_pb2.ConfigEntry, _Mapping]] = ...) -> None: ...

class ServiceUpdate(_message.Message):
    __slots__ = ("is_delete", "name")
    IS_DELETE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    is_delete: bool
    name: str
    def __init__(self, is_delete: _Optional[bool] = ..., name: _Optional[str] = ...) -> None: ...

class ServiceScope(_message.Message):
    __slots__ = ("scope",)
    class Scope(_message.Message):
        __slots__ = ("namespace",)
        NAMESPACE_FIELD_NUMBER: _ClassVar[int]
        namespace: str
        def __init__(self, namespace: _Optional[str] = ...) -> None: ...
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    scope: ServiceScope.Scope
    def __init__(self, scope: _Optional[_Union[ServiceScope.Scope, _Mapping]] = ...) -> None: ...
