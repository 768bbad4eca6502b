import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Peering(_message.Message):
    __slots__ = ("id", "name", "partition", "deleted_at", "meta", "state", "peer_id", "peer_ca_pems", "peer_server_name", "peer_server_addresses", "create_index", "modify_index", "stream_status", "remote", "manual_server_addresses")
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNDEFINED: _ClassVar[Peering.State]
        PENDING: _ClassVar[Peering.State]
        ESTABLISHING: _ClassVar[Peering.State]
        ACTIVE: _ClassVar[Peering.State]
        FAILING: _ClassVar[Peering.State]
        DELETING: _ClassVar[Peering.State]
        TERMINATED: _ClassVar[Peering.State]
    UNDEFINED: Peering.State
    PENDING: Peering.State
    ESTABLISHING: Peering.State
    ACTIVE: Peering.State
    FAILING: Peering.State
    DELETING: Peering.State
    TERMINATED: Peering.State
    class MetaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    DELETED_AT_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PEER_ID_FIELD_NUMBER: _ClassVar[int]
    PEER_CA_PEMS_FIELD_NUMBER: _ClassVar[int]
    PEER_SERVER_NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_SERVER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    CREATE_INDEX_FIELD_NUMBER: _ClassVar[int]
    MODIFY_INDEX_FIELD_NUMBER: _ClassVar[int]
    STREAM_STATUS_FIELD_NUMBER: _ClassVar[int]
    REMOTE_FIELD_NUMBER: _ClassVar[int]
    MANUAL_SERVER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    partition: str
    deleted_at: _timestamp_pb2.Timestamp
    meta: _containers.ScalarMap[str, str]
    state: Peering.State
    peer_id: str
    peer_ca_pems: _containers.RepeatedScalarFieldContainer[str]
    peer_server_name: str
    peer_server_addresses: _containers.RepeatedScalarFieldContainer[str]
    create_index: int
    modify_index: int
    stream_status: StreamStatus
    remote: RemoteInfo
    manual_server_addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., partition: _Optional[str] = ..., deleted_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., meta: _Optional[_Mapping[str, str]] = ..., state: _Optional[_Union[Peering.State, str]] = ..., peer_id: _Optional[str] = ..., peer_ca_pems: _Optional[_Iterable[str]] = ..., peer_server_name: _Optional[str] = ..., peer_server_addresses: _Optional[_Iterable[str]] = ..., create_index: _Optional[int] = ..., modify_index: _Optional[int] = ..., stream_status: _Optional[_Union[StreamStatus, _Mapping]] = ..., remote: _Optional[_Union[RemoteInfo, _Mapping]] = ..., manual_server_addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class RemoteInfo(_message.Message):
    __slots__ = ("partition", "datacenter", "locality")
    class Locality(_message.Message):
        __slots__ = ("region", "zone")
        REGION_FIELD_NUMBER: _ClassVar[int]
        ZONE_FIELD_NUMBER: _ClassVar[int]
        region: str
        zone: str
        def __init__(self, region: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    LOCALITY_FIELD_NUMBER: _ClassVar[int]
    partition: str
    datacenter: str
    locality: RemoteInfo.Locality
    def __init__(self, partition: _Optional[str] = ..., datacenter: _Optional[str] = ..., locality: _Optional[_Union[RemoteInfo.Locality, _Mapping]] = ...) -> None: ...

class StreamStatus(_message.Message):
    __slots__ = ("imported_services", "exported_services", "last_heartbeat", "last_receive", "last_send")
    IMPORTED_SERVICES_FIELD_NUMBER: _ClassVar[int]
    EXPORTED_SERVICES_FIELD_NUMBER: _ClassVar[int]
    LAST_HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    LAST_RECEIVE_FIELD_NUMBER: _ClassVar[int]
    LAST_SEND_FIELD_NUMBER: _ClassVar[int]
    imported_services: _containers.RepeatedScalarFieldContainer[str]
    exported_services: _containers.RepeatedScalarFieldContainer[str]
    last_heartbeat: _timestamp_pb2.Timestamp
    last_receive: _timestamp_pb2.Timestamp
    last_send: _timestamp_pb2.Timestamp
    def __init__(self, imported_services: _Optional[_Iterable[str]] = ..., exported_services: _Optional[_Iterable[str]] = ..., last_heartbeat: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., last_receive: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., last_send: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class TrustBundle(_message.Message):
    __slots__ = ("trust_domain", "peer_name", "partition", "root_pems", "exported_partition", "create_index", "modify_index")
    TRUST_DOMAIN_FIELD_NUMBER: _ClassVar[int]
    PEER_NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    ROOT_PEMS_FIELD_NUMBER: _ClassVar[int]
    EXPORTED_PARTITION_FIELD_NUMBER: _ClassVar[int]
    CREATE_INDEX_FIELD_NUMBER: _ClassVar[int]
    MODIFY_INDEX_FIELD_NUMBER: _ClassVar[int]
    trust_domain: str
    peer_name: str
    partition: str
    root_pems: _containers.RepeatedScalarFieldContainer[str]
    exported_partition: str
    create_index: int
    modify_index: int
    def __init__(self, trust_domain: _Optional[str] = ..., peer_name: _Optional[str] = ..., partition: _Optional[str] = ..., root_pems: _Optional[_Iterable[str]] = ..., exported_partition: _Optional[str] = ..., create_index: _Optional[int] = ..., modify_index: _Optional[int] = ...) -> None: ...

class Secrets(_message.Message):
    __slots__ = ("peering_id", "establishment", "stream")
    PEERING_ID_FIELD_NUMBER: _ClassVar[int]
    ESTABLISHMENT_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    peering_id: str
    establishment: Secret
    stream: Secret
    def __init__(self, peering_id: _Optional[str] = ..., establishment: _Optional[_Union[Secret, _Mapping]] = ..., stream: _Optional[_Union[Secret, _Mapping]] = ...) -> None: ...

class Secret(_message.Message):
    __slots__ = ("secret", "pending_secret")
    SECRET_FIELD_NUMBER: _ClassVar[int]
    PENDING_SECRET_FIELD_NUMBER: _ClassVar[int]
    secret: str
    pending_secret: str
    def __init__(self, secret: _Optional[str] = ..., pending_secret: _Optional[str] = ...) -> None: ...

class PeeringWriteRequest(_message.Message):
    __slots__ = ("peering", "secrets")
    PEERING_FIELD_NUMBER: _ClassVar[int]
    SECRETS_FIELD_NUMBER: _ClassVar[int]
    peering: Peering
    secrets: SecretsRequest
    def __init__(self, peering: _Optional[_Union[Peering, _Mapping]] = ..., secrets: _Optional[_Union[SecretsRequest, _Mapping]] = ...) -> None: ...

class SecretsRequest(_message.Message):
    __slots__ = ("peering_id", "generate", "exchange", "promote", "dial")
    PEERING_ID_FIELD_NUMBER: _ClassVar[int]
    GENERATE_FIELD_NUMBER: _ClassVar[int]
    EXCHANGE_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_FIELD_NUMBER: _ClassVar[int]
    DIAL_FIELD_NUMBER: _ClassVar[int]
    peering_id: str
    generate: Secret
    exchange: Secret
    promote: Secret
    dial: Secret
    def __init__(self, peering_id: _Optional[str] = ..., generate: _Optional[_Union[Secret, _Mapping]] = ..., exchange: _Optional[_Union[Secret, _Mapping]] = ..., promote: _Optional[_Union[Secret, _Mapping]] = ..., dial: _Optional[_Union[Secret, _Mapping]] = ...) -> None: ...

class TerminateRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class BundleWriteRequest(_message.Message):
    __slots__ = ("bundle",)
    BUNDLE_FIELD_NUMBER: _ClassVar[int]
    bundle: TrustBundle
    def __init__(self, bundle: _Optional[_Union[TrustBundle, _Mapping]] = ...) -> None: ...

class NameRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...
