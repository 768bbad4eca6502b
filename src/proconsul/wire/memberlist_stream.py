"""memberlist's messages in byte streams: push/pull, ping and ack, user message and error.

A stream carries one message in each direction. The whole message may be encrypted (type byte, 4-byte length,
sealed bytes), and inside that compressed. It consists of a type byte and msgpack values. Push/pulls and user
messages also have a blob, whose length is in the header.
"""

import io
from collections.abc import Sequence

import msgspec

from proconsul.util.errors import WireError
from proconsul.util.steps import Steps, run_to_completion
from proconsul.wire import lzw
from proconsul.wire.memberlist import (
    COSTS,
    MAP_ITEMS_MAX,
    Ack,
    MessageCost,
    MessageKind,
    NodeRow,
    Ping,
    ack_of,
    check_cost,
    encode_row,
    ping_of,
    row_of,
)
from proconsul.wire.memberlist_crypto import Keyring, sealed_bytes
from proconsul.wire.memberlist_packet import COMPRESSED_HEAD
from proconsul.wire.msgpack import (
    FIXED_TEXTS,
    LENGTH_BYTES,
    as_text,
    as_uint,
    pack,
    raw,
    unpack_small,
)
from proconsul.wire.msgpack_stream import ValueSplitter

STATE_BYTES_MAX = 20 << 20
"""The limit for a push/pull or user message on the wire (memberlist's own limit for encrypted ones)."""
REQUEST = b"\xf0"
"""The first byte of a user message that expects another one in response. It is our own addition."""
REQUEST_BYTES_MAX = 4096
PLAIN_BYTES_MAX = MessageCost.TABLE.value
"""The limit for the same after decompression."""
NODES_MAX = 100_000
_HEADER_BYTES = 5

# How much is passed to the decoder in one call, and to LZW, which may expand it thousands of times.
_CHUNK_BYTES = 8192
_PACKED_CHUNK_BYTES = 512

# How much is read in one step, and how many times a compressed byte counts.
_STEP_BYTES = 32 << 10
_PACKED_FACTOR = 8

_VALUE_BYTES_MAX = 64 << 10
"""The limit for a header or a row."""
_ROWS_PER_STEP = 256
_ROW_BYTES = 512

# Compression reduces the tables of clusters to a fifth. Data that expand much more are an attack.
_SMALL_BYTES = 1 << 20
_RATIO_MAX = 32


class PushPull(msgspec.Struct, frozen=True):
    """A node's whole table, and the delegate's state (None if it sent none)."""

    join: bool
    rows: tuple[NodeRow, ...]
    user_state: bytes | None


class UserMessage(msgspec.Struct, frozen=True):
    """A reliable message for the delegate."""

    data: bytes


class ErrorReply(msgspec.Struct, frozen=True):
    """The peer could not read the message."""

    text: str


type StreamMessage = PushPull | UserMessage | ErrorReply | Ping | Ack


def encode_push_pull(join: bool, rows: Sequence[NodeRow], user_state: bytes) -> bytes:
    """Returns a push/pull with its type byte, without compression or encryption."""
    return join_push_pull(join, [encode_row(row) for row in rows], user_state)


def join_push_pull(join: bool, rows: Sequence[bytes], user_state: bytes) -> bytes:
    """Does the same as `encode_push_pull` for rows that are already encoded."""
    header = pack({"Join": join, "Nodes": len(rows), "UserStateLen": len(user_state)})
    return b"".join((b"\x06", header, *rows, user_state))


def encode_user_message(data: bytes) -> bytes:
    """Returns a user message with its type byte, without compression or encryption."""
    return bytes((MessageKind.USER,)) + pack({"UserMsgLen": len(data)}) + data


def encode_error(text: str) -> bytes:
    """Returns an error reply with its type byte, without compression or encryption."""
    return b"\x0d" + pack({"Error": text})


def compress_message(message: bytes) -> Steps[bytes]:
    """Returns `message` as an LZW compress message, in steps."""
    return COMPRESSED_HEAD + raw((yield from lzw.compress_steps(message)))


