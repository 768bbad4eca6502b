"""A listening TCP socket with connection limits. The streams themselves are in `net.tcp`."""

import asyncio
import logging
import os
import shutil
from collections.abc import Awaitable, Callable, Collection

from proconsul.net.buffer import StreamError
from proconsul.net.dual_stack import BACKLOG, bound_address, listen_tcp
from proconsul.net.tcp import TcpStream
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address, host_port

log = logging.getLogger("proconsul.tcp")


class TcpServer:
    """A listening socket. A task runs `handler(stream)` for every accepted stream.

    The stream is closed when the handler returns. New connections are dropped immediately if there are more
    than `max_connections`, because that costs less than queueing them.
    """

    def __init__(
        self,
        handler: Callable[[TcpStream], Awaitable[None]],
        *,
        name: str = "tcp",
        max_connections: int = 16384,
    ) -> None:
        self._handler = handler
        self._max_connections = max_connections
        self._scope = TaskScope(name)
        self._servers: list[asyncio.Server] = []
        self._streams: set[TcpStream] = set()
        self.refused = 0

    @property
    def connections(self) -> int:
        """The number of connections that are being served."""
        return len(self._scope)

    @property
    def address(self) -> tuple[str, int]:
        """The bound (host, port), with the real port if 0 was requested."""
        if not self._servers:
            raise RuntimeError("the server is not started")
        return bound_address(self._servers[0])

    @property
    def addresses(self) -> list[Address]:
        """The bound address of each family."""
        return [bound_address(server) for server in self._servers]

    async def start(self, host: str, port: int, configured: Collection[Address | str] = ()) -> None:
        """Begins to listen. Raises OSError, which names the address, if it cannot be bound.

        A wildcard stands for both IPv4 and IPv6, unless `configured` has an address of the other family.
        """
        self._servers = await listen_tcp(
            lambda: TcpStream(self._accepted), (host, port), configured
        )

    async def start_unix(self, path: str) -> None:
        """Begins to listen on a Unix socket instead. Raises OSError."""
        loop = asyncio.get_running_loop()
        server = await loop.create_unix_server(
            lambda: TcpStream(self._accepted), path, backlog=BACKLOG
        )
        self._servers = [server]

    def stop_listening(self) -> None:
        """Accepts no more connections. The present ones are still served."""
        for server in self._servers:
            server.close()

    async def aclose(self) -> None:
        """Stops listening, cancels the handlers and drops their connections."""
        self.stop_listening()
        await self._scope.aclose()
        for stream in list(self._streams):
            stream.abort()

    def _accepted(self, stream: TcpStream) -> None:
        if self._scope.closed:  # the kernel had accepted it before the port was closed
            stream.abort()
            return
        if len(self._scope) >= self._max_connections:
            self.refused += 1
            stream.abort()
            return
        self._streams.add(stream)
        stream.on_lost = lambda: self._streams.discard(stream)
        _ = self._scope.spawn("connection", self._serve(stream))

    async def _serve(self, stream: TcpStream) -> None:
        try:
            await self._handler(stream)
        except StreamError as error:
            log.debug("connection from %s ended: %s", host_port(stream.peer.address), error)
        except asyncio.CancelledError:
            stream.abort()
            raise
        finally:
            await stream.aclose()


def set_permissions(path: str, mode: int | None, user: str, group: str) -> None:
    """Sets a socket's mode and owner, if given. Raises OSError, and LookupError for an unknown name."""
    if user:
        shutil.chown(path, user=int(user) if user.isdigit() else user)
    if group:
        shutil.chown(path, group=int(group) if group.isdigit() else group)
    if mode is not None:
        os.chmod(path, mode)
