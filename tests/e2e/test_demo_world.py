"""The world of `make demo`: every one of its proofs as a test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from proconsul.testing import peers
from proconsul.testing.datacenters import netns, netns_network, netns_rules, proof
from proconsul.testing.datacenters.netns_network import NetnsNetwork
from proconsul.testing.datacenters.programs import Programs
from proconsul.testing.datacenters.spec import WorldError, world_spec
from proconsul.testing.datacenters.waiting import WAIT_TIMEOUT_S
from proconsul.testing.datacenters.world import World
from proconsul.testing.worlds import Worlds

pytestmark = [pytest.mark.netns, pytest.mark.peer]


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    with worlds(world_spec(2)) as world:
        proof.whole(world)
        yield world


def test_servers_see_each_other_alive(world: World) -> None:
    proof.wan_alive(world, WAIT_TIMEOUT_S)


def test_federation_states_of_both_on_both_sides(world: World) -> None:
    proof.federation_states(world, WAIT_TIMEOUT_S)


def test_kv_both_ways(world: World) -> None:
    proof.kv(world, WAIT_TIMEOUT_S)


def test_service_is_found_from_the_other_datacenter(world: World) -> None:
    proof.service(world, WAIT_TIMEOUT_S)


def test_kernel_counted_nothing_direct(world: World) -> None:
    assert isinstance(world.network, NetnsNetwork)
    proof.isolated(world)
    counters = world.network.counters()
    # The secondary's way to the primary's gateways was used, so the counters do count
    assert counters["dc2"]["server-to-primary-gateway"] > 0
    assert counters["dc1"]["server-to-primary-gateway"] == 0


def test_the_counters_notice_a_direct_attempt() -> None:
    peers.namespaces()
    with World(world_spec(2), NetnsNetwork(), Programs(envoy=peers.envoy())) as world:
        world.build()
        assert world.network.wan in netns.own()
        assert world.network.evidence().isolated
        here, there = world.servers("dc1")[0], world.servers("dc2")[0]
        with pytest.raises(OSError, match="timed out"):
            world.network.connect(here, (there.wan, 8300), 0.3)
        assert not world.network.evidence().isolated


def test_a_network_whose_counters_are_blind_does_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    peers.namespaces()
    monkeypatch.setattr(netns_rules, "server_rules", lambda _: [])
    monkeypatch.setattr(netns_network, "_SELF_TEST_S", 0)
    with (
        World(world_spec(2), NetnsNetwork()) as world,
        pytest.raises(WorldError, match="see test packets"),
    ):
        world.build()


def test_secondary_servers_reach_the_primarys_gateways(world: World) -> None:
    gateway = world.gateways("dc1")[0]
    world.network.connect(world.servers("dc2")[0], (gateway.wan, 8443), WAIT_TIMEOUT_S).close()
