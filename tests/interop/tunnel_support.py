"""Real gateways of relays and outbound-only branches, with our resources and a tap on each relay's port."""

import asyncio
import math
import os
import re
import socket
import ssl
import struct
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from copy import replace
from ctypes import addressof, create_string_buffer
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import equals
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.federation.topology import Topology
from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import (
    LocalServer,
    LocalService,
    MeshGatewaySnapshot,
    RemoteDatacenter,
    mesh_gateway_resources,
)
from proconsul.mesh.envoy.options import ProxyOptions, apply_options
from proconsul.mesh.envoy.tls import Leaf, ProxyTrust
from proconsul.mesh.envoy.tunnels import GatewayTunnels, TunnelledGateway, tunnel_id
from proconsul.mesh.proxycfg.tunnels import tunnel_peer
from proconsul.mesh.splicer.launch import spawn_splicer
from tests.interop.envoy_support import (
    FROM_LOOPBACK,
    Client,
    EnvoyProcess,
    HandSource,
    connect,
    control_plane,
    running_envoy,
    tls_echo,
)
from tests.support.control_plane import ControlPlane
from tests.support.mesh_signers import Signer
from tests.support.waiting import until

HOST = "127.0.0.1"
DOMAIN = "t.consul"
RELAYS = ("hub", "depot")
BRANCHES = ("shop", "ship")
_SO_ATTACH_FILTER = 26


def service_in(datacenter: str) -> str:
    return f"web.default.{datacenter}.internal.{DOMAIN}"


class Tap:
    """Stands for the WAN before one gateway of a relay."""

    def __init__(self, target: tuple[str, int]) -> None:
        self.port = free_port()
        self.seen = bytearray()
        self._of_splicers: set[asyncio.StreamWriter] = set()
        self._forgotten: set[asyncio.StreamWriter] = set()
        self._target = target
        self._writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        try:
            hello = await reader.read(65536)
            back, onward = await asyncio.open_connection(*self._target)
        except OSError:
            writer.close()
            return
        self._writers.append(onward)
        onward.write(hello)
        if b"spare-" in hello:
            self._of_splicers.add(writer)
        await asyncio.gather(self._copy(reader, onward), self._copy(back, writer))
        self._of_splicers.discard(writer)

    @property
    def spares(self) -> int:
        """The open connections of splicers, including their control connections and their calls."""
        return len(self._of_splicers)

    def close_spares(self) -> None:
        """Ends those connections in order, as the kernel does for a killed process."""
        for writer in self._of_splicers:
            writer.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 20):
                self.seen += data
                if not writer.is_closing() and writer not in self._forgotten:
                    writer.write(data)
        if writer not in self._forgotten:
            writer.close()

    def forget(self) -> None:
        """Makes the kernel drop all packets of the open connections, as a NAT does that has lost them."""
        self._forgotten.update(self._writers)
        drop_all = create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))  # BPF: return 0
        program = struct.pack("HP", 1, addressof(drop_all))
        for writer in self._writers:
            if not writer.is_closing():
                writer.get_extra_info("socket").setsockopt(
                    socket.SOL_SOCKET, _SO_ATTACH_FILTER, program
                )

    def close(self) -> None:
        for writer in self._writers:
            writer.transport.abort()


@dataclass
class Gateway:
    """Its name is that of its datacenter, perhaps with a digit."""

    name: str
    address: tuple[str, int] = field(default_factory=lambda: (HOST, free_port()))
    leaf: IssuedCert | None = None
    is_healthy: bool = True
    splicer_directory: str = "/not-started"
    envoy: EnvoyProcess = field(init=False)
    tap: Tap = field(init=False)

    @property
    def datacenter(self) -> str:
        return self.name.rstrip("12")

    @property
    def id(self) -> str:
        return tunnel_id(self.datacenter, self.name, "mesh-gateway")

    async def has_settled(self, datacenter: str) -> None:
        """Waits until Envoy has the routes to a new datacenter, and has closed all that the change ends."""
        await self.envoy.shows("/stats?filter=^tcp.mesh_gateway", f".{datacenter}.internal.")
        await until(
            lambda: self.count("manager.*(warming|draining)"),
            timeout_s=math.inf,
            interval_s=0.1,
            accept=equals(0),
        )

    async def count(self, pattern: str) -> int:
        """Returns the sum of the statistics whose names contain the pattern."""
        text = await self.envoy.admin_get(f"/stats?filter={pattern}")
        return sum(map(int, re.findall(r"(?m)^\S+\.\S+: (\d+)$", text)))


