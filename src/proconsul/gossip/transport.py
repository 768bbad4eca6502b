"""Sends and receives gossip: datagrams and streams, addressed by node name and address.

`SocketTransport` uses UDP and TCP on one port, like memberlist's `net_transport.go`, and ignores names. The
transport of the WAN pool wraps it, and sends packets for other datacenters through gateways. For tests, there
is one in memory (`gossip_in_memory`). The same tests run with both.
"""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, cast, override

from proconsul.net import tcp, tcp_server
from proconsul.net.stream import Stream
from proconsul.util.address import Address, bind_hint, host_port
from proconsul.util.errors import ListenError

log = logging.getLogger("proconsul.memberlist")

type OnPacket = Callable[[bytes, Address], None]
type OnStream = Callable[[Stream], Awaitable[None]]

CONNECTIONS_MAX = 512
"""Accepted gossip streams at the same time. Each carries one push/pull or ping and ends within seconds."""
SEND_BUFFER_BYTES_MAX = 4 * 1024 * 1024
"""Datagrams that wait for the kernel. Beyond this, they are lost."""
BIND_ATTEMPTS = 10
"""How many random ports are tried until UDP and TCP are free on the same one."""


class GossipBindError(ListenError):
    """The sockets could not be opened."""


class GossipTransport(Protocol):
    """The interface through which `GossipPool` reaches other nodes."""

    @property
    def address(self) -> Address:
        """The bound address with the real port. Available after `start`."""
        ...

    async def start(self, on_packet: OnPacket, on_stream: OnStream) -> None:
        """Begins to receive. `on_stream` owns its stream until it returns.

        Raises `GossipBindError`.
        """
        ...

    def send_packet(self, node: str, address: Address, data: bytes) -> None:
        """Sends one datagram, which may get lost. Never blocks or raises."""
        ...

    async def open_stream(self, node: str, address: Address, deadline: float) -> Stream:
        """Opens a stream before `deadline` (event loop's clock). Raises a `ProconsulError`."""
        ...

    async def aclose(self) -> None:
        """Closes all sockets and cancels all handlers. Idempotent."""
        ...


class _DatagramTransport(Protocol):
    """The methods of both event loops' transports. typeshed lacks `get_write_buffer_size`."""

    def sendto(self, data: bytes, addr: Address) -> None: ...
    def get_write_buffer_size(self) -> int: ...
    def is_closing(self) -> bool: ...
    def close(self) -> None: ...


class _Datagrams(asyncio.DatagramProtocol):
    def __init__(self, on_packet: OnPacket) -> None:
        self._on_packet = on_packet

    @override
    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        self._on_packet(data, (addr[0], addr[1]))

    @override
    def error_received(self, exc: Exception) -> None:
        log.debug("datagram socket: %s", exc)


class SocketTransport:
    """UDP and TCP on `(host, port)`. Port 0 takes a free one, and a wildcard both IPv4 and IPv6."""

    def __init__(self, host: str, port: int, *, connections_max: int = CONNECTIONS_MAX) -> None:
        self._host = host
        self._port = port
        self._connections_max = connections_max
        self._address: Address = (host, port)
        self._server: tcp_server.TcpServer | None = None
        self._datagrams: dict[socket.AddressFamily, _DatagramTransport] = {}
        self.dropped = 0
        """Datagrams that were dropped because the socket's buffer was full."""

    @property
    def address(self) -> Address:
        return self._address

    async def start(self, on_packet: OnPacket, on_stream: OnStream) -> None:
        attempts = 1 if self._port else BIND_ATTEMPTS
        for attempt in range(attempts):
            try:
                await self._bind(on_packet, on_stream)
                return
            except OSError as error:
                await self.aclose()
                # For UDP, uvloop puts the error number only into the cause
                cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
                if cause.errno != errno.EADDRINUSE or attempt + 1 == attempts:
                    reason = os.strerror(cause.errno) if cause.errno else str(error)
                    raise GossipBindError(
                        f"cannot bind gossip to {host_port((self._host, self._port))}: {reason}; "
                        f"{bind_hint(cause)} See bind_addr, ports.serf_lan and ports.serf_wan",
                        (self._host, self._port),
                    ) from error

    async def _bind(self, on_packet: OnPacket, on_stream: OnStream) -> None:
        self._server = tcp_server.TcpServer(
            on_stream, name="gossip", max_connections=self._connections_max
        )
        await self._server.start(self._host, self._port)
        self._address = self._server.address
        for address in self._server.addresses:
            self._datagrams[_family(address)] = await _bind_udp(address, on_packet)

    def send_packet(self, node: str, address: Address, data: bytes) -> None:
        transport = self._datagrams.get(_family(address))
        if transport is None or transport.is_closing():
            log.debug("packet to %s at %s lost: no socket of its family", node, host_port(address))
            return
        if transport.get_write_buffer_size() > SEND_BUFFER_BYTES_MAX:
            self.dropped += 1
            return
        try:
            transport.sendto(data, address)
        except (OSError, ValueError) as error:  # no route, or not an IP address
            log.debug("packet to %s at %s lost: %s", node, host_port(address), error)

    async def open_stream(self, node: str, address: Address, deadline: float) -> Stream:
        return await tcp.connect(address, deadline)

    async def aclose(self) -> None:
        for transport in self._datagrams.values():
            transport.close()
        self._datagrams.clear()
        if self._server is not None:
            server, self._server = self._server, None
            await server.aclose()


def _family(address: Address) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


async def _bind_udp(address: Address, on_packet: OnPacket) -> _DatagramTransport:
    loop = asyncio.get_running_loop()
    protocol = _Datagrams(on_packet)
    if address[0] != "::":
        transport, _ = await loop.create_datagram_endpoint(lambda: protocol, local_addr=address)
        return cast("_DatagramTransport", transport)
    sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    try:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # IPv4 has its own socket
        sock.bind(address)
    except OSError:
        sock.close()
        raise
    transport, _ = await loop.create_datagram_endpoint(lambda: protocol, sock=sock)
    return cast("_DatagramTransport", transport)
