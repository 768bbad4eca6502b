"""One connection of Raft's transport: a stream with msgpack values and raw bytes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from proconsul.drivers.stream import EndOfStream, PushStream, StreamError
from proconsul.drivers.unfinished import Unfinished
from proconsul.util.errors import RemoteError
from proconsul.wire.msgpack import as_text
from proconsul.wire.msgpack_stream import StreamDecoder
from proconsul.wire.raft import (
    ENTRIES_MAX,
    ENTRY_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    Request,
    Response,
    decode_response,
)

_ITEMS_MAX = 32
"""The limit for all maps and lists except the entries. Messages have about ten fields."""


class Connection:
    """A stream and its decoder, which keeps bytes that belong to the next message."""

    def __init__(self, stream: PushStream, unfinished: Unfinished | None = None) -> None:
        """`unfinished` counts the bytes of values that arrive in several pieces."""
        self.stream, self._unfinished = stream, unfinished
        self._decoder = StreamDecoder(
            MESSAGE_BYTES_MAX, _ITEMS_MAX, ENTRY_BYTES_MAX, (b"Entries", ENTRIES_MAX)
        )

    async def _fill(self) -> None:
        data = await self.stream.read(256 * 1024)
        if not data:
            raise EndOfStream("raft connection closed by peer")
        self._decoder.feed(data)

    async def request(self, timeout_s: float) -> object:
        """Returns the body of a request. Raises TimeoutError if it is not complete after `timeout_s`."""
        found, value = self._decoder.next_map()
        if found:
            return value
        async with asyncio.timeout(timeout_s):
            return await self._rest(self._decoder.next_map)

    async def value(self) -> object:
        """Returns the next msgpack value."""
        found, value = self._decoder.next()
        return value if found else await self._rest(self._decoder.next)

    async def _rest(self, decode: Callable[[], tuple[bool, object]]) -> object:
        found, value = False, None
        try:
            while not found:
                self._hold(self._decoder.held)
                await self._fill()
                found, value = decode()
        finally:
            self._hold(0)
        return value

    def _hold(self, size: int) -> None:
        if self._unfinished is not None:
            self._unfinished.hold(self.stream, size)

    async def type_byte(self) -> int | None:
        """Returns the byte before a request; None if the peer has closed."""
        while (data := self._decoder.next_raw(1)) is None:
            try:
                await self._fill()
            except EndOfStream:
                return None
        return data[0]

    async def raw(self, size: int, timeout_s: float) -> AsyncIterator[bytes]:
        """Yields exactly `size` raw bytes in pieces, each of which may take `timeout_s`.

        After a longer silence the connection is closed, because later messages could not be found in the
        stream.
        """
        while size:
            piece = min(size, self._decoder.buffered)
            if piece:
                data = self._decoder.next_raw(piece) or b""
            else:
                try:
                    async with asyncio.timeout(timeout_s):
                        data = await self.stream.read(min(size, 256 * 1024))
                except TimeoutError:
                    self.stream.abort()
                    raise StreamError(f"no more of the snapshot came for {timeout_s:g} s") from None
                if not data:
                    raise EndOfStream("snapshot ended early")
            size -= len(data)
            yield data

    async def answer(self, request: Request) -> Response | None:
        """Returns the answer to `request`. Raises `RemoteError` if it is an error."""
        error = as_text(await self.value())
        response = decode_response(request, await self.value())
        if error:
            raise RemoteError(error)
        return response
