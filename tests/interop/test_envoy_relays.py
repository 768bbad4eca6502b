"""Real gateways of three datacenters, each with its own opinion about the relays (docs/design/tunnels.md)."""

import asyncio
import itertools
import math
import re
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import equals
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.federation.topology import Topology
from proconsul.federation.transport.routes import next_hop
from proconsul.mesh.envoy import clusters, link_checks, relays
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
from tests.interop.envoy_support import (
    FROM_LOOPBACK,
    Client,
    EnvoyProcess,
    HandSource,
    connect,
    connect_when_ready,
    control_plane,
    running_envoy,
    tls_echo,
)
from tests.interop.test_envoy_gateway import TRUST
from tests.support.waiting import until

pytestmark = [pytest.mark.peer, pytest.mark.deadline(120), pytest.mark.ci]
NAMES = ("s.server.c.consul", f"web.default.c.internal.{TRUST}")
EVERYBODY = Topology(1, ("a", "b"))


class Triangle:
    """The datacenters a, b and c. Only c has a server and a service."""

    def __init__(self, folder: Path) -> None:
        self.source = HandSource()
        self.backend = tls_echo("c", list(NAMES), folder)
        self.addresses = {name: ("127.0.0.1", free_port()) for name in ("a", "b", "c", "nowhere")}
        self.envoys: dict[str, EnvoyProcess] = {}
        self.host = "127.0.0.1"
        self.options = ProxyOptions()
        self.more_binds: dict[str, list[Bind]] = {}

    def configure(self, name: str, topology: Topology, c_at: str = "c") -> None:
        """`c_at` is whose address this gateway has for c."""
        others = []
        backend = ClusterEndpoint("127.0.0.1", self.backend.port)
        for other in sorted({*"abc"} - {name}):
            gateways = (
                ClusterEndpoint(self.host, self.addresses[c_at if other == "c" else other][1]),
            )
            hops = topology.next_hops(name, other) if topology.relays else ()
            others.append(
                RemoteDatacenter(other, gateways, gateways, hops, name in topology.relays)
            )
        binds = (Bind("default", *self.addresses[name]), *self.more_binds.get(name, ()))
        snapshot = MeshGatewaySnapshot(
            name, "consul", TRUST, binds, tuple(others),
            (LocalServer("s", backend),), (LocalService("web", (backend,)),), True, banner=Banner.READY,
            sources=FROM_LOOPBACK,
        )  # fmt: skip
        resources = mesh_gateway_resources(snapshot, Assembly())
        self.source.set(name, apply_options(resources, self.options, Assembly()))

    async def takes(self, hop: str, source: str = "a") -> None:
        """Waits until a gateway's route to c is through `hop`."""
        clock = asyncio.get_running_loop().time
        await until(
            lambda: next_hop(self.addresses[source], "c", "consul", EVERYBODY, clock() + 30),
            timeout_s=math.inf,
            interval_s=0.02,
            accept=equals(hop),
        )

    async def has_checked(self, name: str) -> None:
        """Waits until no cluster of a gateway waits for its first checks."""
        await self.envoys[name].shows("/stats?filter=warming", "clusters: 0")

    async def calls(self) -> list[Client]:
        """Returns a connection from a to each name of c, once all three gateways have started."""
        for envoy in self.envoys.values():
            await envoy.ready()
        context = self.backend.client_context
        return [await connect_when_ready(self.addresses["a"], context, name) for name in NAMES]

    async def dials(self) -> int:
        """Returns how often the gateways of a and b have dialled for the service, checks included."""
        stats = [
            await self.envoys[name].admin_get("/stats?filter=upstream_cx_total") for name in "ab"
        ]
        return sum(map(int, re.findall(r"[.~]c\.internal\S+: (\d+)", "".join(stats))))


def _relay_first(_: Topology, source: str, destination: str) -> tuple[str, ...]:
    return *{"a", "b"} - {source, destination}, destination


@pytest.fixture
async def triangle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Triangle]:
    monkeypatch.setattr(link_checks, "FAILING_INTERVAL_S", 0.2)
    monkeypatch.setattr(link_checks, "IDLE_INTERVAL_S", 0.2)
    world = Triangle(tmp_path)
    async with AsyncExitStack() as stack:
        await world.backend.start("127.0.0.1")
        stack.push_async_callback(world.backend.stop)
        plane = await control_plane(world.source)
        stack.push_async_callback(plane.stop)
        for name in "abc":
            world.configure(name, Topology())
            world.envoys[name] = await stack.enter_async_context(
                running_envoy(name, plane.ports[0], tmp_path)
            )
        yield world
        assert plane.shared.refusals == 0


async def test_connections_outlast_the_setting_and_the_return_from_a_detour(
    triangle: Triangle,
) -> None:
    clients = await triangle.calls()
    hub = Topology(1, ("b",))
    triangle.configure("b", hub)
    triangle.configure("a", hub, c_at="nowhere")
    await triangle.takes("b")
    clients += await triangle.calls()
    triangle.configure("a", hub)
    await triangle.takes("c")
    for client in clients:
        assert await client.request("hello") == "c:hello"
        await client.close()


