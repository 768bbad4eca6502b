"""Accepts HTTPS connections, and presents each to the HTTP server as a transport of asyncio.

It does not use the event loop's own TLS, which decrypts everything that a socket has before any other work
runs. One client could block the loop for seconds with tiny records, or with many handshakes. `TlsStream` gets
its bytes one record at a time (`net.backlog`).
"""

import asyncio
import logging
import ssl
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, cast

from proconsul.net.stream import StreamError
from proconsul.net.tcp import TcpStream
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import TlsStream, server_handshake

log = logging.getLogger("proconsul.http")

ALPN = ("h2", "http/1.1")
"""The protocols that a listener's TLS context should offer."""
LINGER_S = 1.0
"""How long a client may take to close its side. Closing earlier could destroy an unread response."""


class TlsListener:
    """Listens on one address."""

    def __init__(
        self,
        context: Callable[[], ssl.SSLContext],
        serve: Callable[[], asyncio.Protocol],
        serve_http2: Callable[[TlsStream], Awaitable[None]],
        *,
        handshake_timeout_s: float,
        pending_max: Callable[[], int],
    ) -> None:
        """`context` is called for every handshake, so that it may change.

        `pending_max` returns how many unfinished handshakes one client may have; 0 or less means no limit.
        """
        self._context = context
        self._serve = serve
        self._serve_http2 = serve_http2
        self._timeout_s = handshake_timeout_s
        self._pending_max = pending_max
        self._pending = Counter[str]()
        """The number of connections whose handshake has not ended, by client."""
        # The HTTP server limits connections itself, and answers with 429 or 503.
        self.server = TcpServer(self._handle, name="https", max_connections=sys.maxsize)

    async def _handle(self, tcp: TcpStream) -> None:
        if (tls := await self._handshake(tcp)) is None:
            return
        if tls.peer.alpn == "h2":
            await self._serve_http2(tls)
        else:
            await _Transport(tcp.transport, tls, self._serve()).run()

    async def _handshake(self, tcp: TcpStream) -> TlsStream | None:
        client = tcp.peer.address[0]
        if 0 < self._pending_max() <= self._pending[client]:
            return None
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        self._pending[client] += 1
        try:
            async with asyncio.timeout_at(deadline):
                first = await tcp.peek()
            if first is not None and bytes([first]).isupper():
                # This is a method, since TLS begins with 0x16.
                await _refuse_plain_http(tcp)
                return None
            return await server_handshake(tcp, self._context(), deadline=deadline)
        except (StreamError, TimeoutError) as error:
            log.debug("TLS handshake failed: from=%s error=%s", client, error)
            return None
        finally:
            self._pending[client] -= 1
            if not self._pending[client]:
                del self._pending[client]


async def _refuse_plain_http(tcp: TcpStream) -> None:
    """Answers as Go's server does. It then reads on, because unread bytes would reset the connection."""
    async with asyncio.timeout(LINGER_S):
        await tcp.write(
            b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
        )
        await tcp.write_eof()
        while await tcp.read():
            pass


class _Transport:
    """The methods of `asyncio.Transport` that the HTTP server uses. It is also the stream's `Receiver`."""

    def __init__(
        self, plain: asyncio.Transport, tls: TlsStream, protocol: asyncio.Protocol
    ) -> None:
        self._plain = plain
        self._tls = tls
        self._protocol = protocol
        self._changed = asyncio.Event()
        self._is_closing = self._is_lost = self._is_write_paused = self._has_eof = False

    async def run(self) -> None:
        """Serves the connection until it is lost."""
        self._protocol.connection_made(cast("asyncio.Transport", self))
        try:
            self._tls.attach(self)
            while not self._is_closing:
                await self._change()
                while self._is_write_paused and not self._is_closing:
                    await self._tls.drain()
                    self._is_write_paused = False
                    self._protocol.resume_writing()
            await self._linger()
        finally:
            self._is_closing = True
            self._protocol.connection_lost(None)

    async def _change(self) -> None:
        await self._changed.wait()
        self._changed.clear()

    async def _linger(self) -> None:
        """Sends the rest without a time limit, because the HTTP server aborts slow connections."""
        if self._is_lost:
            return
        self._tls.close_write()
        self._tls.resume_reading()
        with suppress(TimeoutError):
            async with asyncio.timeout(LINGER_S):
                while not self._has_eof and not self._is_lost:
                    await self._change()
        self._plain.close()
        while not self._is_lost:
            await self._change()

    # -- Receiver

    def data_received(self, data: bytes) -> None:
        if not self._is_closing:
            self._protocol.data_received(data)

    def eof_received(self) -> None:
        """Ends the connection, because clients cancel their requests in this way."""
        self._has_eof = True
        self.close()

    def connection_lost(self, _error: StreamError) -> None:
        self._is_lost = True
        self.close()

    # -- asyncio.Transport

    def get_extra_info(self, name: str) -> Any:
        return self._tls.context if name == "sslcontext" else self._plain.get_extra_info(name)

    def set_write_buffer_limits(self, high: int) -> None:
        if not self._plain.is_closing():
            self._plain.set_write_buffer_limits(high)

    def write(self, data: bytes) -> None:
        with suppress(StreamError):  # `connection_lost` reports this
            self._tls.write_nowait(data)
        if self._tls.write_paused and not self._is_write_paused:
            self._is_write_paused = True
            self._protocol.pause_writing()
            self._changed.set()

    def writelines(self, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            self.write(chunk)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._tls.close_write()

    def pause_reading(self) -> None:
        self._tls.pause_reading()

    def resume_reading(self) -> None:
        self._tls.resume_reading()

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._is_closing = True
        self._changed.set()

    def abort(self) -> None:
        self._is_closing = True
        self._tls.abort()
