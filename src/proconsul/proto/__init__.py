"""Our protobuf schemas, and the classes that `make proto` generates from them (docs/design/rpc.md).

Most agents never need protobuf's runtime. A module that every agent loads therefore writes
`proto.peering_pb2.Peering`, which imports the generated module when it is first used (PEP 562).

The classes are committed, so an installation needs no compiler. The lowest allowed version of protobuf
follows that of `grpcio-tools`. Stored messages are encoded deterministically and keep their unknown fields,
so every server writes the same bytes.
"""

import importlib
from types import ModuleType
from typing import TYPE_CHECKING

from proconsul.util.errors import WireError

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from proconsul.proto import auto_config_pb2, peering_pb2, profile_pb2, raft_pb2, resource_pb2

    __all__ = ["auto_config_pb2", "peering_pb2", "profile_pb2", "raft_pb2", "resource_pb2"]
else:

    def __getattr__(name: str) -> ModuleType:
        if not name.endswith("_pb2"):
            raise AttributeError(name)
        return importlib.import_module(f"{__name__}.{name}")


def parse[M: "Message"](type_: type[M], data: bytes) -> M:
    """Decodes a message, and keeps its unknown fields. The caller limits the size. Raises `WireError`."""
    from google.protobuf.message import DecodeError
    from google.protobuf.unknown_fields import UnknownFieldSet

    try:
        message = type_.FromString(data)
    except DecodeError as error:
        raise WireError(f"malformed protobuf message {type_.__name__}") from error
    # Protobuf treats a field of the wrong type as unknown, so its value would be ignored.
    unknown = UnknownFieldSet(message)
    for number in {unknown[at].field_number for at in range(len(unknown))}:
        if field := message.DESCRIPTOR.fields_by_number.get(number):
            has_length = field.cpp_type in {field.CPPTYPE_STRING, field.CPPTYPE_MESSAGE}
            expected = "a string or a message" if has_length else "an integer"
            raise WireError(f"protobuf field {field.name} is not {expected}")
    return message


def valid_utf8(string: str) -> str:
    """Replaces invalid bytes. Go's strings and ours may contain them, but protobuf's may not."""
    return string.encode(errors="surrogateescape").decode(errors="replace")
