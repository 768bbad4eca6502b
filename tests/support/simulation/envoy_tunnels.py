"""The real splicer on simulated connections, in the process of its Envoy (docs/design/tunnels.md).

Only the sockets and the copying are replaced.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from proconsul.domain.federation.gateway_banner import Banner
from proconsul.mesh.splicer.budgets import new_budgets
from proconsul.mesh.splicer.forwarding import CONNECT_S
from proconsul.mesh.splicer.main import Splicer
from proconsul.mesh.splicer.relay import StandIn
from proconsul.mesh.splicer.sockets import SocketAddress
from proconsul.mesh.splicer_plan import ProxiedGateway, SplicerPlan
from proconsul.net import tcp
from proconsul.net.http_proxy import read_proxy
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError
from tests.support.simulation import envoy_rules as rules
from tests.support.simulation.http_proxy import Tunnel, tunnel_to
from tests.support.simulation.kernel import current
from tests.support.simulation.network import Host, Trail

CHECK_S = 2.0
"""A health check fails if the site has owed a response for this long."""
_TRAILS: dict[bytes, Trail] = {}
"""Those of the calls that are on their way from one splicer to the other."""


@contextmanager
def _as_os_error() -> Iterator[None]:
    try:
        yield
    except ProconsulError as error:
        raise ConnectionError(str(error)) from error


class SimulatedSocket:
    """Replaces `BareSocket`."""

    def __init__(self, stream: Any) -> None:
        self.stream = stream
        self.unanswered_since: float | None = None

    async def read(self, limit: int, flags: int = 0) -> bytes:
        with _as_os_error():
            if await self.stream.peek() is None:
                raise ConnectionError("the connection was closed")
            self.unanswered_since = None
            if flags:
                return await self.stream.peek_bytes(min(limit, self.stream._buffer.size))
            return await self.stream.read(limit)

    async def read_exactly(self, count: int) -> bytes:
        with _as_os_error():
            return await self.stream.read_exactly(count)

    async def wait_readable(self) -> None:
        with suppress(ProconsulError):  # The next read reports it.
            await self.stream.peek()

    def send(self, message: bytes) -> None:
        self.unanswered_since = self.unanswered_since or current().time()
        with _as_os_error():
            self.stream.write_nowait(message)

    def close(self) -> None:
        if self.stream.transport.process.is_alive:
            self.stream.transport.close()

    reset = close


def _port_of(address: SocketAddress) -> Address:
    return rules.socket_port(address) if isinstance(address, str) else address


def listen(
    scope: TaskScope, address: SocketAddress, serve: Callable[[Any], Awaitable[None]]
) -> Any:
    """Replaces `BareListener`."""

    async def run(stream: tcp.TcpStream) -> None:
        with closing(SimulatedSocket(stream)) as connection, suppress(OSError):
            await serve(connection)

    def accept() -> tcp.TcpStream:
        return tcp.TcpStream(lambda stream: scope.spawn("serve", run(stream)))

    return current().host.listen(current(), "tcp", _port_of(address), accept)


async def connect(address: SocketAddress) -> SimulatedSocket:
    with _as_os_error():
        return SimulatedSocket(await tcp.connect(_port_of(address), current().time() + 1))


async def open_through_proxy(forwarder: Any, timeout_s: float = CONNECT_S) -> SimulatedSocket:
    """Replaces `ProxyForwarder._open`."""
    gateway = forwarder._gateway
    proxy = read_proxy(gateway.proxy_file)
    with _as_os_error():
        deadline = current().time() + timeout_s
        return SimulatedSocket(await tcp.connect(gateway.target, deadline, proxy=proxy))


class _Copier:
    async def join(self, inner: SimulatedSocket, outer: SimulatedSocket) -> None:
        outer.stream.transport.peer.trail = inner.stream.transport.trail
        has_ended = asyncio.Event()
        inner.stream.attach(_Forwarder(outer, has_ended))
        outer.stream.attach(_Forwarder(inner, has_ended))
        await has_ended.wait()

    async def carry(
        self,
        call: SimulatedSocket,
        carrier: SimulatedSocket,
        wait_for_start: Any = None,
        _handshake: Any = None,
    ) -> None:
        if wait_for_start:
            key = id(call).to_bytes(8)
            _TRAILS[key] = call.stream.transport.trail
            carrier.send(key)
        else:
            call.stream.transport.peer.trail = _TRAILS.pop(
                await carrier.read_exactly(8), carrier.stream.transport.trail
            )
        has_ended = asyncio.Event()
        call.stream.attach(_Forwarder(carrier, has_ended))
        if wait_for_start:
            await wait_for_start()
        carrier.stream.attach(_Forwarder(call, has_ended))
        await has_ended.wait()


class _Forwarder:
    def __init__(self, target: SimulatedSocket, has_ended: asyncio.Event) -> None:
        self._target = target
        self._has_ended = has_ended

    def data_received(self, data: bytes) -> None:
        try:
            self._target.stream.write_nowait(data)
        except ProconsulError:
            self._has_ended.set()

    def eof_received(self) -> None:
        self._has_ended.set()

    def connection_lost(self, _error: Exception) -> None:
        self._has_ended.set()


class Tunnels:
    """The splicer of one Envoy."""

    def __init__(self) -> None:
        self._splicer = Splicer(TaskScope("splicer"), _Copier(), new_budgets())

    def update(self, cluster: Any) -> None:
        """Applies the plan in a cluster's health check."""
        line = bytes.fromhex(cluster.health_checks[0].tcp_health_check.send.text)
        assert self._splicer.apply(SplicerPlan.decode(line))

    def _controls(self) -> dict[str, Any]:
        """Returns the control connections by the hosts of their stand-ins."""
        ends = self._splicer.ends.items()
        return {
            row.host: end.stock._control
            for row, end in ends
            if isinstance(end, StandIn) and end.stock
        }

    def sources(self) -> set[Host]:
        """Returns the machines that have a session with this relay."""
        return {control.stream.transport.trail.origin for control in self._controls().values()}

    def proxied(self, address: Address) -> Tunnel | None:
        """Returns where a stand-in leads, if it is one for a gateway behind the site's HTTP proxy."""
        for row in self._splicer.ends:
            if isinstance(row, ProxiedGateway) and row.stand_in == address[0]:
                return tunnel_to(read_proxy(row.proxy_file), row.target)
        return None

    def respond(self, address: Address) -> bytes | None:
        """Returns the response of a stand-in to a health check, or None if it gives none in time."""
        if (control := self._controls().get(address[0])) is None:
            return b""
        since = control.unanswered_since
        return None if since and current().time() - since > CHECK_S else Banner.READY.encode()
