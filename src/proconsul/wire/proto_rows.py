"""Copies rows from their form in msgpack into protobuf messages. Importing this loads protobuf.

A field takes the key that equals its JSON name with a capital first letter. An enum takes its names in lower
case, a `Duration` nanoseconds, and a `Timestamp` Go's binary form or RFC 3339.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.struct_pb2 import NULL_VALUE, Struct, Value

from proconsul.proto import valid_utf8
from proconsul.util.errors import WireError
from proconsul.wire.gotime import decode_time, is_time, parse_time

EMBEDDED = frozenset({"Indexes", "QueryMeta"})
"""Go embeds these structs, so msgpack has their fields in the enclosing row."""


@cache
def fields_by_key(type_: Descriptor) -> dict[str, FieldDescriptor]:
    """Returns the fields of a message type by their keys in a row."""
    return {field.json_name[0].upper() + field.json_name[1:]: field for field in type_.fields}


def fill(message: Message, row: Mapping[str, Any]) -> None:
    """Sets the fields that the message declares. Raises `WireError` for an unknown enum value."""
    message.SetInParent()
    for key, field in fields_by_key(message.DESCRIPTOR).items():
        value = row if key in EMBEDDED else row.get(key)
        if not value and (value in (None, "") or not field.message_type):
            continue
        if field.is_repeated:
            _extend(getattr(message, field.name), field, value)
        elif field.message_type:
            _set_message(getattr(message, field.name), value)
        else:
            setattr(message, field.name, _scalar(field, value))


def covers(descriptor: Any, row: Mapping[str, Any]) -> bool:
    """Returns True if `fill` drops no value. It supports neither maps nor protobuf's own types."""
    fields = fields_by_key(descriptor)
    return all(
        key in fields and (not (inner := fields[key].message_type) or covers(inner, item))
        for key, value in row.items()
        if value
        for item in (value if isinstance(value, list) else (value,))
    )


def _extend(container: Any, field: FieldDescriptor, items: Any) -> None:
    if field.message_type is None:
        container.extend([_scalar(field, item) for item in items])
    elif isinstance(items, list):
        for item in items:
            _set_message(container.add(), item)
    elif field.message_type.fields_by_name["value"].message_type:
        for key, item in items.items():
            _set_message(container[valid_utf8(key)], item)
    else:
        for key, item in items.items():
            container[valid_utf8(key)] = valid_utf8(item)


def _scalar(field: FieldDescriptor, value: Any) -> Any:
    match field.type:
        case field.TYPE_STRING:
            return valid_utf8(value)
        case field.TYPE_BYTES:
            return value.encode(errors="surrogateescape")
        case field.TYPE_UINT64:  # integers wrap around as in Go
            return value % 2**64
        case field.TYPE_INT64:
            return (value + 2**63) % 2**64 - 2**63
        case field.TYPE_ENUM if enum := field.enum_type:
            if not value.islower() or value.upper() not in enum.values_by_name:
                raise WireError(f"{value!r} is not a valid {enum.name}")
            return value.upper()
        case _:
            return value


def _set_message(message: Any, value: Any) -> None:
    match message.DESCRIPTOR.name:
        case "Duration":
            message.FromNanoseconds(value)
        case "Timestamp":
            data = value.encode(errors="surrogateescape")
            unix_ns = decode_time(data) if is_time(data) else parse_time(value)
            message.seconds, message.nanos = divmod(unix_ns, 10**9)
        case "Struct":
            _set_object(message, value)
        case "Strings":
            fill(message, {"Values": value})
        case _:
            fill(message, value)


def _set_object(message: Struct, items: Mapping[Any, Any]) -> None:
    """Unlike `Struct.update`, this accepts all keys, strings and values of msgpack."""
    message.SetInParent()
    for key, item in items.items():
        _set_json(message.fields[valid_utf8(str(key))], item)


def _set_json(message: Value, value: object) -> None:
    match value:
        case bool():
            message.bool_value = value
        case int() | float():
            message.number_value = value
        case str():
            message.string_value = valid_utf8(value)
        case dict():
            _set_object(message.struct_value, value)
        case list():
            message.list_value.SetInParent()
            for item in value:
                _set_json(message.list_value.values.add(), item)
        case _:
            message.null_value = NULL_VALUE
