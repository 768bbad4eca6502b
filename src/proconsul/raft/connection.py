"""One connection of Raft's transport: a stream with msgpack values and raw bytes.

Most reads contain exactly one short AppendEntries, or one response to it. That is decoded in one call and
handled synchronously, without waking the task that reads all other messages. Idle servers exchange the same
bytes again and again, so a message that equals the last one is not even decoded.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial

from proconsul.net.stream import (
    EndOfStream,
    Holder,
    PushStream,
    StreamError,
    hold_unfinished,
)
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scheduler import checkpoint
from proconsul.util.errors import RemoteError, WireError
from proconsul.wire.msgpack import as_text, unpack_small
from proconsul.wire.msgpack_stream import StreamDecoder
from proconsul.wire.raft import (
    ENTRIES_MAX,
    ENTRY_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    AppendEntriesResponse,
    RaftRequest,
    RaftResponse,
    RpcType,
    decode_append_response,
    decode_lineage,
    decode_request,
    decode_responder_id,
    decode_response,
    encode_response,
    short_bytes,
)

PENDING_RESPONSES_MAX = 128
"""How many requests of one connection may wait for their responses."""
_ITEMS_MAX = 32
"""The limit for all maps and lists except the entries. Messages have about ten fields."""
_READ_BYTES = 256 * 1024
_STRING_BYTES_MAX = ENTRY_BYTES_MAX + _READ_BYTES
"""The size of the unpacker's buffer. It must hold one read and the data of one entry."""
_CHEAP_BYTES_MAX = 256
"""The first request in a read of up to this size, such as a heartbeat, bypasses the scheduler."""

# The size and the number of entries up to which a message is decoded in one call.
_SHORT_BYTES_MAX = 64 * 1024
_SHORT_ITEMS_MAX = 64

# The first byte of an AppendEntries, and of a response that is not an error.
_APPEND = bytes((RpcType.APPEND_ENTRIES,))
_NO_ERROR = b"\xa0"

_CLOSED = "raft connection closed by peer"
_REPEATED_BYTES_MAX = 512
"""Messages up to this size, such as heartbeats, are cached in case they are repeated."""


