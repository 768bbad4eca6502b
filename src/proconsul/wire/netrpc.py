"""Go's net/rpc over msgpack, in the form of hashicorp/net-rpc-msgpackrpc.

A request is the map `{ServiceMethod, Seq}` and a body. A response is `{ServiceMethod, Seq, Error}` and a
body. Messages have no length, so we find the end of a body by skipping one msgpack value (in C). Bodies stay
bytes, and the layer that knows the method decodes them.
"""

import io
import struct
from collections.abc import Callable
from functools import lru_cache
from typing import Annotated, NamedTuple

import msgpack
import msgspec

from proconsul.util.errors import WireError
from proconsul.wire.msgpack import raw

type RpcHeader = dict[object, object]
type SizeOf = Callable[[str], int]

MESSAGE_BYTES_MAX = 64 * 1024 * 1024
"""A larger message (header and body) ends the stream. KV values have at most 512 KB."""
HEADER_TEXT_BYTES_MAX = 256 * 1024
"""The error message is the only part of a header that can be long."""
REQUEST_HEADER_BYTES_MAX = 1024
"""A real header has less than 100 bytes. It is limited because errors repeat the name of the method."""
_HEADER_FIELDS_MAX = 16
_LEVELS_MAX = 1024
"""msgpack's unpacker refuses deeper nesting."""
_NOT_CONTAINERS = bytes({*range(256)} - {*range(0x80, 0xA0), *range(0xDC, 0xE0)})
"""All bytes that cannot begin a list or a map."""
READ_BYTES = 8192
PART_BYTES = 256 * 1024
"""A longer body is written apart from its header, and a response in parts of this size."""
_REPARSED_BYTES_MAX = 4096
"""An unfinished message up to this size keeps no unpacker, and is parsed again when more bytes arrive."""
_UNPACKER_BYTES = 49 * 1024
"""The memory of an unpacker with its first buffer."""

EMPTY_BODY = b"\x80"
"""An empty struct. It is the body of a request without arguments, and of a response with an error."""

_SEQ = struct.Struct(">Q")


class TooLargeError(WireError):
    """The request of `method` is too large. The bytes after it in the stream are lost."""

    def __init__(self, method: str, seq: int, bytes_max: int) -> None:
        super().__init__(f"the request of {method} is larger than {bytes_max} bytes")
        self.method = method
        self.seq = seq


class RpcRequest(msgspec.Struct, frozen=True):
    """One call. `body` is one msgpack value."""

    method: str
    seq: int
    body: bytes


class RpcResponse(msgspec.Struct, frozen=True):
    """One response. If `error` is not empty, ignore its `body`."""

    method: str
    seq: int
    error: str
    body: bytes


def encode_request(method: str, seq: int, body: bytes) -> bytes:
    """Returns the bytes of a call."""
    return _request_prefix(method) + _SEQ.pack(seq) + body


def encode_response(method: str, seq: int, body: bytes, error: str = "") -> bytes:
    """Returns the bytes of a response."""
    if error:
        text = error.encode("utf-8", "replace")[:HEADER_TEXT_BYTES_MAX]
        return (
            b"\x83\xa5Error"
            + raw(text)
            + b"\xa3Seq\xcf"
            + _SEQ.pack(seq)
            + b"\xadServiceMethod"
            + raw(method.encode())
            + EMPTY_BODY
        )
    return b"".join((_RESPONSE_PREFIX, _SEQ.pack(seq), _response_suffix(method), body))


_RESPONSE_PREFIX = b"\x83\xa5Error\xa0\xa3Seq\xcf"


@lru_cache(maxsize=512)
def _request_prefix(method: str) -> bytes:
    return b"\x82\xadServiceMethod" + raw(method.encode()) + b"\xa3Seq\xcf"


@lru_cache(maxsize=512)
def _response_suffix(method: str) -> bytes:
    return b"\xadServiceMethod" + raw(method.encode())


class _Limits(NamedTuple):
    """The sizes of a message, of its header, and of its body by method."""

    bytes_max: int
    header_bytes_max: int
    bytes_max_of: SizeOf | None = None


