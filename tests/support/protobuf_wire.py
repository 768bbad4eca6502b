"""Protobuf by field numbers, so that tests check our schemas instead of relying on them."""

from collections.abc import Iterator

from proconsul.util.errors import WireError

_VARINT = 0
_FIXED64 = 1
_BYTES = 2
_FIXED32 = 5


def field(number: int, value: int | str | bytes) -> bytes:
    """Encodes a field, even an empty one."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value & (1 << 64) - 1)
    if isinstance(value, str):
        value = value.encode()
    return varint(number << 3 | _BYTES) + varint(len(value)) + value


def read_fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yields (number, value) of a message's fields. Raises `WireError`."""
    at = 0
    try:
        while at < len(data):
            tag, at = read_varint(data, at)
            if tag & 7 in {_VARINT, _BYTES}:
                value, at = read_varint(data, at)
            else:
                value = {_FIXED64: 8, _FIXED32: 4}[tag & 7]
            if tag & 7 == _VARINT:
                yield tag >> 3, value & (1 << 64) - 1
            elif (at := at + value) <= len(data):
                yield tag >> 3, data[at - value : at]
            else:
                raise WireError("truncated protobuf message")
    except (LookupError, OverflowError) as error:
        raise WireError("malformed protobuf message") from error


class ProtoReader:
    """Reads fields by number. An absent field has its zero value. All methods raise `WireError`."""

    def __init__(self, data: bytes) -> None:
        self._values = dict(read_fields(data))

    def integer(self, number: int) -> int:
        """Returns an unsigned integer, a boolean or an enum."""
        if not isinstance(value := self._values.get(number, 0), int):
            raise WireError(f"protobuf field {number} is not an integer")
        return value

    def data(self, number: int) -> bytes:
        """Returns bytes or an encoded message."""
        if not isinstance(value := self._values.get(number, b""), bytes):
            raise WireError(f"protobuf field {number} is not a string or a message")
        return value

    def string(self, number: int) -> str:
        """Returns a string."""
        try:
            return self.data(number).decode()
        except UnicodeDecodeError as error:
            raise WireError(f"protobuf field {number} is not UTF-8") from error


def varint(number: int) -> bytes:
    """Encodes a number that is not negative."""
    if number < 0x80:
        return number.to_bytes()
    digits = bytearray()
    while number > 0x7F:
        digits.append(number & 0x7F | 0x80)
        number >>= 7
    digits.append(number)
    return bytes(digits)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the number at an offset, and the offset after it.

    Raises `IndexError` if the data end within the number, and `OverflowError` if it has over ten bytes.
    """
    number = shift = 0
    while (byte := data[at]) & 0x80:
        number |= (byte & 0x7F) << shift
        at = at + 1
        shift = shift + 7
        if shift > 63:
            raise OverflowError("number too long")
    return number | byte << shift, at + 1