class RaftConnection:
    """A stream and its decoder, which keeps bytes that belong to the next message."""

    def __init__(
        self,
        stream: PushStream,
        inbound: ByteBudget[Holder] | None = None,
        check_responder: Callable[[bytes], None] = lambda _: None,
    ) -> None:
        """`inbound` is None for connections that this server has opened.

        `check_responder` gets the server's ID from each response, and may raise `WrongServerError`.
        """
        self.stream = stream
        self._inbound = inbound
        self._check_responder = check_responder
        self._decoder = StreamDecoder(MESSAGE_BYTES_MAX, _ITEMS_MAX, _STRING_BYTES_MAX, ENTRIES_MAX)
        self.lineage = b""
        """The lineage that the latest request has named."""
        self._last_request: tuple[bytes, RaftRequest] | None = None
        self._last_response: tuple[bytes, bytes, AppendEntriesResponse] | None = None
        """The encoded response, the ID of its sender, and the decoded response."""

    async def _read(self) -> bytes:
        data = await self.stream.read(_READ_BYTES)
        if not data:
            raise EndOfStream(_CLOSED)
        return data

    async def request(
        self, timeout_s: float, try_handle: Callable[[RaftRequest], bool] = lambda _: False
    ) -> RaftRequest | None:
        """Returns the next request; None if the peer has closed.

        Short AppendEntries are offered to `try_handle` as they arrive, and are skipped if it returns True.
        Raises `WireError`, and TimeoutError if a request is not complete `timeout_s` after its first byte.
        """
        decoder = self._decoder
        data = b""
        if not decoder.buffered:
            offer = partial(self._offer_request, try_handle)
            if not (data := await self.stream.read_unhandled(offer, _READ_BYTES)):
                return None
        if self._inbound is not None and not 0 < len(data) <= _CHEAP_BYTES_MAX:
            await checkpoint()
        if data:
            decoder.feed(data)
        (kind,) = decoder.next_raw(1)
        found, value = decoder.next_map(b"Entries")
        if not found:
            async with asyncio.timeout(timeout_s):
                value = await self._rest(partial(decoder.next_map, b"Entries"))
        request = decode_request(kind, value)
        self.lineage = decode_lineage(value)
        return request

    def _offer_request(self, try_handle: Callable[[RaftRequest], bool], data: bytes) -> bool:
        if self._last_request is not None and self._last_request[0] == data:
            return try_handle(self._last_request[1])
        if (fields := _single_value(data, _APPEND)) is None:
            return False
        request = decode_request(RpcType.APPEND_ENTRIES, fields)
        self.lineage = decode_lineage(fields)
        if len(data) <= _REPEATED_BYTES_MAX:
            self._last_request = data, request
        return try_handle(request)

    async def value(self) -> object:
        """Returns the next msgpack value."""
        found, value = self._decoder.next()
        return value if found else await self._rest(self._decoder.next)

    async def _rest(self, decode: Callable[[], tuple[bool, object]]) -> object:
        found = False
        value = None
        try:
            while not found:
                self._hold(self._decoder.held)
                data = await self._read()
                if self._inbound is not None:
                    await checkpoint()
                self._decoder.feed(data)
                found, value = decode()
        finally:
            self._hold(0)
        return value

    def _hold(self, size: int) -> None:
        if self._inbound is not None:
            hold_unfinished(self._inbound, self.stream, size)

    async def raw(self, size: int, timeout_s: float) -> AsyncIterator[bytes]:
        """Yields exactly `size` raw bytes in chunks, each of which may take `timeout_s`.

        After a longer silence the connection is closed, because later messages could not be found in the
        stream.
        """
        while size:
            if not (data := self._decoder.next_raw(size)):
                try:
                    async with asyncio.timeout(timeout_s):
                        data = await self.stream.read(min(size, _READ_BYTES))
                except TimeoutError:
                    self.stream.abort()
                    raise StreamError(f"no more of the snapshot came for {timeout_s:g} s") from None
                if not data:
                    raise EndOfStream("snapshot ended early")
            size -= len(data)
            yield data

    async def read_response(self, request: RaftRequest) -> RaftResponse | None:
        """Returns the response to `request`. Raises `RemoteError` for an error, and `WrongServerError`."""
        error = as_text(short_bytes(await self.value()))
        fields = await self.value()
        self._check_responder(decode_responder_id(fields))
        response = decode_response(request, fields)
        if error:
            raise RemoteError(error)
        return response

    async def wait_for_response(self, on_response: Callable[[AppendEntriesResponse], None]) -> None:
        """Returns once a response has begun that must be read with `read_response`.

        All requests must be AppendEntries. Responses that arrive alone are passed to `on_response` in the
        meantime. Raises `StreamError`, `WireError` and `WrongServerError`.
        """
        if not self._decoder.buffered:
            offer = partial(self._offer_response, on_response)
            if not (data := await self.stream.read_unhandled(offer, _READ_BYTES)):
                raise EndOfStream(_CLOSED)
            self._decoder.feed(data)

    def _offer_response(
        self, on_response: Callable[[AppendEntriesResponse], None], data: bytes
    ) -> bool:
        if self._last_response is None or self._last_response[0] != data:
            if (fields := _single_value(data, _NO_ERROR)) is None:
                return False
            self._last_response = data, decode_responder_id(fields), decode_append_response(fields)
        _, responder_id, response = self._last_response
        self._check_responder(responder_id)
        on_response(response)
        return True


def _single_value(data: bytes, first_byte: bytes) -> object:
    """Returns the value after `first_byte`; None unless `data` is short and ends exactly with that value."""
    if len(data) > _SHORT_BYTES_MAX or not data.startswith(first_byte):
        return None
    try:
        return unpack_small(data[1:], _SHORT_ITEMS_MAX)
    except WireError:
        return None


class ResponseWriter:
    """Writes the responses of one connection in the order of its requests, each as soon as it is ready."""

    def __init__(self, stream: PushStream, server_id: bytes) -> None:
        self._stream = stream
        self._server_id = server_id
        self._waiting: deque[asyncio.Future[tuple[RaftResponse | None, str]]] = deque()
        self._is_broken = False

    @property
    def is_full(self) -> bool:
        """True while further requests must wait, because too many responses are unsent."""
        return len(self._waiting) >= PENDING_RESPONSES_MAX or self._stream.write_paused

    def add(self, response: asyncio.Future[tuple[RaftResponse | None, str]]) -> None:
        """Takes a future with (response, error message). Raises `StreamError`."""
        if self._is_broken:
            raise StreamError("cannot write a response, because the Raft connection is closed")
        self._waiting.append(response)
        if response.done():
            self._write_ready()
        else:
            response.add_done_callback(self._write_ready)

    async def wait_for_capacity(self) -> None:
        """Returns when the next request may be handled. Raises `StreamError`."""
        while len(self._waiting) >= PENDING_RESPONSES_MAX:
            await asyncio.wait([self._waiting[0]])
        if self._stream.write_paused:
            await self._stream.drain()

    def _write_ready(self, _done: object = None) -> None:
        waiting = self._waiting
        while waiting and waiting[0].done():
            response, error = waiting.popleft().result()
            try:
                self._stream.write_nowait(encode_response(response, error, self._server_id))
            except StreamError:
                self._is_broken = True
                self._stream.abort()
