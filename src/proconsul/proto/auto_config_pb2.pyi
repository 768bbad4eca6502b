import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from proconsul.proto import catalog_pb2 as _catalog_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Request(_message.Message):
    __slots__ = ("datacenter", "node", "segment", "jwt", "earlier_token", "csr", "partition")
    DATACENTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SEGMENT_FIELD_NUMBER: _ClassVar[int]
    JWT_FIELD_NUMBER: _ClassVar[int]
    EARLIER_TOKEN_FIELD_NUMBER: _ClassVar[int]
    CSR_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    datacenter: str
    node: str
    segment: str
    jwt: str
    earlier_token: str
    csr: str
    partition: str
    def __init__(self, datacenter: _Optional[str] = ..., node: _Optional[str] = ..., segment: _Optional[str] = ..., jwt: _Optional[str] = ..., earlier_token: _Optional[str] = ..., csr: _Optional[str] = ..., partition: _Optional[str] = ...) -> None: ...

class Response(_message.Message):
    __slots__ = ("config", "roots", "issued_cert", "manual_roots")
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    ISSUED_CERT_FIELD_NUMBER: _ClassVar[int]
    MANUAL_ROOTS_FIELD_NUMBER: _ClassVar[int]
    config: Config
    roots: Roots
    issued_cert: Leaf
    manual_roots: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, config: _Optional[_Union[Config, _Mapping]] = ..., roots: _Optional[_Union[Roots, _Mapping]] = ..., issued_cert: _Optional[_Union[Leaf, _Mapping]] = ..., manual_roots: _Optional[_Iterable[str]] = ...) -> None: ...

class Config(_message.Message):
    __slots__ = ("primary_datacenter", "acl", "gossip", "tls")
    PRIMARY_DATACENTER_FIELD_NUMBER: _ClassVar[int]
    ACL_FIELD_NUMBER: _ClassVar[int]
    GOSSIP_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    primary_datacenter: str
    acl: Acl
    gossip: Gossip
    tls: Tls
    def __init__(self, primary_datacenter: _Optional[str] = ..., acl: _Optional[_Union[Acl, _Mapping]] = ..., gossip: _Optional[_Union[Gossip, _Mapping]] = ..., tls: _Optional[_Union[Tls, _Mapping]] = ...) -> None: ...

class Acl(_message.Message):
    __slots__ = ("enabled", "policy_ttl", "role_ttl", "token_ttl", "down_policy", "default_policy", "enable_key_list_policy", "tokens")
    ENABLED_FIELD_NUMBER: _ClassVar[int]
    POLICY_TTL_FIELD_NUMBER: _ClassVar[int]
    ROLE_TTL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_TTL_FIELD_NUMBER: _ClassVar[int]
    DOWN_POLICY_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_POLICY_FIELD_NUMBER: _ClassVar[int]
    ENABLE_KEY_LIST_POLICY_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    enabled: bool
    policy_ttl: str
    role_ttl: str
    token_ttl: str
    down_policy: str
    default_policy: str
    enable_key_list_policy: bool
    tokens: Tokens
    def __init__(self, enabled: _Optional[bool] = ..., policy_ttl: _Optional[str] = ..., role_ttl: _Optional[str] = ..., token_ttl: _Optional[str] = ..., down_policy: _Optional[str] = ..., default_policy: _Optional[str] = ..., enable_key_list_policy: _Optional[bool] = ..., tokens: _Optional[_Union[Tokens, _Mapping]] = ...) -> None: ...

class Tokens(_message.Message):
    __slots__ = ("agent",)
    AGENT_FIELD_NUMBER: _ClassVar[int]
    agent: str
    def __init__(self, agent: _Optional[str] = ...) -> None: ...

class Gossip(_message.Message):
    __slots__ = ("encryption", "retry_join")
    ENCRYPTION_FIELD_NUMBER: _ClassVar[int]
    RETRY_JOIN_FIELD_NUMBER: _ClassVar[int]
    encryption: Encryption
    retry_join: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, encryption: _Optional[_Union[Encryption, _Mapping]] = ..., retry_join: _Optional[_Iterable[str]] = ...) -> None: ...

class Encryption(_message.Message):
    __slots__ = ("key", "verify_incoming", "verify_outgoing")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VERIFY_INCOMING_FIELD_NUMBER: _ClassVar[int]
    VERIFY_OUTGOING_FIELD_NUMBER: _ClassVar[int]
    key: str
    verify_incoming: bool
    verify_outgoing: bool
    def __init__(self, key: _Optional[str] = ..., verify_incoming: _Optional[bool] = ..., verify_outgoing: _Optional[bool] = ...) -> None: ...