class _ParsedHeader(msgspec.Struct, rename="pascal", forbid_unknown_fields=True, gc=False):
    service_method: str = ""
    seq: Annotated[int, msgspec.Meta(ge=0)] = 0
    error: str = ""


_PAIR = b"\x92"
"""The start of a list with two items. It turns a header and a body into one value."""
_SHORT_MESSAGE = msgspec.msgpack.Decoder(tuple[_ParsedHeader, msgspec.Raw])


class _Splitter:
    """Finds (header, body) pairs in a stream of msgpack values, and continues when more bytes arrive."""

    def __init__(self, limits: _Limits) -> None:
        self._bytes_max, self._header_bytes_max, self._bytes_max_of = limits
        self._unpacker: msgpack.Unpacker | None = None
        """Exists only while an unfinished message needs it, because a peer may open thousands of streams."""
        self._pending = bytearray()
        self._body = io.BytesIO()
        """The beginning of the body. Unlike a `bytearray`, it becomes `bytes` without a copy."""
        self._base = 0
        """How many bytes the unpacker has used before the first byte in `_pending`."""
        self._header: RpcHeader | None = None
        self._body_start = 0
        self._body_max = self._bytes_max

    def _new_unpacker(self) -> msgpack.Unpacker:
        return msgpack.Unpacker(
            # The initial size of its buffer. The default of 1 MB would soon be used by every stream.
            read_size=READ_BYTES,
            max_buffer_size=2 * self._bytes_max + 65536,
            max_str_len=HEADER_TEXT_BYTES_MAX,
            max_bin_len=0,
            max_array_len=0,
            max_map_len=_HEADER_FIELDS_MAX,
            max_ext_len=0,
            unicode_errors="replace",
        )

    @property
    def idle(self) -> bool:
        """True between two messages, where the stream may end."""
        return not self._pending and self._header is None

    @property
    def held_bytes(self) -> int:
        return (
            self._body.tell()
            + len(self._pending)
            + (0 if self._unpacker is None else _UNPACKER_BYTES)
        )

    def feed(self, data: bytes) -> None:
        if self._body.tell() + len(self._pending) + len(data) > self._bytes_max + 65536:
            raise WireError(f"RPC message is larger than {self._bytes_max} bytes")
        self._pending += data
        if self._unpacker is not None:
            self._unpacker.feed(data)

    def _drop_unpacker(self) -> None:
        """Call it only while `_pending` begins with a header."""
        self._unpacker = None
        self._base = 0

    def _check_header(self, end: int) -> None:
        if end - self._base > self._header_bytes_max:
            raise WireError(f"RPC header is larger than {self._header_bytes_max} bytes")

    def _take_body(self, header: RpcHeader, end: int) -> None:
        """Moves the body's bytes up to the position `end` from `_pending` to `_body`."""
        if self._bytes_max_of is not None and end - self._body_start > self._body_max:
            raise TooLargeError(_text(header, "ServiceMethod"), _seq(header), self._body_max)
        start = max(self._body_start - self._base, 0)
        stop = end - self._base
        self._body.write(memoryview(self._pending)[start:stop])
        del self._pending[:stop]
        self._base = end

    def next(self) -> tuple[RpcHeader, bytes] | None:
        """Returns the next pair; None if more bytes are needed."""
        if not self._pending:
            return None
        if (unpacker := self._unpacker) is None:
            unpacker = self._unpacker = self._new_unpacker()
            unpacker.feed(self._pending)
        is_short = self._header is None and len(self._pending) <= _REPARSED_BYTES_MAX
        try:
            if self._header is None:
                header = unpacker.unpack()
                if not isinstance(header, dict):
                    raise WireError("RPC header is not a map")
                self._header = header
                self._body_start = unpacker.tell()
                self._check_header(self._body_start)
                if self._bytes_max_of is not None:
                    self._body_max = self._bytes_max_of(_text(header, "ServiceMethod"))
            unpacker.skip()
        except msgpack.OutOfData:
            if self._header is None:
                self._check_header(self._base + len(self._pending))
            elif not is_short or len(self._pending) > self._body_max:
                self._take_body(self._header, self._base + len(self._pending))
                return None
            if is_short:
                self._header = None
                self._drop_unpacker()
            return None
        except (ValueError, TypeError, OverflowError) as error:
            # FormatError, StackError (more than 1,024 levels) and exceeded limits are ValueErrors.
            raise WireError(f"malformed RPC message: {error or type(error).__name__}") from error
        self._take_body(self._header, unpacker.tell())
        if len(self._pending) <= _REPARSED_BYTES_MAX:
            self._drop_unpacker()
        pair = self._header, self._body.getvalue()
        self._header = None
        self._body = io.BytesIO()
        return pair


