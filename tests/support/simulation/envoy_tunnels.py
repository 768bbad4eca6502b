"""Envoy's reverse tunnels, as the resources of both gateways describe them (ADR 64).

A tunnel is a real connection, with both mutual TLS handshakes and the check of its names. HTTP/2 is left out.
Instead, each stream is a connection that takes the tunnel's path, and ends with the tunnel.
"""

from __future__ import annotations

import asyncio
import logging
import re
from contextlib import suppress
from dataclasses import dataclass, field
from socket import IPPROTO_TCP, TCP_USER_TIMEOUT
from typing import TYPE_CHECKING, Any

from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions

from proconsul.mesh.envoy.resources import CLUSTER
from proconsul.net import tcp
from proconsul.net.buffer import StreamError
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError
from tests.support.simulation import envoy_rules as rules
from tests.support.simulation.kernel import Process
from tests.support.simulation.network import Connection, NetworkPath, Trail

if TYPE_CHECKING:
    from tests.support.simulation.envoy import Envoy

log = logging.getLogger("proconsul.simulation.envoy")

CHECK_S = 1.0
REDIAL_S = 2.0
_LOCAL = "127.0.0.1", 0
_ADDRESS = re.compile(r"rc://(?P<node>[^:]+):(?P<datacenter>[^:]+):[^@]+@(?P<cluster>[^:]+):\d+")


def is_dialling(listener: Any) -> bool:
    return bool(_ADDRESS.fullmatch(listener.address.socket_address.address))


def is_reverse(cluster: Any) -> bool:
    return cluster.cluster_type.name.endswith(".reverse_connection")


@dataclass(eq=False)
class Tunnel:
    """The state that both ends share. Each of them closes by itself."""

    spoke: Envoy
    listener: Any
    path: NetworkPath
    node: str
    datacenter: str
    streams: list[Connection] = field(default_factory=list)
    ends: list[Process] = field(default_factory=list)
    is_closed: bool = False
    """True once one end has closed it. The other one learns of that only while the path is open."""

    @property
    def exit(self) -> Address:
        """The address to which the spoke passes CONNECT requests."""
        manager = rules.settings(self.listener.filter_chains[0].filters[0])
        (route,) = manager.route_config.virtual_hosts[0].routes
        return self.spoke._pick(route.route.cluster, 0)[0]

    def open_stream(self, relay: Process, trail: Trail) -> tcp.TcpStream:
        """Returns the relay's end of a new stream. Raises `StreamError`."""
        if self.is_closed or (port := self.path.source.port_at("tcp", self.exit)) is None:
            raise StreamError(f"the tunnel {self.node} is closed")
        near = port.accept(relay, self.path, _LOCAL, self.exit)
        near.peer.trail = trail
        near.open(tcp.TcpStream)
        self.streams = [row for row in self.streams if not row.is_closing()] + [near, near.peer]
        return near.protocol

    async def keep(self, process: Process, carrier: Any, silence_s: float) -> None:
        """Returns when this end finds the tunnel closed, or has heard nothing for `silence_s`."""
        self.ends.append(process)
        heard_at = process.time()
        try:
            while process.time() - heard_at < silence_s:
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_S):
                        await carrier.read()
                    return
                if self.path.is_open():
                    heard_at = process.time()
                    if self.is_closed or not all(end.is_alive for end in self.ends):
                        return
        finally:
            self.is_closed = True
            for stream in self.streams:
                if stream.process is process and process.is_alive:
                    stream.abort()