class Tls(_message.Message):
    __slots__ = ("verify_outgoing", "verify_server_hostname", "min_version")
    VERIFY_OUTGOING_FIELD_NUMBER: _ClassVar[int]
    VERIFY_SERVER_HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    MIN_VERSION_FIELD_NUMBER: _ClassVar[int]
    verify_outgoing: bool
    verify_server_hostname: bool
    min_version: str
    def __init__(self, verify_outgoing: _Optional[bool] = ..., verify_server_hostname: _Optional[bool] = ..., min_version: _Optional[str] = ...) -> None: ...

class Roots(_message.Message):
    __slots__ = ("active_root_id", "trust_domain", "roots", "query_meta")
    ACTIVE_ROOT_ID_FIELD_NUMBER: _ClassVar[int]
    TRUST_DOMAIN_FIELD_NUMBER: _ClassVar[int]
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    QUERY_META_FIELD_NUMBER: _ClassVar[int]
    active_root_id: str
    trust_domain: str
    roots: _containers.RepeatedCompositeFieldContainer[Root]
    query_meta: QueryMeta
    def __init__(self, active_root_id: _Optional[str] = ..., trust_domain: _Optional[str] = ..., roots: _Optional[_Iterable[_Union[Root, _Mapping]]] = ..., query_meta: _Optional[_Union[QueryMeta, _Mapping]] = ...) -> None: ...

class QueryMeta(_message.Message):
    __slots__ = ("index",)
    INDEX_FIELD_NUMBER: _ClassVar[int]
    index: int
    def __init__(self, index: _Optional[int] = ...) -> None: ...

class Root(_message.Message):
    __slots__ = ("id", "name", "serial_number", "signing_key_id", "external_trust_domain", "not_before", "not_after", "root_cert", "intermediate_certs", "active", "private_key_type", "private_key_bits", "indexes")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SERIAL_NUMBER_FIELD_NUMBER: _ClassVar[int]
    SIGNING_KEY_ID_FIELD_NUMBER: _ClassVar[int]
    EXTERNAL_TRUST_DOMAIN_FIELD_NUMBER: _ClassVar[int]
    NOT_BEFORE_FIELD_NUMBER: _ClassVar[int]
    NOT_AFTER_FIELD_NUMBER: _ClassVar[int]
    ROOT_CERT_FIELD_NUMBER: _ClassVar[int]
    INTERMEDIATE_CERTS_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_FIELD_NUMBER: _ClassVar[int]
    PRIVATE_KEY_TYPE_FIELD_NUMBER: _ClassVar[int]
    PRIVATE_KEY_BITS_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    serial_number: int
    signing_key_id: str
    external_trust_domain: str
    not_before: _timestamp_pb2.Timestamp
    not_after: _timestamp_pb2.Timestamp
    root_cert: str
    intermediate_certs: _containers.RepeatedScalarFieldContainer[str]
    active: bool
    private_key_type: str
    private_key_bits: int
    indexes: _catalog_pb2.Indexes
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., serial_number: _Optional[int] = ..., signing_key_id: _Optional[str] = ..., external_trust_domain: _Optional[str] = ..., not_before: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., not_after: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., root_cert: _Optional[str] = ..., intermediate_certs: _Optional[_Iterable[str]] = ..., active: _Optional[bool] = ..., private_key_type: _Optional[str] = ..., private_key_bits: _Optional[int] = ..., indexes: _Optional[_Union[_catalog_pb2.Indexes, _Mapping]] = ...) -> None: ...

class Leaf(_message.Message):
    __slots__ = ("serial_number", "cert_pem", "agent", "agent_uri", "valid_after", "valid_before", "indexes")
    SERIAL_NUMBER_FIELD_NUMBER: _ClassVar[int]
    CERT_PEM_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    AGENT_URI_FIELD_NUMBER: _ClassVar[int]
    VALID_AFTER_FIELD_NUMBER: _ClassVar[int]
    VALID_BEFORE_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    serial_number: str
    cert_pem: str
    agent: str
    agent_uri: str
    valid_after: _timestamp_pb2.Timestamp
    valid_before: _timestamp_pb2.Timestamp
    indexes: _catalog_pb2.Indexes
    def __init__(self, serial_number: _Optional[str] = ..., cert_pem: _Optional[str] = ..., agent: _Optional[str] = ..., agent_uri: _Optional[str] = ..., valid_after: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., valid_before: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., indexes: _Optional[_Union[_catalog_pb2.Indexes, _Mapping]] = ...) -> None: ...
