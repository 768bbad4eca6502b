"""The layers of memberlist's packets: a CRC around compression around a compound of messages.

Encryption is the outermost layer (`wire.memberlist_crypto`).
"""

import struct
import zlib

from msgspec import Struct

from proconsul.util.errors import WireError
from proconsul.wire import lzw
from proconsul.wire.memberlist import MessageCost, MessageKind, check_cost, fields_of
from proconsul.wire.msgpack import as_bytes, as_uint, raw

PACKET_BYTES_MAX = 64 << 10
"""The size of the largest datagram."""
PLAIN_PACKET_BYTES_MAX = 16 << 10
"""The limit for one datagram after decompression. Members fill 1,400 bytes before they compress."""
MESSAGES_MAX = 255
"""The limit for one compound, and for one datagram. Members do not nest compounds."""
_WRAPPERS_MAX = 8
"""The limit for compounds and compressed parts in one datagram. Members use one of each."""
COMPOUND_HEADER_BYTES = 2
COMPOUND_ENTRY_BYTES = 2
CRC_BYTES = 5
USER_BYTES = 1
COMPRESSED_HEAD = b"\x09\x82\xa4Algo\x00\xa3Buf"
"""The bytes before the compressed ones. Go's codec sorts the fields, and there is only one algorithm."""
_NESTING_MAX = 4
"""How deeply compound and compressed messages may be nested."""
_POINT_BYTES = MessageCost.POINT.value
_NESTS = (int(MessageKind.COMPOUND), int(MessageKind.COMPRESS))


def make_compound(messages: list[bytes]) -> bytes:
    """Returns one compound of at most 255 messages, each smaller than 64 KiB."""
    count = len(messages)
    if count > MESSAGES_MAX:
        raise ValueError("a compound holds at most 255 messages")
    lengths = struct.pack(f">{count}H", *map(len, messages))
    return b"".join((bytes((MessageKind.COMPOUND, count)), lengths, *messages))


def split_compound(body: bytes) -> tuple[list[bytes], int]:
    """Returns the messages of a compound (without its type byte), and how many were cut off."""
    if not body:
        raise WireError("missing compound length byte")
    count = body[0]
    position = 1 + count * 2
    if len(body) < position:
        raise WireError("truncated len slice")
    parts: list[bytes] = []
    for size in struct.unpack_from(f">{count}H", body, 1):
        if position + size > len(body):
            return parts, count - len(parts)
        parts.append(body[position : position + size])
        position += size
    return parts, 0


def encode_compress(message: bytes) -> bytes:
    """Returns `message` as an LZW compress message."""
    return COMPRESSED_HEAD + raw(lzw.compress(message))


def decompress_fields(fields: object, size_max: int) -> bytes:
    """Returns the payload of a decoded compress message. Raises `WireError`."""
    if type(fields) is not dict:
        raise WireError("compress message is not a map")
    algorithm = as_uint(fields.get(b"Algo"), 8)
    if algorithm != 0:
        raise WireError(f"Cannot decompress unknown algorithm {algorithm}")
    return lzw.decompress(as_bytes(fields.get(b"Buf")), size_max)


def add_crc(message: bytes) -> bytes:
    """Returns `message` after a CRC header, for peers with protocol version 5."""
    return b"\x0c" + zlib.crc32(message).to_bytes(4, "big") + message


def unwrap_packet(packet: bytes) -> list[tuple[int, bytes]]:
    """Returns the plain messages of a decrypted packet as (type byte, body), in order.

    Checks the CRC, decompresses, and splits compounds. Messages that were cut off are ignored. Raises
    `WireError` if anything is malformed, too large for its cost class, nested in more than 4 levels, or
    decompresses to more than `PLAIN_PACKET_BYTES_MAX`, or if there are more than `MESSAGES_MAX` messages.
    """
    if len(packet) > PACKET_BYTES_MAX:
        raise WireError(f"packet larger than {PACKET_BYTES_MAX} bytes")
    if len(packet) >= CRC_BYTES and packet[0] == MessageKind.HAS_CRC:
        if zlib.crc32(packet[5:]) != int.from_bytes(packet[1:5], "big"):
            raise WireError("invalid checksum for UDP packet")
        packet = packet[5:]
    messages: list[tuple[int, bytes]] = []
    _unwrap(packet, messages, _Budget(), _NESTING_MAX)
    if len(messages) > MESSAGES_MAX:
        raise WireError(f"packet with more than {MESSAGES_MAX} messages")
    for kind, body in messages:
        if len(body) > _POINT_BYTES:  # Smaller messages fit every class.
            check_cost(kind, len(body))
    return messages


class _Budget(Struct, gc=False):
    """The remaining limits while one datagram is unwrapped."""

    plain_bytes: int = PLAIN_PACKET_BYTES_MAX
    wrappers: int = _WRAPPERS_MAX


def _unwrap(data: bytes, messages: list[tuple[int, bytes]], budget: _Budget, depth: int) -> None:
    """Appends the messages in `data`."""
    if not data:
        raise WireError("empty message")
    kind = data[0]
    if kind not in _NESTS:
        messages.append((kind, data[1:]))
        return
    budget.wrappers -= 1
    if depth == 0 or budget.wrappers < 0:
        raise WireError("packet nests too deeply")
    if kind == MessageKind.COMPRESS:
        plain = decompress_fields(fields_of(data[1:]), budget.plain_bytes)
        budget.plain_bytes -= len(plain)
        _unwrap(plain, messages, budget, depth - 1)
        return
    for part in split_compound(data[1:])[0]:
        # Nearly all parts are plain messages, and there are many of them.
        if part and part[0] not in _NESTS:
            messages.append((part[0], part[1:]))
        else:
            _unwrap(part, messages, budget, depth - 1)
