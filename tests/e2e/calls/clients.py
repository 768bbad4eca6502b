"""Clients for one port of a caller's proxy. They follow `Connection: close` and GOAWAY, and never retry.

All methods raise one of `wire.BROKEN` if the call fails.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, closing
from typing import Any

from proconsul.dev import netns
from tests.e2e.calls import wire

type Exchange = Callable[[bytes], Awaitable[bytes]]
"""Sends a message on a long-lived connection, and returns the response."""
type Spawn = Callable[[Coroutine[Any, Any, None]], object]
HOST = "calls.example"
URL_PREFIX = "/calls.Ledger/"
_UPGRADE = {
    "host": HOST,
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": 13,
    "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
}


class Client:
    def __init__(self, namespace: str, port: int, spawn: Spawn) -> None:
        self._namespace = namespace
        self._port = port
        self._spawn = spawn
        self._writers: list[asyncio.StreamWriter] = []
        self._kept_alive: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._http2: wire.Http2 | None = None

    def close(self) -> None:
        for writer in self._writers:
            writer.close()

    async def new_tcp(self, _kind: str, request: bytes) -> bytes:
        async with self.tcp() as exchange:
            return await exchange(request)

    async def http1(self, kind: str, request: bytes) -> bytes:
        self._kept_alive = [
            (reader, writer)
            for reader, writer in self._kept_alive
            if not (reader.at_eof() or writer.is_closing())
        ]
        reader, writer = self._kept_alive.pop() if self._kept_alive else await self._connect()
        sent = {"host": HOST, "content-length": len(request)}
        writer.write(wire.head(f"POST {URL_PREFIX}{kind} HTTP/1.1", sent) + request)
        status, headers = await wire.read_head(reader)
        body = await reader.readexactly(int(headers.get("content-length", 0)))
        if headers.get("connection") == "close":
            writer.close()
        else:
            self._kept_alive.append((reader, writer))
        _expect(status, "500" if kind == "failing" else "200", body)
        return body

    async def http2(self, kind: str, request: bytes) -> bytes:
        connection, stream = await self._open_stream(kind, "text/plain")
        connection.send_data(stream, request, end=True)
        body = await stream.body.read()
        _expect(stream.headers[":status"], "500" if kind == "failing" else "200", body)
        return body

    async def grpc(self, kind: str, request: bytes) -> bytes:
        connection, stream = await self._open_stream(kind, "application/grpc")
        connection.send_data(stream, wire.GRPC_PREFIX + request, end=True)
        body = (await stream.body.read()).removeprefix(wire.GRPC_PREFIX)
        reason = body or stream.headers.get("grpc-message", "").encode()
        _expect(
            stream.headers.get("grpc-status", "none"), "13" if kind == "failing" else "0", reason
        )
        return body

    @asynccontextmanager
    async def tcp(self) -> AsyncIterator[Exchange]:
        reader, writer = await self._connect()
        with closing(writer):
            yield _framed(reader, writer.write, b"", b"")

    @asynccontextmanager
    async def websocket(self) -> AsyncIterator[Exchange]:
        reader, writer = await self._connect()
        with closing(writer):
            writer.write(wire.head(f"GET {URL_PREFIX}socket HTTP/1.1", _UPGRADE))
            status, _ = await wire.read_head(reader)
            _expect(status, "101", b"no upgrade")
            yield _framed(
                reader, writer.write, wire.WEBSOCKET_FROM_CLIENT, wire.WEBSOCKET_FROM_SERVER
            )

    @asynccontextmanager
    async def grpc_stream(self) -> AsyncIterator[Exchange]:
        connection, stream = await self._open_stream("stream", "application/grpc")
        prefix = wire.GRPC_PREFIX
        yield _framed(stream.body, lambda data: connection.send_data(stream, data), prefix, prefix)

    async def _open_stream(self, method: str, content_type: str) -> tuple[wire.Http2, wire.Stream]:
        if not (self._http2 and self._http2.usable):
            reader, writer = await self._connect()
            writer.write(wire.PREFACE)
            self._http2 = wire.Http2(reader, writer)
            self._spawn(self._http2.receive())
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":authority": HOST,
            ":path": URL_PREFIX + method,
            "content-type": content_type,
            "te": "trailers",
        }
        return self._http2, self._http2.open(headers)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        # The kernel completes or refuses a connection on the loopback interface without delay.
        connected = netns.connect(self._namespace, ("127.0.0.1", self._port), 5.0)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        reader, writer = await asyncio.open_connection(sock=connected)
        self._writers.append(writer)
        return reader, writer


def _framed(
    reader: asyncio.StreamReader, write: Callable[[bytes], None], sent: bytes, received: bytes
) -> Exchange:
    async def exchange(request: bytes) -> bytes:
        write(sent + request)
        return (await reader.readexactly(len(received) + wire.SIZE)).removeprefix(received)

    return exchange


def _expect(status: str, wanted: str, reason: bytes) -> None:
    if status != wanted:
        raise ConnectionError(f"status {status}: {reason.decode(errors='replace').strip()}")
