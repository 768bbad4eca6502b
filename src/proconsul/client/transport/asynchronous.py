"""Sends requests with httpcore on asyncio's streams. A cancelled request closes its connection."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from typing import Any, override

import httpcore

from proconsul.client.call import ApiResponse
from proconsul.client.transport.messages import PreparedCall, tls_context
from proconsul.client.transport.pool import KeepAlivePool
from proconsul.runtime import portable
from proconsul.util.address import host_port

_BROKEN = (OSError, EOFError, asyncio.LimitOverrunError, httpcore.ProtocolError)


class _Connection(httpcore.AsyncNetworkStream):
    _reader: asyncio.StreamReader
    _http: httpcore.AsyncHTTP11Connection

    def __init__(self) -> None:
        self._writer: asyncio.StreamWriter | None = None
        self._loop = asyncio.get_running_loop()
        self._process = os.getpid()

    async def open(self, request: PreparedCall) -> None:
        settings = request.settings
        peer = request.proxy or request.url
        request.check_listener()
        context = None
        if settings.uses_tls:
            context = await asyncio.to_thread(tls_context, settings)
        async with asyncio.timeout(request.timeout_s):
            if settings.scheme == "unix":
                path = portable.shorten_socket_path(settings.address)
                self._reader, self._writer = await asyncio.open_unix_connection(path)
            else:
                self._reader, self._writer = await asyncio.open_connection(peer.host, peer.port)
            request.check_listener(self._writer.get_extra_info("socket"))
            if request.tunnel_headers is not None:
                target = host_port((request.url.host, request.url.port))
                await self._open_tunnel(target, request.tunnel_headers)
            if context is not None:
                await self._writer.start_tls(context, server_hostname=request.server_name)
        self._http = httpcore.AsyncHTTP11Connection(httpcore.URL(scheme="http").origin, self)

    async def _open_tunnel(self, target: str, headers: dict[str, str]) -> None:
        fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        await self.write(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{fields}\r\n".encode())
        head = await self._reader.readuntil(b"\r\n\r\n")
        status = head.splitlines()[0].partition(b" ")[2].decode(errors="replace")
        if not status.startswith("200"):
            raise OSError(f"Tunnel connection failed: {status}")
        # Bytes that are left in the buffer would later pass for the agent's response.
        if self._reader._buffer:  # type: ignore[attr-defined]  # noqa: SLF001 - it has no accessor
            raise OSError("the proxy sent data before the TLS handshake")

    async def send(self, request: PreparedCall) -> httpcore.Response:
        """Sends the request, and reads the head of the response."""
        headers = request.headers.items()
        outgoing = httpcore.Request(
            request.call.method,
            httpcore.URL(scheme="http", target=request.target),
            headers=[(name, value.encode("latin-1")) for name, value in headers],
            content=_chunks(request),
            extensions={"timeout": {"read": request.read_timeout_s, "write": request.timeout_s}},
        )
        return await self._http.handle_async_request(outgoing)

    @override
    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        async with asyncio.timeout(timeout):
            return await self._reader.read(max_bytes)

    @override
    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        # An agent may refuse a body before it is complete. The next read reports the reason.
        if buffer and self._writer and not self._writer.is_closing():
            with suppress(ConnectionError):
                async with asyncio.timeout(timeout):
                    self._writer.write(buffer)
                    await self._writer.drain()

    @override
    async def aclose(self) -> None:
        self.close()

    def fileno(self) -> int:
        writer = self._writer
        if writer is None or writer.is_closing() or self._loop is not asyncio.get_running_loop():
            return -1
        connected = writer.get_extra_info("socket")
        return int(connected.fileno()) if connected else -1

    def close(self) -> None:
        if self._process != os.getpid():
            return  # A fork shares the loop's epoll set, from which this would remove the socket.
        writer, self._writer = self._writer, None
        if writer and not writer.is_closing() and not self._loop.is_closed():
            writer.transport.abort()

    interrupt = close


async def _chunks(request: PreparedCall) -> AsyncIterator[bytes]:  # noqa: ASYNC124 - for httpcore
    for chunk in request.chunks():
        yield chunk


class AsyncTransport:
    """The connections of an `AsyncClient`."""

    def __init__(self) -> None:
        self.pool: KeepAlivePool[_Connection] = KeepAlivePool()

    async def exchange(self, request: PreparedCall) -> AsyncGenerator[Any]:
        """Yields an `ApiResponse` without a body, and then the chunks of the body. Raises `ApiError`."""
        idle = self.pool.take()
        connection = idle or _Connection()
        is_reusable = False
        try:
            incoming = await self._send(connection, request, is_open=idle is not None)
            fields = incoming.headers
            headers = {name.decode().lower(): value.decode("latin-1") for name, value in fields}
            response = ApiResponse(request.call, incoming.status, headers)
            if response.status == 200:
                yield response
                async for chunk in incoming.aiter_stream():
                    yield chunk
            else:
                response.body = await incoming.aread()
                request.check_status(response)
                yield response
                yield response.body
            await incoming.aclose()
            is_reusable = request.settings.keep_alive
        except _BROKEN as error:
            self.pool.check_open()
            raise request.failure(error) from None
        finally:
            self.pool.finish(connection, is_reusable=is_reusable)

    async def _send(
        self, connection: _Connection, request: PreparedCall, *, is_open: bool
    ) -> httpcore.Response:
        if is_open:
            self.pool.begin(connection)
            try:
                return await connection.send(request)
            except ConnectionError, httpcore.RemoteProtocolError:
                if not request.is_repeatable:
                    raise
            connection.close()
            self.pool.check_open()
        await connection.open(request)
        self.pool.begin(connection)
        return await connection.send(request)
