"""Real gateways of the spokes a and z, and of their relays p and q (docs/design/tunnels.md)."""

import asyncio
import math
import re
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import equals
from proconsul.domain.federation.gateway_banner import client_hello
from proconsul.domain.federation.topology import Topology
from proconsul.federation.transport.routes import next_hop
from proconsul.mesh.envoy import link_checks, relays
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.mesh_gateway import mesh_gateway_resources
from tests.interop.envoy_support import (
    Client,
    EnvoyProcess,
    HandSource,
    connect,
    connect_when_ready,
    control_plane,
    running_envoy,
    tls_echo,
)
from tests.support.relay_support import LOOPBACK, gateway_snapshot
from tests.support.simulation.envoy import MARK
from tests.support.waiting import until

pytestmark = [pytest.mark.peer, pytest.mark.deadline(120), pytest.mark.ci]
NAMES = ("s.server.z.consul", "web.default.z.internal.t.consul")
ONE = Topology(1, ("p",), ("a", "new", "z"))
TWO = Topology(2, ("p", "q"), ONE.spokes)


class Square:
    def __init__(self, folder: Path) -> None:
        self.source = HandSource()
        self.backend = tls_echo("z", list(NAMES), folder)
        self.ports = {name: free_port() for name in "apqz"}
        self.entrance = LOOPBACK, self.ports["a"]
        self.envoys: dict[str, EnvoyProcess] = {}

    def configure(self, names: str, topology: Topology, **ports: int) -> None:
        """`ports` are further or wrong addresses that these gateways have for others."""
        for name in names:
            snapshot = gateway_snapshot(name, topology, self.ports | ports, self.backend.port)
            self.source.set(name, mesh_gateway_resources(snapshot, Assembly()))

    async def takes(self, relay: str) -> None:
        """Waits until this is the last relay on the route from a to z."""
        clock = asyncio.get_running_loop().time
        await until(
            lambda: next_hop(self.entrance, "z", "consul", TWO, clock() + 2),
            timeout_s=math.inf,
            interval_s=0.05,
            accept=equals(relay),
        )

    async def calls(self) -> list[Client]:
        context = self.backend.client_context
        return [await connect_when_ready(self.entrance, context, name) for name in NAMES]

    async def keeps_serving(self) -> None:
        """Makes calls for longer than Envoy's drain time. None is repeated."""
        for name in NAMES * 40:
            await finish([await connect(self.entrance, self.backend.client_context, name)])
            await asyncio.sleep(0.015)

    async def count(self, name: str, pattern: str) -> int:
        statistics = await self.envoys[name].admin_get(f"/stats?filter={pattern}")
        return sum(map(int, re.findall(r"(?m)^\S+\.\S+: (\d+)$", statistics)))


async def finish(clients: list[Client]) -> None:
    for client in clients:
        assert await client.request("hello") == "z:hello"
        await client.close()


@pytest.fixture
async def square(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Square]:
    """The gateways start when the test configures them."""
    monkeypatch.setattr(link_checks, "FAILING_INTERVAL_S", 0.3)
    monkeypatch.setattr(link_checks, "IDLE_INTERVAL_S", 0.3)
    world = Square(tmp_path)
    async with AsyncExitStack() as stack:
        await world.backend.start(LOOPBACK)
        stack.push_async_callback(world.backend.stop)
        plane = await control_plane(world.source)
        stack.push_async_callback(plane.stop)
        for name in world.ports:
            world.envoys[name] = await stack.enter_async_context(
                running_envoy(name, plane.ports[0], tmp_path, drains_quickly=True)
            )
        yield world
        assert plane.shared.refusals == 0


