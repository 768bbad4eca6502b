from proconsul.proto import peering_pb2 as _peering_pb2
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReplicationMessage(_message.Message):
    __slots__ = ("open", "request", "response", "terminated", "heartbeat")
    OPEN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    TERMINATED_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    open: Open
    request: Request
    response: Response
    terminated: Empty
    heartbeat: Empty
    def __init__(self, open: _Optional[_Union[Open, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., response: _Optional[_Union[Response, _Mapping]] = ..., terminated: _Optional[_Union[Empty, _Mapping]] = ..., heartbeat: _Optional[_Union[Empty, _Mapping]] = ...) -> None: ...

class Empty(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Open(_message.Message):
    __slots__ = ("peering_id", "secret", "remote")
    PEERING_ID_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    REMOTE_FIELD_NUMBER: _ClassVar[int]
    peering_id: str
    secret: str
    remote: _peering_pb2.RemoteInfo
    def __init__(self, peering_id: _Optional[str] = ..., secret: _Optional[str] = ..., remote: _Optional[_Union[_peering_pb2.RemoteInfo, _Mapping]] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("peering_id", "nonce", "resource_url", "error")
    PEERING_ID_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_URL_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    peering_id: str
    nonce: str
    resource_url: str
    error: Error
    def __init__(self, peering_id: _Optional[str] = ..., nonce: _Optional[str] = ..., resource_url: _Optional[str] = ..., error: _Optional[_Union[Error, _Mapping]] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("code", "message")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    code: int
    message: str
    def __init__(self, code: _Optional[int] = ..., message: _Optional[str] = ...) -> None: ...

class Response(_message.Message):
    __slots__ = ("nonce", "resource_url", "resource_id", "resource", "operation")
    class Operation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[Response.Operation]
        UPSERT: _ClassVar[Response.Operation]
    UNSPECIFIED: Response.Operation
    UPSERT: Response.Operation
    class Resource(_message.Message):
        __slots__ = ("type_url", "value")
        TYPE_URL_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        type_url: str
        value: bytes
        def __init__(self, type_url: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    NONCE_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_URL_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    nonce: str
    resource_url: str
    resource_id: str
    resource: Response.Resource
    operation: Response.Operation
    def __init__(self, nonce: _Optional[str] = ..., resource_url: _Optional[str] = ..., resource_id: _Optional[str] = ..., resource: _Optional[_Union[Response.Resource, _Mapping]] = ..., operation: _Optional[_Union[Response.Operation, str]] = ...) -> None: ...

class ExchangeRequest(_message.Message):
    __slots__ = ("peering_id", "establishment_secret")
    PEERING_ID_FIELD_NUMBER: _ClassVar[int]
    ESTABLISHMENT_SECRET_FIELD_NUMBER: _ClassVar[int]
    peering_id: str
    establishment_secret: str
    def __init__(self, peering_id: _Optional[str] = ..., establishment_secret: _Optional[str] = ...) -> None: ...

class ExchangeResponse(_message.Message):
    __slots__ = ("stream_secret",)
    STREAM_SECRET_FIELD_NUMBER: _ClassVar[int]
    stream_secret: str
    def __init__(self, stream_secret: _Optional[str] = ...) -> None: ...
