"""Protobuf's integers of variable length (https://protobuf.dev/programming-guides/encoding/#varints)."""

from __future__ import annotations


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
        at, shift = at + 1, shift + 7
        if shift > 63:
            raise OverflowError("number too long")
    return number | byte << shift, at + 1
