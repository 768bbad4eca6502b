from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Peering(_message.Message):
    __slots__ = ("id", "name", "partition", "deleted_at", "meta", "state", "peer_id", "roots", "server_name", "addresses", "create_index", "modify_index", "stream_status", "remote", "manual_addresses")
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNDEFINED: _ClassVar[Peering.State]
        PENDING: _ClassVar[Peering.State]
        DELETING: _ClassVar[Peering.State]
        TERMINATED: _ClassVar[Peering.State]
    UNDEFINED: Peering.State
    PENDING: Peering.State
    DELETING: Peering.State
    TERMINATED: Peering.State
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    DELETED_AT_FIELD_NUMBER: _ClassVar[int]
    META_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PEER_ID_FIELD_NUMBER: _ClassVar[int]
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    SERVER_NAME_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    CREATE_INDEX_FIELD_NUMBER: _ClassVar[int]
    MODIFY_INDEX_FIELD_NUMBER: _ClassVar[int]
    STREAM_STATUS_FIELD_NUMBER: _ClassVar[int]
    REMOTE_FIELD_NUMBER: _ClassVar[int]
    MANUAL_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    partition: str
    deleted_at: bytes
    meta: _containers.RepeatedScalarFieldContainer[bytes]
    state: Peering.State
    peer_id: str
    roots: _containers.RepeatedScalarFieldContainer[str]
    server_name: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    create_index: int
    modify_index: int
    stream_status: bytes
    remote: Remote
    manual_addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., partition: _Optional[str] = ..., deleted_at: _Optional[bytes] = ..., meta: _Optional[_Iterable[bytes]] = ..., state: _Optional[_Union[Peering.State, str]] = ..., peer_id: _Optional[str] = ..., roots: _Optional[_Iterable[str]] = ..., server_name: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., create_index: _Optional[int] = ..., modify_index: _Optional[int] = ..., stream_status: _Optional[bytes] = ..., remote: _Optional[_Union[Remote, _Mapping]] = ..., manual_addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class Remote(_message.Message):
    __slots__ = ("partition", "datacenter", "locality")
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    LOCALITY_FIELD_NUMBER: _ClassVar[int]
    partition: str
    datacenter: str
    locality: bytes
    def __init__(self, partition: _Optional[str] = ..., datacenter: _Optional[str] = ..., locality: _Optional[bytes] = ...) -> None: ...

class TrustBundle(_message.Message):
    __slots__ = ("trust_domain", "peer_name", "partition", "roots", "exported_partition", "create_index", "modify_index")
    TRUST_DOMAIN_FIELD_NUMBER: _ClassVar[int]
    PEER_NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    EXPORTED_PARTITION_FIELD_NUMBER: _ClassVar[int]
    CREATE_INDEX_FIELD_NUMBER: _ClassVar[int]
    MODIFY_INDEX_FIELD_NUMBER: _ClassVar[int]
    trust_domain: str
    peer_name: str
    partition: str
    roots: _containers.RepeatedScalarFieldContainer[str]
    exported_partition: str
    create_index: int
    modify_index: int
    def __init__(self, trust_domain: _Optional[str] = ..., peer_name: _Optional[str] = ..., partition: _Optional[str] = ..., roots: _Optional[_Iterable[str]] = ..., exported_partition: _Optional[str] = ..., create_index: _Optional[int] = ..., modify_index: _Optional[int] = ...) -> None: ...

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

class WriteRequest(_message.Message):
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

class ListResponse(_message.Message):
    __slots__ = ("index",)
    INDEX_FIELD_NUMBER: _ClassVar[int]
    index: int
    def __init__(self, index: _Optional[int] = ...) -> None: ...

class BundleResponse(_message.Message):
    __slots__ = ("index",)
    INDEX_FIELD_NUMBER: _ClassVar[int]
    index: int
    def __init__(self, index: _Optional[int] = ...) -> None: ...