async def test_a_relay_with_a_host_name_and_two_addresses_logs_calls_but_no_checks(
    triangle: Triangle, tmp_path: Path
) -> None:
    log = tmp_path / "access.log"
    hub = Topology(1, ("b",), ("a",))
    logs = AccessLogs(
        enabled=True, type="file", path=str(log), text_format="%REQUESTED_SERVER_NAME%"
    )
    triangle.host = "localhost"
    triangle.options = ProxyOptions(logs=logs, keepalive={clusters.TCP_KEEPIDLE: 9})
    triangle.more_binds["b"] = [Bind("another", "127.0.0.2", free_port())]
    for name in "cba":
        triangle.configure(name, hub)
    await triangle.takes("b")
    for client in await triangle.calls():
        assert await client.request("hello") == "c:hello"
        await client.close()
    for envoy in triangle.envoys.values():  # this flushes the log
        envoy.process.terminate()
        await asyncio.to_thread(envoy.process.wait)
    lines = log.read_text().splitlines()
    # The test may have asked for the route before its gateway had the setting.
    assert {line for line in lines if not line.startswith("route.")} == {*NAMES}
    assert all(lines.count(name) >= 3 for name in NAMES)


async def test_a_full_relay_refuses_further_calls_and_keeps_the_open_ones(
    triangle: Triangle, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = Topology(1, ("b",), ("a",))
    context = triangle.backend.client_context
    triangle.configure("a", hub)
    monkeypatch.setattr(clusters, "CONNECTIONS_MAX", 5)
    monkeypatch.setattr(relays, "CHECKS_RESERVED", 3)
    triangle.configure("b", hub)
    await triangle.takes("b")
    await triangle.has_checked("a")
    clients = await triangle.calls() + await triangle.calls()
    with pytest.raises(OSError):  # noqa: PT011 - a reset or an end of the stream
        await connect(triangle.addresses["a"], context, NAMES[1])
    await asyncio.sleep(3 * link_checks.FAILING_INTERVAL_S)
    for client in clients:
        assert await client.request("hello") == "c:hello"
        await client.close()


async def test_a_call_passes_no_gateway_twice_even_while_all_checks_are_outdated(
    triangle: Triangle, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each of a and b is a relay, and believes that it reaches the dead c only through the other."""
    for client in await triangle.calls():  # so that the first checks pass
        await client.close()
    for name in "ab":
        triangle.configure(name, EVERYBODY)
        await triangle.takes("c", name)
        await triangle.has_checked(name)
    monkeypatch.setattr(link_checks, "FAILING_INTERVAL_S", 3600)
    monkeypatch.setattr(link_checks, "IDLE_INTERVAL_S", 3600)
    monkeypatch.setattr(Topology, "next_hops", _relay_first)
    for name, other in itertools.permutations("ab"):
        triangle.configure(name, EVERYBODY)
        await triangle.takes(other, name)
        await triangle.has_checked(name)
    triangle.envoys["c"].process.kill()
    triangle.envoys["c"].process.wait()
    before = await triangle.dials()
    context = triangle.backend.client_context
    calls = [
        asyncio.wait_for(connect(triangle.addresses[name], context, NAMES[1]), 5)
        for name in "ab" * 10
    ]
    assert all(
        isinstance(end, OSError) for end in await asyncio.gather(*calls, return_exceptions=True)
    )
    assert 20 <= await triangle.dials() - before <= 20 * 6


async def test_no_call_loops_while_the_gateways_change_to_contradictory_settings(
    triangle: Triangle, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until the first check of the silent c ends, Envoy uses its old cluster with the new endpoints."""
    for client in await triangle.calls():
        await client.close()
    triangle.envoys["c"].process.send_signal(signal.SIGSTOP)
    monkeypatch.setattr(Topology, "next_hops", _relay_first)
    before = await triangle.dials()
    for name in "ab":
        triangle.configure(name, EVERYBODY)
    for _ in range(10):
        await asyncio.sleep(0.1)
        with suppress(OSError):
            async with asyncio.timeout(0.2):
                await connect(triangle.addresses["a"], triangle.backend.client_context, NAMES[1])
    triangle.envoys["c"].process.kill()
    assert await triangle.dials() - before <= 10 * 6


@pytest.mark.parametrize(
    ("belief", "c_at"), [(Topology(2, ("a",), ("b",)), "c"), (Topology(1, ("b",)), "a")]
)
async def test_no_route_leads_through_a_gateway_that_would_send_it_back(
    triangle: Triangle, belief: Topology, c_at: str
) -> None:
    triangle.configure("a", Topology(1, ("b",), ("a",)))
    triangle.configure("b", Topology(1, ("b",)))
    await triangle.takes("b")
    triangle.configure("b", belief, c_at)
    await triangle.takes("")
    with pytest.raises(OSError):  # noqa: PT011 - a reset or an end of the stream
        await connect(triangle.addresses["a"], triangle.backend.client_context, NAMES[1])
    assert await triangle.dials() < 1000
