"""The sending side of an HTTP/1.1 connection. It sends answers as fast as the client receives them.

A small answer is written at once. A large one is passed to the transport in portions, whenever it has room. A
body that many clients wait for is therefore in memory only once. TLS encrypts everything it gets in one step,
and with small portions never blocks the event loop for long.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING

from proconsul.net.http.message import STATUS_LINES, Request, Response

if TYPE_CHECKING:
    from proconsul.net.http.server import HttpServer

PORTION_BYTES = 64 * 1024
TURN_BYTES = 512 * 1024
"""How much is written to one connection in one turn of the event loop."""
BUFFERED_BYTES_MAX = 16 * 1024
"""How much the transport may buffer before the next portion has to wait."""


class Outgoing:
    """Sends answers to one client."""

    __slots__ = ("_drained", "_portions_at_once", "_server", "_unsent", "busy", "transport")

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self.transport: asyncio.Transport | None = None
        """None before and after the connection."""
        self._unsent: Iterator[bytes | memoryview] | None = None
        """The rest of a large answer."""
        self._drained: asyncio.Event | None = None
        """Set once the transport has room again; None while it has room."""
        self._portions_at_once = 1
        self.busy = False
        """True while the client still has to receive an answer."""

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
            self._portions_at_once = TURN_BYTES // PORTION_BYTES

    def lost(self) -> None:
        """Reports that the connection is closed. Nothing more is written, and waiting tasks continue."""
        self.transport = self._unsent = None
        self.resume()

    def pause(self) -> None:
        """Reports that the transport is full."""
        self._drained = asyncio.Event()
        self.busy = True

    def resume(self) -> None:
        """Reports that the transport has room again."""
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
        body, portions = response.body, response.portions
        size = sum(map(len, portions)) if portions else len(body)
        large = size > PORTION_BYTES
        if portions and not large:
            body = b"".join(portions)
        head = head_of(response, self._server.date(), size, close=close)
        if silent:
            self.write(head)
        elif large:
            self._unsent = chain((head,), _cut(portions or (body,)))
            self.busy = True
        else:
            self.write(head + body)

    def send_more(self) -> bool:
        """Writes as much of a large answer as the client accepts and one turn of the loop allows.

        Returns False if it must be called again in the next turn, although the transport has room.
        """
        written = 0
        while self._unsent is not None and self._drained is None and self.transport is not None:
            if not (portions := list(islice(self._unsent, self._portions_at_once))):
                self._unsent = None
                self.busy = False
                break
            self.transport.writelines(portions)
            written += sum(map(len, portions))
            if written >= TURN_BYTES:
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
        if not old:
            self.write(b"0\r\n\r\n")


def head_of(response: Response, date: bytes, size: int, *, close: bool) -> bytes:
    """Returns everything that precedes a body of `size` bytes."""
    return b"%b%bDate: %b\r\n%bContent-Length: %d\r\n\r\n" % (
        STATUS_LINES[response.status],
        response.head,
        date,
        b"Connection: close\r\n" if close else b"",
        size,
    )


def _cut(portions: tuple[bytes, ...]) -> Iterable[bytes | memoryview]:
    if max(map(len, portions)) <= PORTION_BYTES:
        return portions
    return (
        memoryview(portion)[at : at + PORTION_BYTES]
        for portion in portions
        for at in range(0, len(portion), PORTION_BYTES)
    )
