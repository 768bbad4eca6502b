"""Reads the refs of a git repository in the format reftable (git's Documentation/technical/reftable).

dulwich 1.2 has a reader, but it silently stops after the first block of a table, which holds about a hundred
refs. A branch then has an older commit, or none. It also lacks SHA-256 and the reflog, which lists the
stashes. This module reads all records in order, so it needs none of the indexes.
"""

import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path

_HEADER_BYTES = {b"REFT\x01": 24, b"REFT\x02": 28}
_FOOTER_FIELDS_BYTES = 5 * 8 + 4
"""The footer has a copy of the header, five positions, and a checksum."""
_BLOCK_HEADER_BYTES = 4
_DELETION = 0
_PEELED = 2
_SYMBOLIC = 3
_SYMBOLIC_DEPTH_MAX = 5


@dataclass
class Stack:
    """The contents of all tables in a directory. IDs are hexadecimal."""

    refs: dict[bytes, bytes] = field(default_factory=dict)
    """The ID of each ref, or the name of the ref that it points to."""
    logs: dict[bytes, bytes] = field(default_factory=dict)
    """The new ID in each entry of a reflog. The key is the ref's name, a zero byte, and a counter."""

    def resolve(self, value: bytes) -> bytes | None:
        """Follows a value of `refs` to an ID. Returns None if a ref on the way does not exist."""
        for _ in range(_SYMBOLIC_DEPTH_MAX):
            value = self.refs.get(value, value)
        return None if value.startswith(b"refs/") else value

    def reflog(self, name: bytes) -> list[bytes]:
        """Returns the IDs that a ref has had. An entry of zeros only says that the reflog exists."""
        rows = self.logs.items()
        return [new for key, new in rows if key.startswith(name + b"\0") and new.strip(b"0")]


def read_stack(directory: Path) -> Stack:
    """Raises `OSError`, `ValueError` or `zlib.error`."""
    stack = Stack()
    for name in (directory / "tables.list").read_text(encoding="utf-8").split():  # the oldest first
        _read_table((directory / name).read_bytes(), stack)
    return stack


def _read_table(table: bytes, stack: Stack) -> None:
    header_bytes = _HEADER_BYTES.get(table[:5], 0)
    footer = table[-header_bytes - _FOOTER_FIELDS_BYTES :]
    if not header_bytes or zlib.crc32(footer[:-4]) != int.from_bytes(footer[-4:]):
        raise ValueError("a reftable is damaged, or has an unknown version")
    id_bytes = 32 if table[24:header_bytes] == b"s256" else 20
    body = table[: -len(footer)]
    # The first block begins with the file, so its length includes the header.
    start = 0
    at = header_bytes
    while body[at : at + 1] == b"r":
        end = start + int.from_bytes(body[at + 1 : at + _BLOCK_HEADER_BYTES])
        if end <= at:
            raise ValueError("a reftable has a block without a length")
        _read_refs(body[at + _BLOCK_HEADER_BYTES : end], id_bytes, stack.refs)
        while body[end : end + 1] == b"\0":  # padding
            end += 1
        start = at = end
    at = int.from_bytes(footer[-20:-12]) or header_bytes
    while body[at : at + 1] == b"g":
        inflater = zlib.decompressobj()
        _read_logs(inflater.decompress(body[at + _BLOCK_HEADER_BYTES :]), id_bytes, stack.logs)
        at = len(body) - len(inflater.unused_data)


def _read_refs(block: bytes, id_bytes: int, refs: dict[bytes, bytes]) -> None:
    for name, kind, stream in _records(block):
        _varint(stream)  # the number of the update
        if kind == _DELETION:
            refs.pop(name, None)
        elif kind == _SYMBOLIC:
            refs[name] = _string(stream)
        else:
            refs[name] = _read(stream, id_bytes).hex().encode()
            if kind == _PEELED:
                _read(stream, id_bytes)


def _read_logs(block: bytes, id_bytes: int, logs: dict[bytes, bytes]) -> None:
    for key, kind, stream in _records(block):
        if kind == _DELETION:
            logs.pop(key, None)
            continue
        _read(stream, id_bytes)  # the old ID
        logs[key] = _read(stream, id_bytes).hex().encode()
        _string(stream)  # name
        _string(stream)  # address
        _varint(stream)  # time
        _read(stream, 2)  # time zone
        _string(stream)  # message


def _records(block: bytes) -> Iterator[tuple[bytes, int, BytesIO]]:
    """Yields the key and the type of each record, and the stream from which the caller must read its value.

    A block ends with offsets of three bytes for a binary search, and their number.
    """
    end = len(block) - 2 - 3 * int.from_bytes(block[-2:])
    stream = BytesIO(block[:end])
    key = b""
    while stream.tell() < end:
        shared_bytes = _varint(stream)
        suffix_bytes, kind = divmod(_varint(stream), 8)
        key = key[:shared_bytes] + _read(stream, suffix_bytes)
        yield key, kind, stream


def _varint(stream: BytesIO) -> int:
    """Reads a number in git's encoding of offsets, in which each further byte also adds one."""
    value = -1
    while True:
        (byte,) = _read(stream, 1)
        value = (value + 1) << 7 | byte & 0x7F
        if byte < 0x80:
            return value


def _string(stream: BytesIO) -> bytes:
    return _read(stream, _varint(stream))


def _read(stream: BytesIO, count: int) -> bytes:
    if len(data := stream.read(count)) < count:
        raise ValueError("a reftable ends within a record")
    return data