class MessageDecoder[T]:
    """Decodes the messages in a stream. After a `WireError`, do not use it again.

    `request_decoder` and `response_decoder` create it.
    """

    def __init__(self, build: Callable[[_ParsedHeader, bytes], T], limits: _Limits) -> None:
        self._build = build
        self._limits = limits
        self._splitter = _Splitter(limits)
        self._short: T | None = None
        """A message that arrived alone and in one chunk. It precedes everything in the splitter."""
        self.idle = True
        """True between two messages, when no bytes are kept."""

    @property
    def held_bytes(self) -> int:
        """The received bytes that `next` has not parsed yet, and the fixed memory for parsing them."""
        return 0 if self.idle else self._splitter.held_bytes

    def feed(self, data: bytes) -> None:
        """Adds received bytes."""
        if not data:
            return
        was_idle, self.idle = self.idle, False
        if not (was_idle and len(data) <= READ_BYTES and self._take_short(data)):
            self._splitter.feed(data)

    def _take_short(self, data: bytes) -> bool:
        """Keeps the message for `next` and returns True if `data` is exactly one, as most reads are."""
        if len(data) > _LEVELS_MAX and len(data.translate(None, _NOT_CONTAINERS)) > _LEVELS_MAX:
            return False  # it may be too deep, and msgspec's own limit depends on Python's version
        try:
            header, body = _SHORT_MESSAGE.decode(_PAIR + data)
        except msgspec.MsgspecError, RecursionError:
            return False
        bytes_max, header_bytes_max, bytes_max_of = self._limits
        if bytes_max_of is not None:
            bytes_max = bytes_max_of(header.service_method)
        if len(body) > bytes_max or len(data) - len(body) > header_bytes_max:
            return False
        self._short = self._build(header, data[-len(body) :])
        return True

    def next(self) -> T | None:
        """Returns the next message; None if more bytes are needed."""
        if self.idle:
            return None
        message, self._short = self._short, None
        if message is None and (pair := self._splitter.next()) is not None:
            fields, body = pair
            header = _ParsedHeader(
                _text(fields, "ServiceMethod"), _seq(fields), _text(fields, "Error")
            )
            message = self._build(header, body)
        self.idle = self._splitter.idle
        return message


def request_decoder(
    bytes_max: int = MESSAGE_BYTES_MAX,
    bytes_max_of: SizeOf | None = None,
) -> MessageDecoder[RpcRequest]:
    """Returns the decoder for the server's side.

    `bytes_max_of` limits the body depending on its method.
    """
    return MessageDecoder(_request, _Limits(bytes_max, REQUEST_HEADER_BYTES_MAX, bytes_max_of))


def response_decoder(bytes_max: int = MESSAGE_BYTES_MAX) -> MessageDecoder[RpcResponse]:
    """Returns the decoder for the client's side."""
    return MessageDecoder(_response, _Limits(bytes_max, 2 * HEADER_TEXT_BYTES_MAX))


def _request(header: _ParsedHeader, body: bytes) -> RpcRequest:
    return RpcRequest(header.service_method, header.seq, body)


def _response(header: _ParsedHeader, body: bytes) -> RpcResponse:
    return RpcResponse(header.service_method, header.seq, header.error, body)


def _text(header: RpcHeader, key: str) -> str:
    value = header.get(key, "")
    if not isinstance(value, str):
        raise WireError(f"RPC header: {key} is not a string")
    return value


def _seq(header: RpcHeader) -> int:
    value = header.get("Seq", 0)
    if not isinstance(value, int) or not 0 <= value < 1 << 64:
        raise WireError("RPC header: Seq is not an unsigned integer")
    return value