class TunnelGateways:
    """Tests change the public attributes, and then call `configure`."""

    def __init__(
        self, folder: Path, stack: AsyncExitStack, source: HandSource, plane: ControlPlane
    ) -> None:
        self.root = Signer.root()
        self.signers = {name: Signer.root() for name in BRANCHES} | dict.fromkeys(RELAYS, self.root)
        self.anchors = {name: self.signers[name].pem for name in BRANCHES}
        self.trust = ProxyTrust(DOMAIN, self.root.pem, branches=self.anchors)
        self.gateways: dict[str, Gateway] = {}
        self.options = ProxyOptions()
        self.proxy_file = ""
        """The HTTP proxy of the branches."""
        self.backend = tls_echo("web", list(map(service_in, RELAYS + BRANCHES)), folder)
        self._folder = folder
        self._stack = stack
        self._source = source
        self._plane = plane

    async def start(self, *names: str, workers: int = 1) -> list[Gateway]:
        """Starts gateways. Those of relays get `workers` threads."""
        added = [await self.register(name) for name in names]
        for gateway in added:
            await self.run(gateway, workers if gateway.datacenter in RELAYS else 1)
        for gateway in added:
            await gateway.envoy.ready()
        return added

    async def register(self, name: str) -> Gateway:
        """Makes a gateway known to all others."""
        gateway = self.gateways[name] = Gateway(name)
        gateway.leaf = self.signers[gateway.datacenter].gateway_leaf(gateway.datacenter)
        gateway.tap = Tap(gateway.address)
        server = await asyncio.start_server(gateway.tap.serve, HOST, gateway.tap.port)
        self._stack.callback(gateway.tap.close)
        self._stack.callback(server.close)
        self.configure()
        return gateway

    async def run(self, gateway: Gateway, workers: int = 1) -> None:
        splicer = spawn_splicer()
        gateway.splicer_directory = splicer.directory
        self._stack.callback(os.waitpid, splicer.pid, 0)
        self._stack.callback(splicer.lifeline.close)
        self.configure()
        envoy = running_envoy(
            gateway.name,
            self._plane.ports[0],
            self._folder,
            drains_quickly=True,
            splicer_directory=gateway.splicer_directory,
            workers=workers,
        )
        gateway.envoy = await self._stack.enter_async_context(envoy)

    def cut_off(self, **counts: Any) -> None:
        self.trust = replace(self.trust, cutoffs=Cutoffs(**counts))
        self.configure()

    def configure(self) -> None:
        for gateway in self.gateways.values():
            built = mesh_gateway_resources(self._snapshot(gateway), Assembly())
            built = apply_options(built, self.options, Assembly())
            assert not built.problems
            self._source.set(gateway.name, built)

    def _snapshot(self, gateway: Gateway) -> MeshGatewaySnapshot:
        here = gateway.datacenter
        names = {row.datacenter for row in self.gateways.values()}
        topology = Topology(1, tuple(name for name in RELAYS if name in names), BRANCHES)
        others = tuple(self._remote(here, name, topology) for name in sorted(names - {here}))
        peers = [peer for row in others if (peer := tunnel_peer(row, self.trust))]
        issued = gateway.leaf
        backend = ClusterEndpoint(HOST, self.backend.port)
        return MeshGatewaySnapshot(
            datacenter=here,
            domain="consul",
            trust_domain=DOMAIN,
            binds=(Bind("default", *gateway.address),),
            datacenters=others,
            servers=(LocalServer("s", backend),),
            services=(LocalService("web", (backend,)),),
            wan_federation=True,
            banner=Banner.READY,
            sources=FROM_LOOPBACK,
            splicer_directory=gateway.splicer_directory,
            http_proxy_file=self.proxy_file if here in BRANCHES else "",
            tunnels=GatewayTunnels(
                gateway.id,
                Leaf("mesh-gateway", issued.cert_pem, issued.private_key_pem) if issued else None,
                spokes=tuple(row for row in peers if here in RELAYS and row.name in BRANCHES),
                relays=tuple(row for row in peers if here in BRANCHES and row.name in RELAYS),
            ),
        )

    def _remote(self, here: str, name: str, topology: Topology) -> RemoteDatacenter:
        rows = [row for row in self.gateways.values() if row.datacenter == name]
        remote = RemoteDatacenter(
            name, (), (), topology.next_hops(here, name), here in RELAYS, is_checked=len(rows) > 1
        )
        if name in BRANCHES:
            tunnelled = tuple(TunnelledGateway(row.id, row.is_healthy) for row in rows)
            return replace(remote, is_branch=True, tunnelled=tunnelled)
        taps = tuple(ClusterEndpoint(HOST, row.tap.port) for row in rows)
        return replace(remote, gateways=taps, server_gateways=taps)

    async def attempt(self, through: Gateway, to: str, timeout_s: float = 30) -> Client | None:
        """Returns a connection to the service in a datacenter, or None if the only attempt fails."""
        try:
            client = await connect(
                through.address, self.backend.client_context, service_in(to), timeout_s
            )
        except OSError:
            return None
        self._stack.push_async_callback(client.close)
        return client

    async def call(self, through: Gateway, to: str, timeout_s: float = 40) -> Client:
        """Waits until the service in a datacenter accepts a connection."""
        return await until(partial(self.attempt, through, to, 3), f"a call to {to}", timeout_s, 0.1)

    def hostile_context(self, leaf: IssuedCert | None) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if leaf:
            (path := self._folder / "hostile.pem").write_text(leaf.cert_pem + leaf.private_key_pem)
            context.load_cert_chain(path)
        return context


async def works(client: Client | None) -> bool:
    with suppress(OSError):
        return client is not None and await client.request("hello") == "web:hello"
    return False


async def wait_until_cut(client: Client) -> None:
    async with asyncio.timeout(30):
        with suppress(ConnectionError, ssl.SSLError):
            await client.reader.read()


@asynccontextmanager
async def running_sites(folder: Path) -> AsyncIterator[TunnelGateways]:
    async with AsyncExitStack() as stack:
        source = HandSource()
        plane = await control_plane(source)
        stack.push_async_callback(plane.stop)
        sites = TunnelGateways(folder, stack, source, plane)
        await sites.backend.start(HOST)
        stack.push_async_callback(sites.backend.stop)
        yield sites
        assert plane.shared.refusals == 0
