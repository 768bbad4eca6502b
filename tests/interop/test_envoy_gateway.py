"""Two real Envoys as mesh gateways of two datacenters, driven by the control plane.

Everything on loopback: dc1 is 127.0.21.0/24, dc2 127.0.22.0/24.
"""

import asyncio
import contextlib
import dataclasses
import logging
import socket
import ssl
from collections.abc import AsyncIterator
from copy import replace
from pathlib import Path

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.dev.ports import free_port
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
from proconsul.mesh.envoy.resources import LISTENER, ResourceSet
from tests.interop.envoy_support import (
    FROM_LOOPBACK,
    Client,
    EnvoyProcess,
    HandSource,
    TlsEcho,
    connect,
    connect_when_ready,
    control_plane,
    envoy_binary,
    running_envoy,
    tls_echo,
)
from tests.support.control_plane import ControlPlane
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer, pytest.mark.ci]
TRUST = "11111111-2222-3333-4444-555555555555.consul"


@dataclasses.dataclass
class TwoGateways:
    source: HandSource
    plane: ControlPlane
    gateways: dict[str, tuple[str, int]]
    envoys: dict[str, EnvoyProcess]
    server: TlsEcho
    """The only server, of dc2. Also responds as service `web` of dc2."""

    def remote(self, *endpoints: ClusterEndpoint) -> RemoteDatacenter:
        own = endpoints or (ClusterEndpoint(*self.gateways["dc2"]),)
        return RemoteDatacenter("dc2", own, own)

    def dc1(self, **changes: object) -> MeshGatewaySnapshot:
        base = MeshGatewaySnapshot(
            datacenter="dc1",
            domain="consul",
            trust_domain=TRUST,
            binds=(Bind("default", *self.gateways["dc1"]),),
            sources=FROM_LOOPBACK,
            datacenters=(self.remote(),),
            wan_federation=True,
        )
        return replace(base, **changes)  # type: ignore[arg-type]

    def dc2(self) -> MeshGatewaySnapshot:
        backend = ClusterEndpoint("127.0.22.2", self.server.port)
        return MeshGatewaySnapshot(
            datacenter="dc2",
            domain="consul",
            trust_domain=TRUST,
            binds=(Bind("default", *self.gateways["dc2"]),),
            sources=FROM_LOOPBACK,
            servers=(LocalServer("Alpha", backend),),
            services=(LocalService("web", (backend,)),),
            wan_federation=True,
        )

    def set(self, snapshot: MeshGatewaySnapshot) -> None:
        self.source.set(
            f"gw-{snapshot.datacenter}",
            mesh_gateway_resources(snapshot, Assembly()),
        )

    async def dial(self, name: str) -> Client:
        return await connect_when_ready(self.gateways["dc1"], self.server.client_context, name)


@contextlib.asynccontextmanager
async def world(folder: Path) -> AsyncIterator[TwoGateways]:
    envoy_binary()
    names = ["server.dc2.consul", "alpha.server.dc2.consul", f"web.default.dc2.internal.{TRUST}"]
    server = tls_echo("alpha", names, folder)
    await server.start("127.0.22.2")
    source = HandSource()
    plane = await control_plane(source)
    gateways = {
        "dc1": ("127.0.21.1", free_port("127.0.21.1")),
        "dc2": ("127.0.22.1", free_port("127.0.22.1")),
    }
    port = plane.ports[0]
    async with contextlib.AsyncExitStack() as stack:
        envoys = {
            dc: await stack.enter_async_context(running_envoy(f"gw-{dc}", port, folder))
            for dc in gateways
        }
        built = TwoGateways(source, plane, gateways, envoys, server)
        try:
            yield built
        finally:
            await built.plane.stop()
            await server.stop()


async def listed(envoy: EnvoyProcess, name: str, wanted: bool) -> None:
    """Wait until Envoy has (or no longer has) what `name` is part of, as listener and cluster."""
    is_service = ".default." in name  # the listener does not name services
    listeners = () if is_service else ("/config_dump?resource=dynamic_listeners",)
    for path in (*listeners, "/clusters"):
        await envoy.shows(path, name, is_present=wanted)


