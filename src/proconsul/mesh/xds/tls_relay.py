"""Terminates the TLS of `ports.grpc_tls`, and relays each connection to grpcio over a Unix socket.

grpcio's own TLS has no settings for versions and ciphers, accepts fewer types of keys than Go, and cannot
safely change its certificate. This module does not import grpcio, so the port can open without it.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from proconsul.net.stream import Stream, StreamError
from proconsul.net.tcp import TcpStream
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import server_handshake
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import host_port

HANDSHAKE_S = 10.0
CONNECTIONS_MAX = 2100
"""The limit for each listener. It equals that of the gRPC server."""


class TlsRelay:
    """The TLS listeners in front of one gRPC server."""

    def __init__(self, context: Callable[[], ssl.SSLContext]) -> None:
        """`context` is called for every handshake, so that it may change."""
        self._context, self._backend = context, _random_name()
        self._listeners: list[TcpServer] = []
        self.bind = f"unix-abstract:{self._backend}"
        """The address on which the gRPC server must listen."""
        self.clients: dict[str, str] = {}
        """Maps the relay's sockets to their clients, in gRPC's form. Any local process can connect to
        `bind`, so the server must refuse peers that are not listed here."""
        self.wanted, self.ready = asyncio.Event(), asyncio.Event()
        """The first request sets `wanted`. Requests wait until the server sets `ready`."""

    async def listen(self, address: tuple[str, int] | str) -> None:
        """Opens a TCP port, or a Unix socket for a path. Raises OSError."""
        listener = TcpServer(self._serve, name="grpc-tls", max_connections=CONNECTIONS_MAX)
        self._listeners.append(listener)
        await (
            listener.start_unix(address) if isinstance(address, str) else listener.start(*address)
        )

    async def aclose(self) -> None:
        """Closes the listeners and their connections."""
        for listener in self._listeners:
            await listener.aclose()

    async def _serve(self, tcp: TcpStream) -> None:
        deadline = asyncio.get_running_loop().time() + HANDSHAKE_S
        client = await server_handshake(tcp, self._context(), deadline=deadline)
        with suppress(OSError):  # the client is silent, or the server is stopping
            async with asyncio.timeout_at(deadline):
                if await client.peek() is None:
                    return
            self.wanted.set()
            await self.ready.wait()
            await self._relay(client)

    async def _relay(self, client: Stream) -> None:
        name, server, address = _random_name(), TcpStream(), client.peer.address
        key = f"unix-abstract:{name}"
        self.clients[key] = f"ip:{host_port(address)}" if address[0] else "unix:"
        try:
            with socket.socket(socket.AF_UNIX) as sock:
                sock.setblocking(False)
                sock.bind(f"\0{name}")
                sock.connect(f"\0{self._backend}")
                # The transport gets a copy, so that the name stays taken for as long as it is listed
                await asyncio.get_running_loop().create_unix_connection(
                    lambda: server, sock=sock.dup()
                )
                async with TaskScope("grpc-tls/relay") as scope:
                    requests = scope.spawn("requests", _copy(client, server))
                    responses = scope.spawn("responses", _copy(server, client))
                    await asyncio.wait((requests, responses), return_when=asyncio.FIRST_COMPLETED)
        finally:
            del self.clients[key]
            server.abort()


async def _copy(source: Stream, sink: Stream) -> None:
    with suppress(StreamError):
        while data := await source.read():
            await sink.write(data)


def _random_name() -> str:
    return f"proconsul-{os.urandom(16).hex()}"
