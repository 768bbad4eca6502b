"""Frames of hashicorp/yamux (its spec.md). A frame is a header of 12 bytes; `DATA` frames also have data.

The header is version(1) | type(1) | flags(2) | stream id(4) | length(4), big-endian. `length` is the
additional window in `WINDOW_UPDATE`, an arbitrary value in `PING`, and a reason in `GO_AWAY`.
"""

import struct

from msgspec import Struct

from proconsul.util.errors import WireError

VERSION = 0
HEADER_BYTES = 12
INITIAL_WINDOW = 256 * 1024

DATA, WINDOW_UPDATE, PING, GO_AWAY = range(4)
SYN = 1
ACK = 2
FIN = 4
RST = 8

GO_AWAY_NORMAL, GO_AWAY_PROTOCOL_ERROR, GO_AWAY_INTERNAL_ERROR = range(3)

_HEADER = struct.Struct(">BBHII")


class FrameHeader(Struct, frozen=True, gc=False):
    """A frame's header."""

    kind: int
    flags: int
    stream_id: int
    length: int


def encode_header(kind: int, flags: int, stream_id: int, length: int) -> bytes:
    """Returns the 12 bytes of a header."""
    return _HEADER.pack(VERSION, kind, flags, stream_id, length)


def decode_header(data: bytes | bytearray | memoryview, offset: int = 0) -> FrameHeader:
    """Decodes the header at `offset`, where there must be 12 bytes. Raises `WireError`."""
    version, kind, flags, stream_id, length = _HEADER.unpack_from(data, offset)
    if version != VERSION:
        raise WireError(f"yamux: invalid protocol version: {version}")
    if kind > GO_AWAY:
        raise WireError(f"yamux: invalid msg type: {kind}")
    return FrameHeader(kind, flags, stream_id, length)
