"""Looks into DER (X.690) before `cryptography` does, because some inputs hold the GIL for seconds.

It validates nothing. Malformed input gives an arbitrary result here, and `cryptography` refuses it
afterwards.
"""

_CONSTRUCTED = 0x20
_OCTETS = 0x04


def field(der: bytes, *path: int) -> bytes:
    """Returns the content of a nested value. Each number of `path` is a position within a sequence."""
    content = _split(memoryview(der))[0]
    for position in path:
        rest = content
        for _ in range(position + 1):
            content, rest = _split(rest)
    return bytes(content)


def has_more_parts(der: bytes, parts_max: int) -> bool:
    """Returns True if there are more values than this. Octet strings are searched for extensions."""
    if len(der) < 2 * parts_max:  # Each value has a header of two bytes or more.
        return False
    left = [memoryview(der)]
    for _ in range(parts_max):
        if not left:
            return False
        data = left.pop()
        content, rest = _split(data)
        has_parts = data[0] & _CONSTRUCTED or data[0] == _OCTETS
        left += [part for part in (rest, content if has_parts else data[:0]) if len(part) >= 2]
    return bool(left)


def _split(data: memoryview) -> tuple[memoryview, memoryview]:
    """Returns the content of the first value, and the bytes after that value."""
    if len(data) < 2:
        return data[:0], data[:0]
    width = data[1] & 0x7F if data[1] & 0x80 else 0
    end = 2 + width + (int.from_bytes(data[2 : 2 + width], "big") if width else data[1])
    return data[2 + width : end], data[end:]