def wrap_stream(
    message: bytes,
    *,
    compress: bool,
    keyring: Keyring | None = None,
    encryption_version: int = 1,
    nonce: bytes = b"",
) -> bytes:
    """Returns `message` as it is written to a stream."""
    if compress:
        message = run_to_completion(compress_message(message))
    if keyring is None:
        return message
    size = sealed_bytes(encryption_version, len(message))
    header = bytes((MessageKind.ENCRYPT,)) + size.to_bytes(4, "big")
    return header + keyring.seal(message, encryption_version, nonce, header)


class StreamReader:
    """Reads the single message of a stream, which may arrive in any number of chunks.

    Each call does a limited amount of work. While `busy`, call `work` to continue with the received
    bytes. The table of a large cluster takes a second to decompress and read.
    """

    def __init__(self, keyring: Keyring | None = None, require_encryption: bool = True) -> None:
        self._keyring = keyring
        self._require_encryption = require_encryption and keyring is not None
        self._buffer = bytearray()
        self._whole = False
        """True if no more bytes are expected."""
        self._lzw: lzw.Decompressor | None = None
        self._left = 0
        """How many compressed bytes are missing."""
        self._plain = memoryview(b"")
        """Decompressed bytes that the decoder has not got yet."""
        self._decoder = ValueSplitter(_VALUE_BYTES_MAX)
        self._kind = -1
        self._received = self._expanded = self._decoded = self._rows = self._step_bytes = 0
        self._steps = self._message()
        self.busy = False

    @property
    def held(self) -> int:
        """The approximate memory that the message uses, in bytes."""
        return self._received + self._expanded + self._rows * _ROW_BYTES

    def feed(self, data: bytes) -> StreamMessage | None:
        """Adds bytes. Returns the message once it is complete. Raises `WireError`."""
        self._received += len(data)
        if self._received > STATE_BYTES_MAX + 64:
            raise WireError(f"Remote node state is larger than limit ({STATE_BYTES_MAX})")
        if not self._whole:
            self._buffer += data
        return None if self.busy else self.work()

    def work(self) -> StreamMessage | None:
        """Continues with the received bytes. Returns the message once it is complete. Raises `WireError`."""
        self.busy = True
        try:
            next(self._steps)
        except StopIteration as done:
            message: StreamMessage = done.value
            return message
        return None

    def _need(self, size: int) -> Steps[None]:
        """Waits until `size` bytes are there."""
        while len(self._buffer) < size:
            if self._whole:
                raise WireError("truncated message")
            self.busy = False
            yield

    def _message(self) -> Steps[StreamMessage]:
        yield from self._need(1)
        if self._buffer[0] == MessageKind.ENCRYPT:
            yield from self._decrypt()
        elif self._require_encryption:
            raise WireError("Encryption is configured but remote state is not encrypted")
        if self._buffer[0] == MessageKind.COMPRESS:
            yield from self._begin_compressed()
        yield from self._refill()
        message = yield from self._content()
        while self._lzw is not None and not self._lzw.ended:
            yield from self._refill()
        return message

    def _content(self) -> Steps[StreamMessage]:
        kind = self._kind
        if kind == MessageKind.COMPRESS:
            raise WireError("compressed twice")
        if kind not in {
            MessageKind.PUSH_PULL,
            MessageKind.USER,
            MessageKind.PING,
            MessageKind.ACK,
            MessageKind.ERR,
        }:
            raise WireError(f"Received invalid msgType ({kind})")
        value = yield from self._value()
        if type(value) is not dict:
            raise WireError("memberlist message is not a map")
        if kind == MessageKind.PUSH_PULL:
            return (yield from self._push_pull(value))
        if kind == MessageKind.USER:
            return UserMessage((yield from self._raw(_length(kind, value.get(b"UserMsgLen")))))
        if kind == MessageKind.PING:
            return ping_of(value)
        return (
            ack_of(value)
            if kind == MessageKind.ACK
            else ErrorReply(as_text(value.get(b"Error"))[:1024])
        )

    def _decrypt(self) -> Steps[None]:
        if self._keyring is None:
            raise WireError("Remote state is encrypted and encryption is not configured")
        yield from self._need(_HEADER_BYTES)
        header = bytes(self._buffer[:_HEADER_BYTES])
        size = int.from_bytes(header[1:], "big")
        if size > STATE_BYTES_MAX:
            raise WireError(f"Remote node state is larger than limit ({size})")
        yield from self._need(_HEADER_BYTES + size)
        self._whole = True
        sealed = memoryview(self._buffer)[_HEADER_BYTES : _HEADER_BYTES + size]
        self._buffer = bytearray((yield from self._keyring.open_steps(sealed, header)))
        yield from self._need(1)

    def _begin_compressed(self) -> Steps[None]:
        """Reads the header of compressed data. All known peers write it in the same form."""
        size = len(COMPRESSED_HEAD)
        yield from self._need(size + _HEADER_BYTES)
        if not self._buffer.startswith(COMPRESSED_HEAD):
            raise WireError("Cannot decompress unknown algorithm")
        first = self._buffer[size]
        length_bytes = LENGTH_BYTES.get(first, 0)
        size += 1 + length_bytes
        if length_bytes:
            self._left = int.from_bytes(self._buffer[size - length_bytes : size], "big")
        elif first in FIXED_TEXTS:
            self._left = first - FIXED_TEXTS.start
        else:
            raise WireError("compressed message holds no bytes")
        del self._buffer[:size]
        # Otherwise a sender could stop before the end, and leave the expanded bytes in memory.
        yield from self._need(self._left)
        self._lzw = lzw.Decompressor()

    def _refill(self) -> Steps[None]:
        """Passes more of the message to the decoder."""
        if self._step_bytes >= _STEP_BYTES:
            self._step_bytes = 0
            yield
        if not self._plain:
            yield from self._need(1)
            self._plain = memoryview(self._take())
        chunk = self._plain[:_CHUNK_BYTES]
        self._plain = self._plain[_CHUNK_BYTES:]
        self._step_bytes += len(chunk)
        if self._kind < 0 and chunk:
            self._kind = chunk[0]
            chunk = chunk[1:]
        self._decoded += len(chunk)
        if self._kind in COSTS:  # All other kinds are refused with memberlist's own error.
            check_cost(self._kind, self._decoded)
        self._decoder.feed(chunk)

    def _take(self) -> bytes:
        """Removes a chunk from the buffer, and returns it without compression."""
        size = _CHUNK_BYTES if self._lzw is None else _PACKED_CHUNK_BYTES
        chunk = bytes(self._buffer[:size])
        del self._buffer[:size]
        if self._lzw is None:
            return chunk
        self._step_bytes += _PACKED_FACTOR * len(chunk)
        return self._decompress(self._lzw, chunk[: self._left])

    def _decompress(self, stream: lzw.Decompressor, data: bytes) -> bytes:
        self._left -= len(data)
        plausible = _SMALL_BYTES + _RATIO_MAX * self._received
        plain = stream.feed(data, min(PLAIN_BYTES_MAX, plausible) - self._expanded)
        self._expanded += len(plain)
        if stream.ended:
            self._buffer.clear()
            self._whole = True
        elif not self._left:
            raise WireError("lzw: truncated")
        return plain

    def _value(self) -> Steps[object]:
        while (value := self._decoder.next()) is None:
            yield from self._refill()
        return unpack_small(value, MAP_ITEMS_MAX)

    def _raw(self, size: int) -> Steps[bytes]:
        blob = io.BytesIO()
        while size := size - blob.write(self._decoder.next_raw(size)):
            yield from self._refill()
        return blob.getvalue()

    def _push_pull(self, head: dict[bytes, object]) -> Steps[PushPull]:
        nodes = as_uint(head.get(b"Nodes"), 32)
        if nodes > NODES_MAX:
            raise WireError(f"push/pull of more than {NODES_MAX} nodes")
        user_size = _length(MessageKind.PUSH_PULL, head.get(b"UserStateLen"))
        rows = []
        for self._rows in range(1, nodes + 1):
            fields = yield from self._value()
            # An empty map has one byte, and its row would need a hundred.
            if type(fields) is dict and not (b"Name" in fields and b"Addr" in fields):
                raise WireError("push/pull: a node lacks its name or its address")
            rows.append(row_of(fields))
            if not self._rows % _ROWS_PER_STEP:
                yield
        user_state = (yield from self._raw(user_size)) if user_size else None
        return PushPull(head.get(b"Join") is True, tuple(rows), user_state)


def _length(kind: int, value: object) -> int:
    size = as_uint(value, 32)
    check_cost(kind, size)
    return size
