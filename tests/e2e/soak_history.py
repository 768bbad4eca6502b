"""Causes and history in three datacenters, for faults that the table of `soak_diagnosis` cannot have."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.testing.worlds import DatacenterSpec, Software, World, Worlds, WorldSpec
from tests.e2e.e2e_support import command, settles

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    spec = WorldSpec(
        (DatacenterSpec("dc1", servers=3), DatacenterSpec("dc2"), DatacenterSpec("dc3"))
    )
    with worlds(spec) as running:
        yield running


def report(world: World, node: str, name: str) -> Any:
    return world.api(world.host(node), 40.0).get(f"/v1/internal/federation/{name}")


def has_causes(world: World, *faults: str, nodes: str = "dc1-g1 dc2-g1 dc3-g1") -> None:
    for node in nodes.split():

        @settles
        def only_these(node: str = node) -> None:
            causes = report(world, node, "matrix")["Causes"]
            assert [cause["ID"] for cause in causes] == [*faults], (node, causes)


def has_states(world: World, track: tuple[str, str, str], *last: str) -> None:
    @settles
    def they_are_recorded() -> None:
        events = report(world, "dc1-g1", "history")["Events"]
        found = [e["State"] for e in events if (e["Datacenter"], e["Kind"], e["Subject"]) == track]
        assert found[-len(last) :] == [*last]


def test_the_services_of_consul_are_remembered(worlds: Worlds) -> None:
    consul = DatacenterSpec("dc1", gateways=0, routed=True, software=Software.CONSUL)
    with worlds(WorldSpec((consul, DatacenterSpec("dc2", gateways=0, routed=True)))) as world:

        @settles
        def the_list_is_saved() -> None:
            assert any(
                "consul" in path.read_text()
                for path in world.directory.rglob("history/services.json")
            )

        assert report(world, "dc2-s1", "history")["Datacenters"][0]["View"] == "limited"
        world.kill_host(world.host("dc1-s1"))

        @settles
        def it_is_unknown() -> None:
            assert report(world, "dc2-s1", "services")["Services"][0]["Unknown"] == ["dc1"]


@pytest.mark.parametrize("datacenter", ["dc3", "dc1"])
def test_a_dead_gateway_is_one_cause_from_every_side(world: World, datacenter: str) -> None:
    has_causes(world)
    world.envoy(gateway := world.gateways(datacenter)[0]).kill()
    has_causes(world, f"gateway/{datacenter}")
    for node in ("dc1-s1", "dc2-s1", "dc3-s1"):

        @settles
        def it_is_logged_once(node: str = node) -> None:
            _, text = command(world, world.host(node), "federation", "status")
            assert text.count("what to do") == text.count("Cause: ") == 1, text
            print(text)

    has_states(world, ("dc1", "link", "dc3"), "fails")
    world.start_envoy(gateway)
    has_states(world, ("dc1", "link", "dc3"), "fails", "works")


def test_a_lost_quorum_is_one_cause_and_is_recorded(world: World) -> None:
    has_causes(world)
    leader = world.host(report(world, "dc1-g1", "matrix")["Datacenters"][0]["Leader"])
    lost = [leader, next(server for server in world.servers("dc1") if server != leader)]
    for server in lost:
        world.kill_host(server)
    has_causes(world, "servers/dc1")
    has_states(world, ("dc1", "leader", ""), "works", "fails")
    for server in lost:
        world.start_host(server)
    has_states(world, ("dc1", "leader", ""), "works", "fails", "works")


def test_two_faults_are_two_causes(world: World) -> None:
    has_causes(world)
    world.envoy(world.host("dc2-g1")).kill()
    world.kill_host(world.host("dc3-s1"))
    has_causes(world, "gateway/dc2", "servers/dc3", nodes="dc1-g1")
