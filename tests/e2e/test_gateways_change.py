"""Gateways and servers of a secondary come and go, settings are reloaded: noticed everywhere."""

import json
import signal
import statistics
import time
from collections.abc import Iterator

import pytest

from proconsul.dev import proof
from proconsul.dev.agent_config import write_config
from proconsul.dev.spec import DatacenterSpec, Host, WorldSpec
from proconsul.dev.waiting import Missing
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import (
    HEALED_S,
    LEAVE_S,
    QUIET_MACHINE,
    envoy_endpoints,
    envoys_agree,
    federation_status,
    leader_of,
    measured,
    nothing_exchanged,
    proven,
    status_row,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timed]

LATENCY_MS_MAX = 350
ROUNDS = 9


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    """Three servers in the secondary."""
    spec = WorldSpec((DatacenterSpec("dc1"), DatacenterSpec("dc2", servers=3)))
    with worlds(spec) as world:
        proven("three servers in the secondary: whole", proof.whole, world)
        yield world
        nothing_exchanged(world)


@pytest.fixture(autouse=True)
def _whole_before(world: World) -> None:
    proof.whole(world, HEALED_S)


def test_second_and_third_gateway_are_noticed_everywhere_and_their_loss(world: World) -> None:
    for datacenter in ("dc2", "dc2", "dc1"):
        added = world.add_gateway(datacenter)
        measured(f"{added.label} is in every Envoy", lambda: envoys_agree(world))
        proven("federation states everywhere", proof.federation_states, world)
    first = world.gateways("dc2")[0]
    world.kill_host(first)
    world.hosts.remove(first)
    measured("its loss is in every Envoy", lambda: envoys_agree(world))
    proven("and all works without the first gateway", proof.kv, world)
    world.hosts.append(first)
    world.start_host(first)
    measured("its return is in every Envoy", lambda: envoys_agree(world))


@pytest.mark.parametrize(("there", "here"), [("dc1", "dc2"), ("dc2", "dc1")])
def test_a_registered_gateway_is_in_the_others_envoy(world: World, there: str, here: str) -> None:
    owner = world.gateways(there)[0]
    watcher = world.gateways(here)[0]
    cluster = f"server.{there}.consul"
    api = world.api(owner)
    took = []
    for round_number in range(ROUNDS):
        port = 18000 + round_number
        address = f"{owner.wan}:{port}"

        def is_there(address: str = address) -> None:
            if address not in envoy_endpoints(world, watcher, cluster):
                raise Missing(f"{address} is not in {cluster}")

        def is_gone(address: str = address) -> None:
            if address in envoy_endpoints(world, watcher, cluster):
                raise Missing(f"{address} is still in {cluster}")

        started = time.monotonic()
        api.put("/v1/agent/service/register", _gateway(owner, port))
        measured(f"{address} is in the Envoy of {here}", is_there)
        took.append((time.monotonic() - started) * 1000)
        api.put(f"/v1/agent/service/deregister/extra-{port}")
        measured(f"{address} is gone from the Envoy of {here}", is_gone)
    median = statistics.median(took)
    print(f"[measured] gateway of {there} in the Envoy of {here}: median {median:.0f} ms,"
          f" {min(took):.0f} to {max(took):.0f}")  # fmt: skip
    if QUIET_MACHINE:
        assert median <= LATENCY_MS_MAX


def _gateway(owner: Host, port: int) -> dict[str, object]:
    return {
        "ID": f"extra-{port}",
        "Name": "mesh-gateway",
        "Kind": "mesh-gateway",
        "Address": owner.lan,
        "Port": port,
        "Meta": {"consul-wan-federation": "1"},
        "TaggedAddresses": {
            "lan": {"Address": owner.lan, "Port": port},
            "wan": {"Address": owner.wan, "Port": port},
        },
    }


def test_leader_of_three_is_killed(world: World) -> None:
    servers = world.servers("dc2")
    leader = leader_of(world, "dc2")
    world.kill_host(leader)
    world.hosts.remove(leader)
    proven("a new leader, and KV both ways", proof.kv, world)
    measured("the new leader replicates", lambda: _replicates(world, servers, leader))
    world.hosts.append(leader)
    world.hosts.sort(key=lambda host: (host.dc_number, not host.is_server, host.number))
    world.start_agent(leader)
    proven("whole with the killed leader back", proof.whole, world)


def _replicates(world: World, servers: list[Host], lost: Host) -> None:
    for server in servers:
        if server is lost:
            continue
        report = federation_status(world, server)
        replication = report["Replication"] or {}
        if report["Leader"] and replication.get("Running") and not replication["LastError"]:
            if replication["LagStates"]:
                raise Missing(f"lag of {replication['LagStates']} states")
            return
    raise Missing("no server is a leader that replicates without error")


def test_server_leaves_gracefully_and_rejoins(world: World) -> None:
    server = world.servers("dc2")[-1]
    world.api(server, LEAVE_S).put("/v1/agent/leave")
    assert world.agent(server).wait(LEAVE_S), "it did not end"
    world.hosts.remove(server)
    name = f"{server.name}.dc2"

    def left() -> None:
        for other in world.servers():
            status = proof.wan_members(world, other).get(name, 3)
            if status != 3:
                raise Missing(f"{name} has status {status} at {other.label}")
        peers = world.api(world.servers("dc2")[0]).get("/v1/status/peers")
        if len(peers) != 2:
            raise Missing(f"peers of dc2: {peers}")

    measured("its leave is known everywhere", left)
    proven("KV without it", proof.kv, world)
    world.hosts.append(server)
    world.hosts.sort(key=lambda host: (host.dc_number, not host.is_server, host.number))
    world.start_agent(server)
    proven("it is back everywhere", proof.whole, world)


def test_primary_gateways_are_reloaded(world: World) -> None:
    """A wrong address that a server started with is corrected by SIGHUP, without a restart."""
    server = world.servers("dc2")[0]
    path = world.directory / server.label / "agent.json"
    config = json.loads(path.read_text())
    right = config["primary_gateways"]
    wrong = f"{world.gateways('dc1')[0].wan}:8444"
    config["primary_gateways"] = [*right, wrong]
    write_config(path, config)
    world.agent(server).signal(signal.SIGHUP)

    def reloaded() -> None:
        text = world.agent(server).log.read_text()
        if wrong not in text:
            raise Missing("the log does not tell of the new fallback addresses")
        known = status_row(federation_status(world, server), "dc1")["Gateways"]
        if wrong not in {gateway["Address"] for gateway in known}:
            raise Missing(f"federation status has {known}")

    measured("new primary_gateways are used after SIGHUP", reloaded)
    config["primary_gateways"] = right
    write_config(path, config)
    world.agent(server).signal(signal.SIGHUP)

    def restored() -> None:
        rows = status_row(federation_status(world, server), "dc1")["Gateways"]
        if wrong in {gateway["Address"] for gateway in rows}:
            raise Missing("the wrong address is still there")

    measured("the wrong address is gone after SIGHUP", restored)
    proven("and all is whole", proof.whole, world)
