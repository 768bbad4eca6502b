"""The listeners of `ports.grpc` and `ports.grpc_tls`. They open without loading `h2` or protobuf."""

import asyncio
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from functools import partial

from proconsul.domain.mesh.ca.stream_names import mentions_server_name
from proconsul.net.stream import PushStream, StreamError
from proconsul.net.tcp import TcpStream
from proconsul.net.tcp_server import TcpServer, set_permissions
from proconsul.net.tls import RECORD_BYTES, server_handshake
from proconsul.runtime.clients import counted
from proconsul.runtime.open_files import AGENT_FILES
from proconsul.settings.http import UnixSockets
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ConfigError

HANDSHAKE_S = 10.0
"""The time for the TLS handshake and the first byte of HTTP/2."""
CONNECTIONS_MAX = 2100
"""Idle connections must not use up the agent's file descriptors. Each proxy in the catalog adds two."""
CONNECTIONS_OF_CLIENT = 200
"""The second half of the connections is reserved for addresses that have fewer than this."""
_RECORD_HEADER_BYTES = 5
_HANDSHAKE = b"\x16"


class GrpcPorts:
    """Accepts connections, and passes each to `serve` once the peer has sent something."""

    def __init__(
        self,
        serve: Callable[[PushStream], Awaitable[None]],
        sockets: UnixSockets,
        catalog_proxies: Callable[[], int] = lambda: 0,
        configured: Collection[Address | str] = (),
    ) -> None:
        """A wildcard leaves out the other address family if `configured` has an address of it."""
        self._configured = configured
        self._serve = serve
        self._sockets = sockets
        self._catalog_proxies = catalog_proxies
        self._open_count = 0
        self._of_clients = Counter[str]()
        self.serve_peer: Callable[[PushStream], Awaitable[None]] | None = None
        """If set, it gets the TLS connections of cluster peers before their handshake, and limits them."""
        self._listeners: list[TcpServer] = []

    async def listen(
        self, address: tuple[str, int] | str, tls: Callable[[], ssl.SSLContext] | None = None
    ) -> TcpServer:
        """Opens a TCP port, or a Unix socket for a path. Raises `ConfigError`.

        `tls` is called for every handshake, so that certificates may change. As in Go, a wildcard address
        stands for both IPv4 and IPv6, if the machine has both.
        """
        listener = TcpServer(
            partial(self._accept, tls), name="grpc", max_connections=AGENT_FILES // 2
        )
        self._listeners.append(listener)
        try:
            if isinstance(address, str):
                await listener.start_unix(address)
                mode = int(self._sockets.mode, 8) if self._sockets.mode else None
                set_permissions(address, mode, self._sockets.user, self._sockets.group)
            else:
                await listener.start(*address, self._configured)
        except LookupError as error:
            raise ConfigError(f"unix_sockets: {error}") from error
        except OSError as error:
            setting = "ports.grpc_tls" if tls else "ports.grpc"
            problem = f"cannot serve gRPC on {format_address(address)}: {error}; change {setting}"
            raise ConfigError(problem) from error
        return listener

    async def aclose(self) -> None:
        """Closes the listeners and their connections."""
        for listener in self._listeners:
            await listener.aclose()

    async def _accept(self, tls: Callable[[], ssl.SSLContext] | None, tcp: TcpStream) -> None:
        host = tcp.peer.address[0]
        limit = CONNECTIONS_MAX + 2 * self._catalog_proxies()
        if self._open_count >= (
            limit if self._of_clients[host] < CONNECTIONS_OF_CLIENT else limit // 2
        ):
            tcp.abort()
            return
        self._open_count += 1
        try:
            with counted(self._of_clients, host):
                serve_peer = self.serve_peer if tls else None
                if not (serve_peer and await _is_from_peer(tcp)):
                    await self._greet(tls, tcp)
                    return
        finally:
            self._open_count -= 1
        await serve_peer(tcp)

    async def _greet(self, tls: Callable[[], ssl.SSLContext] | None, tcp: TcpStream) -> None:
        deadline = asyncio.get_running_loop().time() + HANDSHAKE_S
        stream = await server_handshake(tcp, tls(), deadline=deadline) if tls else tcp
        try:
            async with asyncio.timeout_at(deadline):
                first_byte = await stream.peek()
        except TimeoutError:
            return
        if first_byte is not None:
            await self._serve(stream)


async def _is_from_peer(tcp: TcpStream) -> bool:
    """Looks at the first TLS record, because Python cannot choose by SNI whether to verify the client.

    A ClientHello that hides the name from this test is refused by the context of `ports.grpc_tls`.
    """
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            header = await tcp.peek_bytes(_RECORD_HEADER_BYTES)
            size = min(int.from_bytes(header[3:]), RECORD_BYTES) if header[:1] == _HANDSHAKE else 0
            return mentions_server_name(await tcp.peek_bytes(_RECORD_HEADER_BYTES + size))
    except TimeoutError:
        raise StreamError("no ClientHello") from None


def format_address(address: tuple[str, int] | str) -> str:
    """Returns `host:port` or `unix:path`."""
    return f"unix:{address}" if isinstance(address, str) else host_port(address)
