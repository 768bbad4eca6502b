"""The sending side of an HTTP/1.1 connection. It sends responses as fast as the client receives them.

A small response is written in one call. A large one is passed to the transport in chunks, whenever it has
capacity. A body that many clients wait for is therefore in memory only once. TLS encrypts everything it gets
in one step, and with small chunks never blocks the event loop for long.
"""

import asyncio
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING

from proconsul.net.http.message import STATUS_LINES, Request, Response

if TYPE_CHECKING:
    from proconsul.net.http.server import HttpServer

CHUNK_BYTES = 64 * 1024
ITERATION_BYTES = 512 * 1024
"""How much is written to one connection in one loop iteration."""
BUFFERED_BYTES_MAX = 16 * 1024
"""How much the transport may buffer before the next chunk has to wait."""


class Outgoing:
    """Sends responses to one client."""

    __slots__ = ("_chunks_per_write", "_drained", "_server", "_unsent", "busy", "transport")

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self.transport: asyncio.Transport | None = None
        """None before and after the connection."""
        self._unsent: Iterator[bytes | memoryview] | None = None
        """The rest of a large response."""
        self._drained: asyncio.Event | None = None
        """Set once the transport has capacity again; None while it has capacity."""
        self._chunks_per_write = 1
        self.busy = False
        """True while the client still has to receive a response."""

    @property
    def unfinished(self) -> bool:
        """True if `send_more` has something to send."""
        return self._unsent is not None

    def opened(self, transport: asyncio.Transport) -> None:
        """Reports that the connection is open."""
        transport.set_write_buffer_limits(BUFFERED_BYTES_MAX)
        self.transport = transport
        if transport.get_extra_info("sslcontext") is None:
            # uvloop passes them to the kernel in one call, and copies nothing that remains.
            self._chunks_per_write = ITERATION_BYTES // CHUNK_BYTES

    def lost(self) -> None:
        """Reports that the connection is closed. Nothing more is written, and waiting tasks continue."""
        self.transport = self._unsent = None
        self.resume()

    def pause(self) -> None:
        """Reports that the transport is full."""
        self._drained = asyncio.Event()
        self.busy = True

    def resume(self) -> None:
        """Reports that the transport has capacity again."""
        if self._drained is not None:
            self._drained.set()
            self._drained = None
        self.busy = self._unsent is not None

    def write(self, data: bytes | memoryview) -> None:
        """Passes `data` to the transport."""
        if self.transport is not None:
            self.transport.write(data)

    def send(self, response: Response, *, silent: bool, close: bool) -> None:
        """Writes the response, or leaves a large one to `send_more`. `silent` omits the body."""
        body = response.body
        chunks = response.chunks
        size = sum(map(len, chunks)) if chunks else len(body)
        large = size > CHUNK_BYTES
        if chunks and not large:
            body = b"".join(chunks)
        head = _head_of(response, self._server.date(), size, close=close)
        if silent:
            self.write(head)
        elif large:
            self._unsent = chain((head,), _cut(chunks or (body,)))
            self.busy = True
        else:
            self.write(head + body)

    def send_more(self) -> bool:
        """Writes as much of a large response as the client accepts and one loop iteration allows.

        Returns False if it must be called again in the next loop iteration, although the transport has
        capacity.
        """
        written = 0
        while self._unsent is not None and self._drained is None and self.transport is not None:
            if not (chunks := list(islice(self._unsent, self._chunks_per_write))):
                self._unsent = None
                self.busy = False
                break
            self.transport.writelines(chunks)
            written += sum(map(len, chunks))
            if written >= ITERATION_BYTES:
                return False
        return True

    async def send_stream(self, response: Response, request: Request) -> None:
        """Writes a body of unknown length. For an HTTP/1.0 client, the end of the connection ends it."""
        assert response.stream is not None
        old = not request.keep_alive
        framing = b"Connection: close\r\n" if old else b"Transfer-Encoding: chunked\r\n"
        self.write(
            b"%b%bDate: %b\r\n%b\r\n"
            % (STATUS_LINES[response.status], response.head, self._server.date(), framing)
        )
        try:
            async for chunk in response.stream:
                if chunk and request.method != "HEAD":
                    self.write(chunk if old else b"%x\r\n%b\r\n" % (len(chunk), chunk))
                if self._drained is not None:
                    await self._drained.wait()
        finally:
            if (close := getattr(response.stream, "aclose", None)) is not None:
                await close()
        if not old and request.method != "HEAD":
            self.write(b"0\r\n\r\n")


def _head_of(response: Response, date: bytes, size: int, *, close: bool) -> bytes:
    """Returns everything that precedes a body of `size` bytes."""
    return b"%b%bDate: %b\r\n%bContent-Length: %d\r\n\r\n" % (
        STATUS_LINES[response.status],
        response.head,
        date,
        b"Connection: close\r\n" if close else b"",
        size,
    )


def _cut(chunks: tuple[bytes, ...]) -> Iterable[bytes | memoryview]:
    if max(map(len, chunks)) <= CHUNK_BYTES:
        return chunks
    return (
        memoryview(chunk)[at : at + CHUNK_BYTES]
        for chunk in chunks
        for at in range(0, len(chunk), CHUNK_BYTES)
    )
