"""Converts between our structs and protobuf messages. Importing this loads protobuf.

A message has the fields that it shares with the struct, under the names that `wire.proto_rows` expects.
As in Consul, stored rows keep the fields that the schema lacks. Messages of gRPC lose them.
"""

from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message
from msgspec import structs

from proconsul.domain.base import GoStruct, decode, encode
from proconsul.proto import parse, peering_pb2
from proconsul.wire.msgpack import pack, unpack_text
from proconsul.wire.proto_rows import fill, row_of


def to_message[M: Message](struct: GoStruct, type_: type[M]) -> M:
    """Returns the message with the struct's values. Raises `WireError` for an unknown enum value."""
    message = type_()
    fill(message, unpack_text(encode(struct)))
    return message


def from_message[S: GoStruct](message: Message, type_: type[S]) -> S:
    """Returns the struct with the message's values. Raises `WireError` for one that is out of range."""
    return decode(pack(row_of(message)), type_)


def encode_stored(struct: GoStruct) -> bytes:
    """Returns a row or a command of `domain.peering.types` as the log and snapshots have it."""
    message: Message = to_message(struct, getattr(peering_pb2, type(struct).__name__))
    _merge_unknown(struct, message)
    return message.SerializeToString(deterministic=True)


def decode_stored[S: GoStruct](data: bytes, type_: type[S]) -> S:
    """Returns the row or command that `encode_stored` or Consul has encoded. Raises `WireError`."""
    message = parse(getattr(peering_pb2, type_.__name__), data)
    return _take_unknown(from_message(message, type_), message)


def _take_unknown[S: GoStruct](struct: S, message: Message) -> S:
    """Returns the struct with the unknown fields at all levels. It clears the message's other fields."""
    changes: dict[str, Any] = {
        name: _take_unknown(inner, value) for name, inner, value in _nested(struct, message)
    }
    for field, _ in message.ListFields():
        message.ClearField(field.name)
    if hasattr(struct, "unknown") and (unknown := message.SerializeToString()):
        changes["unknown"] = unknown
    return structs.replace(struct, **changes)


def _merge_unknown(struct: GoStruct, message: Message) -> None:
    for _, inner, value in _nested(struct, message):
        _merge_unknown(inner, value)
    message.MergeFromString(getattr(struct, "unknown", None) or b"")


def _nested(struct: GoStruct, message: Message) -> Iterator[tuple[str, Any, Any]]:
    """Yields (name, struct, message) for the fields that are structs themselves."""
    for field, value in message.ListFields():
        if isinstance(inner := getattr(struct, field.name, None), GoStruct):
            yield field.name, inner, value
