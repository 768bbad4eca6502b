"""Converts between our structs and protobuf messages. Importing this loads protobuf.

A message has the fields that it shares with the struct, under the names that `wire.proto_rows` expects.
"""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import Message

from proconsul.domain.base import GoStruct, decode, encode
from proconsul.proto import parse, peering_pb2
from proconsul.wire.msgpack import pack, unpack_text
from proconsul.wire.proto_rows import fill, row_of

M = TypeVar("M", bound=Message)
S = TypeVar("S", bound=GoStruct)


def to_message(struct: GoStruct, type_: type[M]) -> M:
    """Returns the message with the struct's values. Raises `WireError` for an unknown enum value."""
    message = type_()
    fill(message, unpack_text(encode(struct)))
    return message


def from_message(message: Message, type_: type[S]) -> S:
    """Returns the struct with the message's values. Raises `WireError` for one that is out of range."""
    return decode(pack(row_of(message)), type_)


def encode_stored(struct: GoStruct) -> bytes:
    """Returns a row or a command of `domain.peering.types` as the log and snapshots have it."""
    message: Message = to_message(struct, getattr(peering_pb2, type(struct).__name__))
    return message.SerializeToString(deterministic=True)


def decode_stored(data: bytes, type_: type[S]) -> S:
    """Returns the row or command that `encode_stored` or Consul has encoded. Raises `WireError`."""
    return from_message(parse(getattr(peering_pb2, type_.__name__), data), type_)
