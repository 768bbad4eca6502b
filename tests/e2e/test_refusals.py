"""What does not work says which hop fails and why: datacenter, gateway, server."""

import signal
from collections.abc import Iterator

import pytest

from proconsul.dev import proof
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import Host, world_spec
from proconsul.dev.waiting import Missing
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import (
    HEALED_S,
    failing_row,
    gateways_pass,
    measured,
    nothing_exchanged,
    proven,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    with worlds(world_spec(2)) as world:
        proven("whole", proof.whole, world)
        proof.isolated(world)
        yield world
        nothing_exchanged(world)


@pytest.fixture(autouse=True)
def _whole_before(world: World) -> None:
    proof.whole(world, HEALED_S)
    gateways_pass(world)  # otherwise the previous failure may be named as the cause


def _named(world: World, here: Host, datacenter: str, causes: set[str]) -> None:
    row = failing_row(world, here, datacenter)
    if row["Reachable"] or row["Cause"] not in causes:
        raise Missing(f"{row.get('Hop')}: {row.get('Cause')}: {row.get('Reason')}")
    print(f"[reason] {row['Hop']} fails ({row['Cause']}): {row['Reason']}")
    print(f"[remedy] {row['Remedy']}")


def test_unknown_datacenter(world: World) -> None:
    api = world.api(world.host("dc1-s1"))
    status, _, body = api.request("GET", "/v1/kv/x?dc=nowhere")
    assert (status, body.decode().strip()) == (500, "No path to datacenter")


def test_no_gateway_at_home(world: World) -> None:
    here = world.host("dc1-s1")
    gateway = world.host("dc1-g1")
    world.kill_host(gateway)
    measured(
        "primary without gateway: named",
        lambda: _named(world, here, "dc2", {"gateway-refused"}),
    )
    world.start_host(gateway)
    proven("whole again", proof.whole, world)


def test_local_envoy_is_down(world: World) -> None:
    here = world.host("dc1-s1")
    gateway = world.host("dc1-g1")
    world.envoy(gateway).kill()
    measured(
        "dead local Envoy: named",
        lambda: _named(world, here, "dc2", {"gateway-refused"}),
    )
    world.start_envoy(gateway)
    proven("whole again", proof.whole, world)


def test_local_envoy_hangs(world: World) -> None:
    here = world.host("dc1-s1")
    gateway = world.host("dc1-g1")
    world.envoy(gateway).signal(signal.SIGSTOP)
    measured("hung local Envoy: named", lambda: _named(world, here, "dc2", {"gateway-silent"}))
    world.envoy(gateway).signal(signal.SIGCONT)
    proven("whole again", proof.whole, world)


@pytest.mark.parametrize(
    ("gateway", "cause"),
    [("dc1-g1", "gateway-silent"), ("dc2-g1", "remote-gateway-unreachable")],
    ids=["local", "remote"],
)
def test_gateway_drops_packets(world: World, gateway: str, cause: str) -> None:
    here = world.host("dc1-s1")
    there = world.host(gateway)
    assert isinstance(world.network, NetnsNetwork)
    for direction in ("in", "out"):
        world.network.cut(there, direction, on=True)
    measured("silent gateway: named", lambda: _named(world, here, "dc2", {cause}))
    for direction in ("in", "out"):
        world.network.cut(there, direction, on=False)
    proven("whole again", proof.whole, world)


def test_remote_envoy_is_down(world: World) -> None:
    here = world.host("dc1-s1")
    gateway = world.host("dc2-g1")
    world.envoy(gateway).kill()
    measured(
        "dead remote Envoy: named",
        lambda: _named(world, here, "dc2", {"remote-gateway-unreachable", "gateway-lacks-route"}),
    )
    world.start_envoy(gateway)
    proven("whole again", proof.whole, world)


def test_remote_server_is_down(world: World) -> None:
    here = world.host("dc2-s1")
    server = world.host("dc1-s1")
    world.agent(server).kill()
    measured(
        "dead remote server: named",
        lambda: _named(world, here, "dc1", {"remote-servers-unreachable", "server-down"}),
    )
    world.start_agent(server)
    proven("whole again", proof.whole, world)
