"""An HTTP server on a real socket of the loopback, and its clients."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from proconsul.net.http import HttpLimits, HttpServer, Request, Response

type Client = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class World:
    """A server that echoes, with a few special paths, and clients of it."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.cancelled = 0
        self.gate = asyncio.Event()
        self.waiting = 0
        self.big = b"x" * (8 << 20)

    def handle(self, request: Request) -> Any:
        self.requests.append(request)
        target = request.target
        if target == b"/wait":
            return self._wait()
        if target == b"/crash":
            raise ValueError("no")
        if target == b"/late-crash":
            return self._crash()
        if target == b"/stream":
            return Response(200, stream=self._stream())
        if target == b"/big":
            return Response(200, self.big)
        if target == b"/own":
            return Response(200, bytes(8 << 20))
        return Response(200, target + b"|" + request.body)

    async def _wait(self) -> Response:
        self.waiting += 1
        try:
            await self.gate.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return Response(200, b"waited")

    async def _crash(self) -> Response:
        raise ValueError("no")

    async def _stream(self) -> AsyncIterator[bytes]:
        yield b"one"
        yield b"two"

    def admit(self, request: Request) -> Response | None:
        return Response(413, b"no", b"X: y\r\n") if request.target == b"/refuse" else None


@asynccontextmanager
async def serving(
    **limits: Any,
) -> AsyncIterator[tuple[World, HttpServer, Callable[[], Awaitable[Client]]]]:
    world = World()
    server = HttpServer(
        world.handle,
        admit=world.admit,
        limits=HttpLimits(**limits),
    )
    host, port = await server.listen_tcp("127.0.0.1", 0)
    writers = []

    async def connect() -> Client:
        reader, writer = await asyncio.open_connection(host, port)
        writers.append(writer)
        return reader, writer

    try:
        async with asyncio.timeout(20):
            yield world, server, connect
    finally:
        world.gate.set()
        await server.aclose(0.1)
        for writer in writers:
            writer.transport.abort()


async def response(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    head = await reader.readuntil(b"\r\n\r\n")
    length = int(head.lower().split(b"content-length: ")[1].split(b"\r\n")[0])
    return head, await reader.readexactly(length)
