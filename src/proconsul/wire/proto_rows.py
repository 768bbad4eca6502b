"""Copies rows between their form in msgpack and protobuf messages. Importing this loads protobuf.

A field takes the key that equals its JSON name with a capital first letter. An enum takes its names in lower
case, a `Duration` nanoseconds, and a `Timestamp` Go's binary form or RFC 3339.
"""

from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message
from google.protobuf.struct_pb2 import NULL_VALUE, Struct, Value

from proconsul.proto import valid_utf8
from proconsul.util.errors import WireError
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time, encode_time, is_time, parse_time

EMBEDDED = frozenset({"Indexes", "QueryMeta"})
"""Go embeds these structs, so msgpack has their fields in the enclosing row."""
_OPEN_ENUMS = frozenset({"proconsul.peering.Peering.State"})
"""These are stored, so a row has a value without a name as a decimal string. Other enums refuse it."""


@cache
def fields_by_key(type_: Descriptor) -> dict[str, FieldDescriptor]:
    """Returns the fields of a message type by their keys in a row."""
    return {_key(field): field for field in type_.fields}


def _key(field: FieldDescriptor) -> str:
    return field.json_name[0].upper() + field.json_name[1:]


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


def row_of(message: Message) -> dict[str, Any]:
    """Returns the row from which `fill` would make the message. It lacks the fields that are not set.

    Raises `WireError` for an unknown enum value, or for a time or a number that the row cannot have.
    """
    row: dict[str, Any] = {}
    for field, value in message.ListFields():
        key = _key(field)
        if field.message_type and field.message_type.GetOptions().map_entry:
            inner = field.message_type.fields_by_name["value"]
            row[key] = {name: _value_of(inner, value[name]) for name in sorted(value)}
        elif field.is_repeated:
            row[key] = [_value_of(field, item) for item in value]
        elif key in EMBEDDED:
            row |= row_of(value)
        else:
            row[key] = _value_of(field, value)
    return row


def _value_of(field: FieldDescriptor, value: Any) -> Any:
    if enum := field.enum_type:
        if value in enum.values_by_number:
            return enum.values_by_number[value].name.lower()
        if enum.full_name in _OPEN_ENUMS:
            return str(value)
        raise WireError(f"{value} is not a valid {enum.name}")
    try:
        match field.message_type and field.message_type.name:
            case None:
                return value
            case "Duration":
                return value.ToNanoseconds()
            case "Timestamp":
                unix_ns = value.ToNanoseconds()
                return None if unix_ns == ZERO_TIME_NS else encode_time(unix_ns)
            case "Struct":
                return MessageToDict(value)
            case "Strings":
                return list(value.values)
            case _:
                return row_of(value)
    except ValueError as error:
        raise WireError(f"protobuf field {field.name} is out of range") from error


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
            if value in [known.name.lower() for known in enum.values]:
                return value.upper()
            if enum.full_name in _OPEN_ENUMS:
                with suppress(ValueError):
                    return (int(value) + 2**31) % 2**32 - 2**31
            raise WireError(f"{value!r} is not a valid {enum.name}")
        case _:
            return value


def _set_message(message: Any, value: Any) -> None:
    match message.DESCRIPTOR.name:
        case "Duration":
            message.FromNanoseconds(value)
        case "Timestamp":
            if not isinstance(value, str):
                raise WireError("a time must be a string or bytes")
            data = value.encode(errors="surrogateescape")
            unix_ns = decode_time(data) if is_time(data) else parse_time(value)
            message.seconds, message.nanos = divmod(unix_ns, 10**9)
        case "Struct":
            _set_object(message, value)
        case "Strings" | "References":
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
