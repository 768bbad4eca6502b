from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Resource(_message.Message):
    __slots__ = ("id", "owner", "version")
    ID_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    id: ResourceId
    owner: bytes
    version: str
    def __init__(self, id: _Optional[_Union[ResourceId, _Mapping]] = ..., owner: _Optional[bytes] = ..., version: _Optional[str] = ...) -> None: ...

class ResourceId(_message.Message):
    __slots__ = ("uid", "name", "type", "tenancy")
    UID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TENANCY_FIELD_NUMBER: _ClassVar[int]
    uid: str
    name: str
    type: ResourceType
    tenancy: bytes
    def __init__(self, uid: _Optional[str] = ..., name: _Optional[str] = ..., type: _Optional[_Union[ResourceType, _Mapping]] = ..., tenancy: _Optional[bytes] = ...) -> None: ...

class ResourceType(_message.Message):
    __slots__ = ("group", "group_version", "kind")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    GROUP_VERSION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    group: str
    group_version: str
    kind: str
    def __init__(self, group: _Optional[str] = ..., group_version: _Optional[str] = ..., kind: _Optional[str] = ...) -> None: ...

class Operation(_message.Message):
    __slots__ = ("write", "delete")
    WRITE_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    write: Write
    delete: Delete
    def __init__(self, write: _Optional[_Union[Write, _Mapping]] = ..., delete: _Optional[_Union[Delete, _Mapping]] = ...) -> None: ...

class Write(_message.Message):
    __slots__ = ("resource",)
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    resource: Resource
    def __init__(self, resource: _Optional[_Union[Resource, _Mapping]] = ...) -> None: ...

class Delete(_message.Message):
    __slots__ = ("id", "version")
    ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    id: ResourceId
    version: str
    def __init__(self, id: _Optional[_Union[ResourceId, _Mapping]] = ..., version: _Optional[str] = ...) -> None: ...
