"""Our protobuf schemas, and the classes that `make proto` generates from them (docs/design/rpc.md).

Most agents never need protobuf's runtime. A module that every agent loads therefore imports the
generated classes with `lazy`.

The classes are committed, so an installation needs no compiler. The lowest allowed version of protobuf
follows that of `grpcio-tools`. Stored messages are encoded deterministically and keep their unknown fields,
so every server writes the same bytes.
"""

lazy from google.protobuf.message import DecodeError, Message
lazy from google.protobuf.unknown_fields import UnknownFieldSet

from proconsul.util.errors import WireError


def parse[M: Message](type_: type[M], data: bytes) -> M:
    """Decodes a message, and keeps its unknown fields. The caller limits the size. Raises `WireError`."""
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