async def stats_of(envoy: EnvoyProcess, prefix: str) -> dict[str, int]:
    lines = (await envoy.admin_get(f"/stats?filter=^{prefix}")).splitlines()
    found = (line.removeprefix(f"{prefix}.").split(": ") for line in lines if prefix in line)
    return {name: int(value) for name, value in found if value.isdigit()}


async def test_traffic_by_every_name_and_refusal_of_others(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        w.set(w.dc1())
        w.set(w.dc2())
        for name in (
            "server.dc2.consul",
            "alpha.server.dc2.consul",
            "ALPHA.server.dc2.consul",
            f"web.default.dc2.internal.{TRUST}",
        ):
            client = await w.dial(name)
            assert await client.request("hello") == "alpha:hello"
            await client.close()
        print(f"Envoy resident: {w.envoys['dc1'].resident_kib() / 1024:.0f} MiB")
        # Names of clusters that exist, but are nobody's to name; and a name of nothing.
        for name in ("dc2.internal." + TRUST, "local_agent", "example.com"):
            with pytest.raises((OSError, ssl.SSLError)):
                await connect(w.gateways["dc1"], w.server.client_context, name)
        assert set(w.source.tokens) == {"a-token"}


async def test_flowing_connection_survives_changes_and_restart_of_the_control_plane(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        w.set(w.dc1())
        w.set(w.dc2())
        client = await w.dial("server.dc2.consul")

        # Another datacenter appears, reached through dc2's gateway: its names get their chain.
        more = RemoteDatacenter("dc3", w.remote().gateways, w.remote().gateways)
        w.set(w.dc1(datacenters=(w.remote(), more)))
        envoy = w.envoys["dc1"]
        await listed(envoy, "server.dc3.consul", True)
        assert await client.request("1") == "alpha:1"

        # dc2 gets a second gateway, in front of the first: endpoints alone change.
        second = ClusterEndpoint("127.0.22.9", w.gateways["dc2"][1])
        w.set(w.dc1(datacenters=(w.remote(*w.remote().gateways, second), more)))
        await envoy.shows("/clusters", "127.0.22.9:")
        assert await client.request("2") == "alpha:2"

        # A mere reordering is no change.
        pushes = w.plane.shared.pushes
        w.set(w.dc1(datacenters=(more, w.remote(second, *w.remote().gateways))))
        await asyncio.sleep(0.1)
        assert w.plane.shared.pushes == pushes

        # dc3 goes: chain first, then its clusters.
        w.set(w.dc1())
        await listed(envoy, "server.dc3.consul", False)
        assert await client.request("3") == "alpha:3"

        # The agent restarts: Envoys come back with what they have, and get only their endpoints again.
        port = w.plane.ports[0]
        await w.plane.stop()
        assert await client.request("4") == "alpha:4"
        w.plane = await control_plane(w.source, port)
        await eventually(
            lambda: w.plane.shared.pushes >= 2, "both Envoys are back", interval_s=0.01
        )
        await asyncio.sleep(0.2)
        assert w.plane.shared.pushes == w.plane.streams == 2
        assert await client.request("5") == "alpha:5"
        w.set(w.dc1(datacenters=(w.remote(), more)))
        await listed(envoy, "server.dc3.consul", True)
        assert await client.request("6") == "alpha:6"
        stats = await stats_of(envoy, "listener_manager")
        assert stats["listener_in_place_updated"] == stats["listener_modified"] == 3
        assert stats["lds.update_rejected"] == stats["total_listeners_draining"] == 0
        await client.close()


async def test_refused_configuration_is_logged_once_and_changes_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(snapshot: MeshGatewaySnapshot) -> ResourceSet:
        good = mesh_gateway_resources(snapshot, Assembly())
        invalid = Listener(address={"socket_address": {"address": "no IP"}}).SerializeToString()
        listeners = {
            name: replace(resource, version="broken", body=resource.body + invalid)
            for name, resource in good.of_type(LISTENER).items()
        }
        return ResourceSet({**good.by_type, LISTENER: listeners})

    async with world(tmp_path) as w:
        w.set(w.dc1())
        w.set(w.dc2())
        client = await w.dial("server.dc2.consul")
        with caplog.at_level(logging.WARNING, "proconsul.envoy"):
            w.source.set("gw-dc1", broken(w.dc1()))
            await eventually(lambda: w.plane.shared.refusals == 1, "the NACK", interval_s=0.01)
            w.source.set("gw-dc1", broken(w.dc1()))
            await asyncio.sleep(0.2)
        assert w.plane.shared.refusals == 1
        assert sum("refused" in record.message for record in caplog.records) == 1
        assert await client.request("still") == "alpha:still"
        again = await w.dial("server.dc2.consul")
        assert await again.request("here") == "alpha:here"
        w.set(w.dc1(services=(LocalService("x", (ClusterEndpoint("127.0.21.9", 1),)),)))
        envoy = w.envoys["dc1"]
        await listed(envoy, "x.default.dc1", True)
        await client.close()
        await again.close()


async def test_heals_with_two_dead_gateways_of_three(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        # One gateway refuses; one blackholes: its backlog is full, so it drops every SYN.
        with socket.socket() as hole, contextlib.ExitStack() as fillers:
            hole.bind(("127.0.22.7", 0))
            hole.listen(0)
            for _ in range(4):
                filler = fillers.enter_context(socket.socket())
                filler.setblocking(False)
                filler.connect_ex(hole.getsockname())
            dead = ClusterEndpoint("127.0.22.8", free_port("127.0.22.8"))
            silent = ClusterEndpoint(*hole.getsockname())
            w.set(w.dc2())
            alive = w.remote().gateways[0]
            w.set(w.dc1(datacenters=(w.remote(alive, dead, silent),)))
            for number in range(6):
                client = await w.dial("server.dc2.consul")
                assert await client.request(str(number)) == f"alpha:{number}"
                await client.close()


async def test_only_gateway_back_from_the_dead_is_used_although_reported_critical(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        w.set(w.dc2())
        port = free_port("127.0.22.5")
        # dc1's view: the only gateway of dc2 is a server that is down, reported critical.
        w.set(w.dc1(datacenters=(w.remote(ClusterEndpoint("127.0.22.5", port, healthy=False)),)))
        context = w.server.client_context
        await w.envoys["dc1"].ready()
        for _ in range(3):
            with pytest.raises((OSError, ssl.SSLError, TimeoutError)):
                await connect(w.gateways["dc1"], context, "server.dc2.consul", 1)
        revived = TlsEcho("revived", w.server.server_context, context)
        await revived.start("127.0.22.5", port)
        client = await w.dial("server.dc2.consul")
        assert await client.request("hi") == "revived:hi"
        await client.close()
        await revived.stop()


async def test_raft_passes_no_gateway_whatever_else_the_client_offers(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        w.set(w.dc1())
        w.set(w.dc2())
        context = w.server.client_context
        rpc = "consul/rpc-multi"
        for name in (
            "server.dc2.consul",
            "alpha.server.dc2.consul",
            f"web.default.dc2.internal.{TRUST}",
        ):
            context.set_alpn_protocols([rpc])
            await (await w.dial(name)).close()
            for offer in (
                ["consul/raft"],
                [rpc, "consul/raft"],
                ["consul/raft-forwarding", rpc],
            ):
                context.set_alpn_protocols(offer)
                with pytest.raises((ConnectionError, ssl.SSLError)):
                    await connect(w.gateways["dc2"], context, name)


async def test_a_gateway_neither_reads_nor_alters_what_it_carries(tmp_path: Path) -> None:
    """The gateways have no key, and a relay between them sees the same bytes as they do."""
    seen = bytearray()
    flips = 0

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                seen.extend(data)
                writer.write(data[:-1] + bytes([data[-1] ^ flips]))

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(*w.gateways["dc2"])
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async with await asyncio.start_server(relay, "127.0.22.9") as tap, world(tmp_path) as w:
        w.set(w.dc2())
        context = w.server.client_context
        await (await connect_when_ready(w.gateways["dc2"], context, "server.dc2.consul")).close()
        w.set(w.dc1(datacenters=(w.remote(ClusterEndpoint(*tap.sockets[0].getsockname())),)))
        client = await w.dial("server.dc2.consul")
        assert await client.request("confidential") == "alpha:confidential"
        assert b"server.dc2.consul" in seen
        assert b"confidential" not in seen
        for envoy in w.envoys.values():
            assert '"private_key"' not in await envoy.admin_get("/config_dump")
        flips = 1
        with contextlib.suppress(OSError):
            assert not await client.request("altered")
        await client.close()