async def test_the_first_relay_passes_calls_to_the_second_but_never_gets_them_back(
    square: Square,
) -> None:
    square.configure("aqz", TWO)
    square.configure("p", TWO, z=square.ports["a"])
    await square.takes("q")
    await square.envoys["a"].shows("/clusters", "failed_active_hc", is_present=False)
    await finish(await square.calls())
    square.configure("q", TWO, z=square.ports["p"])
    await square.takes("")
    dials = "z.internal.*upstream_cx_total"
    for marks, expected in ((1, 0), (2, 1), (3, 0)):
        before = sum([await square.count(name, dials) for name in "pq"])
        reader, writer = await asyncio.open_connection(LOOPBACK, square.ports["p"])
        writer.write(MARK * marks + client_hello(NAMES[1]))
        await asyncio.gather(reader.read(), return_exceptions=True)
        writer.close()
        assert sum([await square.count(name, dials) for name in "pq"]) - before == expected


@pytest.mark.nightly
async def test_no_call_fails_while_relays_and_spokes_come_and_go(square: Square) -> None:
    square.configure("apqz", ONE)
    for envoy in square.envoys.values():
        await envoy.ready()
    clients = await square.calls()
    for topology, joined in ((TWO, {}), (TWO, {"new": free_port()}), (ONE, {})):
        square.configure("apqz", topology, **joined)
        await square.keeps_serving()
        clients += await square.calls()
    await finish(clients)


@pytest.mark.nightly
async def test_calls_pass_relays_that_fail_all_checks_of_the_link_as_older_ones_do(
    square: Square, monkeypatch: pytest.MonkeyPatch
) -> None:
    square.configure("pqz", TWO)
    monkeypatch.setattr(relays, "LINK_NAME", "unknown")
    square.configure("a", TWO)
    await square.takes("p")
    await finish(await square.calls())
    square.envoys["p"].process.kill()
    await square.takes("q")
    await finish(await square.calls())


@pytest.mark.nightly
async def test_a_spoke_leaves_a_frozen_relay(square: Square) -> None:
    square.configure("apqz", TWO)
    await square.takes("p")
    square.envoys["p"].process.send_signal(signal.SIGSTOP)
    await square.takes("q")
    await until(
        lambda: square.count("a", "checked.*membership_healthy"),
        timeout_s=math.inf,
        interval_s=0.2,
        accept=equals(0),
    )
    await finish(await square.calls())


@pytest.mark.nightly
async def test_failed_checks_close_no_connection_that_has_no_other_route(square: Square) -> None:
    square.configure("apqz", ONE)
    clients = await square.calls()
    square.envoys["z"].process.send_signal(signal.SIGSTOP)
    await until(
        lambda: square.count("p", "transit.*z.*membership_healthy"),
        timeout_s=math.inf,
        interval_s=0.2,
        accept=equals(0),
    )
    square.envoys["z"].process.send_signal(signal.SIGCONT)
    await finish(clients)


@pytest.mark.nightly
async def test_failed_checks_close_no_connection_through_the_last_relay(square: Square) -> None:
    square.configure("aqz", TWO)
    await square.takes("q")
    healthy = "relays.(checked|last).*membership_healthy"
    await until(
        lambda: square.count("a", healthy),
        timeout_s=math.inf,
        interval_s=0.2,
        accept=equals(len(NAMES)),
    )
    clients = await square.calls()
    square.envoys["q"].process.send_signal(signal.SIGSTOP)
    await until(
        lambda: square.count("a", healthy), timeout_s=math.inf, interval_s=0.2, accept=equals(0)
    )
    square.envoys["q"].process.send_signal(signal.SIGCONT)
    await finish(clients)


@pytest.mark.nightly
async def test_no_call_fails_when_the_relays_change_places(square: Square) -> None:
    square.configure("apqz", TWO)
    for envoy in square.envoys.values():
        await envoy.ready()
    await until(
        lambda: square.count("a", "checked.*membership_healthy"),
        timeout_s=math.inf,
        interval_s=0.2,
        accept=lambda count: count >= len(NAMES),
    )
    clients = await square.calls()
    for topology in (Topology(3, ("q", "p"), TWO.spokes), TWO):
        square.configure("apqz", topology)
        await square.keeps_serving()
        await square.takes(topology.relays[0])
        clients += await square.calls()
    await finish(clients)