class Tunnels:
    """The tunnels that one Envoy has dialled or accepted."""

    def __init__(self, envoy: Envoy, process: Process) -> None:
        self._envoy = envoy
        self._process = process
        self._wanted: dict[tuple[str, Address], Any] = {}
        """The dialling listeners, by their name and a relay's gateway."""
        self._dialling: dict[tuple[str, Address], tuple[Any, asyncio.Task[None]]] = {}
        self._greeting: dict[bytes, Tunnel] = {}
        self.accepted: list[Tunnel] = []

    # -- at a spoke

    def update(self, listeners: list[Any]) -> None:
        """A changed listener closes its tunnels. A gateway that is no longer listed keeps an open one."""
        self._wanted = {
            (listener.name, address): listener
            for listener in listeners
            for address in rules.usable(self._envoy._assignment(self._cluster_of(listener)))
        }
        for key, (listener, task) in list(self._dialling.items()):
            if task.done() or listener not in listeners:
                task.cancel()
                del self._dialling[key]
        for key, listener in self._wanted.items():
            if key not in self._dialling:
                self._dialling[key] = listener, self._process.create_task(self._maintain(*key))

    def _cluster_of(self, listener: Any) -> Any:
        return self._envoy._get(CLUSTER, _ADDRESS.fullmatch(rules.address(listener)[0])["cluster"])

    async def _maintain(self, name: str, address: Address) -> None:
        while listener := self._wanted.get((name, address)):
            try:
                await self._dial(listener, address)
            except (ProconsulError, TimeoutError) as error:
                log.info("%s at %s: %s", name, address[0], error)
            await asyncio.sleep(REDIAL_S)

    async def _dial(self, listener: Any, address: Address) -> None:
        cluster = self._cluster_of(listener)
        names = _ADDRESS.fullmatch(rules.address(listener)[0]).group("node", "datacenter")
        deadline = self._process.time() + cluster.connect_timeout.ToSeconds()
        plain = await tcp.connect(address, deadline)
        greeting = str(plain.local_address).encode()
        tunnel = Tunnel(self._envoy, listener, plain.transport.path, *names)
        self._greeting[greeting] = tunnel
        try:
            async with asyncio.timeout_at(deadline):
                carrier, _ = await self._envoy._secure(
                    plain, cluster.transport_socket, accepts=False
                )
                await carrier.write(greeting)
                await carrier.read_exactly(1)
            options = cluster.upstream_bind_config.socket_options
            values = {(option.level, option.name): option.int_value for option in options}
            await tunnel.keep(self._process, carrier, values[IPPROTO_TCP, TCP_USER_TIMEOUT] / 1000)
        finally:
            del self._greeting[greeting]
            if self._process.is_alive:
                plain.abort()

    async def _secure_again(self, tunnel: Tunnel, stream: tcp.TcpStream) -> None:
        with suppress(ProconsulError, TimeoutError):
            socket = tunnel.listener.filter_chains[0].transport_socket
            secured, _ = await self._envoy._secure(stream, socket, accepts=True)
            await secured.write(b"+")
        stream.abort()

    # -- at a relay

    async def accept(self, carrier: Any, settings: Any, trail: Trail) -> None:
        """Runs the filter `reverse_tunnel` until the tunnel ends. Raises `ProconsulError`, `TimeoutError`."""
        greeting = await carrier.read()
        spoke = getattr(trail.origin.running.get("gateway"), "program", None)
        tunnel = spoke and spoke.tunnels._greeting.get(greeting)
        expected = settings.validation.node_id_format, settings.validation.cluster_id_format
        if not tunnel or (tunnel.node, tunnel.datacenter) != expected:
            raise StreamError(f"a tunnel is not that of {expected}")
        cluster = self._cluster_for(tunnel)
        await self._verify_again(tunnel, cluster)
        await carrier.write(b"+")
        options = HttpProtocolOptions()
        cluster.typed_extension_protocol_options[options.DESCRIPTOR.full_name].Unpack(options)
        pings = options.explicit_http_config.http2_protocol_options.connection_keepalive
        silence_s = pings.interval.ToSeconds() + pings.timeout.ToSeconds()
        log.info("accepted the tunnel %s", tunnel.node)
        self.accepted.append(tunnel)
        try:
            await tunnel.keep(self._process, carrier, silence_s)
        finally:
            self.accepted.remove(tunnel)

    def _cluster_for(self, tunnel: Tunnel) -> Any:
        for name in self._envoy.resources.of_type(CLUSTER):
            cluster = self._envoy._get(CLUSTER, name)
            if is_reverse(cluster) and _leads_to(cluster, tunnel):
                return cluster
        raise StreamError(f"no cluster uses the tunnel {tunnel.node}")

    async def _verify_again(self, tunnel: Tunnel, cluster: Any) -> None:
        """Makes the second handshake. Envoy would wait for the first stream."""
        spoke = tunnel.spoke.tunnels

        def serve(stream: tcp.TcpStream) -> None:
            spoke._process.create_task(spoke._secure_again(tunnel, stream))

        port = tunnel.path.source.listen(
            spoke._process, "tcp", _LOCAL, lambda: tcp.TcpStream(serve)
        )
        near = port.accept(self._process, tunnel.path, _LOCAL, _LOCAL)
        port.close()
        near.open(tcp.TcpStream)
        secured, _ = await self._envoy._secure(
            near.protocol, cluster.transport_socket, accepts=False
        )
        await secured.read_exactly(1)
        near.abort()

    def of(self, cluster: Any) -> Tunnel:
        """Returns the oldest tunnel of a cluster, even if it is silent. Raises `StreamError`."""
        for tunnel in self.accepted:
            if _leads_to(cluster, tunnel):
                return tunnel
        raise StreamError(f"{cluster.name}: no tunnel")


def _leads_to(cluster: Any, tunnel: Tunnel) -> bool:
    return rules.settings(cluster.cluster_type).host_id_format in (tunnel.node, tunnel.datacenter)
