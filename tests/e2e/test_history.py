"""Causes and history in three real datacenters, for faults that `test_diagnosis_in_full` lacks."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.testing.worlds import DatacenterSpec, Software, World, Worlds, WorldSpec
from proconsul.util.clock import parse_rfc3339
from tests.e2e.e2e_support import command, settles

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly]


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


def site_history(world: World, site: str, node: str = "dc1-g1") -> Any:
    return report(world, node, f"history?site={site}")["Sites"][0]


def last_entry(world: World, site: str, end: str, cause: str = "") -> Any:
    """Waits until the site's latest finding of this cause, or its latest critical one, has this end."""

    def recorded() -> Any:
        entries = site_history(world, site)["Entries"]
        found = [
            e for e in entries if (e["Cause"] == cause if cause else e["Severity"] == "critical")
        ]
        assert [entry["End"] for entry in found[-1:]] == [end], entries
        return found[-1]

    return settles(recorded, timeout_s=120)


def seconds(row: Any) -> float:
    return parse_rfc3339(row["Until"]) - parse_rfc3339(row["Began"])


@pytest.mark.timeout(600)
def test_a_shop_without_power_for_four_minutes_and_a_till_down_for_five(world: World) -> None:
    def set_till(status: str) -> None:
        check = {"Name": "till", "ServiceID": "till", "Status": status}
        instance = {"Node": "counter", "Address": "192.0.2.1", "Service": {"Service": "till"}}
        world.api(world.host("dc2-s1")).put("/v1/catalog/register", instance | {"Check": check})

    for site in ("dc2", "dc3"):
        last_entry(world, site, "ongoing", "leader")
    time.sleep(25)  # An observed period begins with the site's next packet.
    shop = [*world.servers("dc3"), *world.gateways("dc3")]
    set_till("critical")
    failed_at = time.time()
    for host in shop:
        world.kill_host(host)
    time.sleep(240)
    for host in shop:
        world.start_host(host)
    time.sleep(max(0, failed_at + 300 - time.time()))
    set_till("passing")

    till = last_entry(world, "dc2", "ended", "service-unhealthy")
    assert till["Name"] == "till"
    assert abs(parse_rfc3339(till["Began"]) - failed_at) < 20
    assert 280 < seconds(till) < 320
    last_entry(world, "dc3", "ended")
    (gap,) = (
        row
        for row in site_history(world, "dc3")["Unknown"]
        if parse_rfc3339(row["Began"]) <= failed_at + 1 < parse_rfc3339(row["Until"]) - 235
    )
    assert seconds(gap) < 360
    status, text = command(world, world.host("dc1-s1"), "federation", "history", "-since", "6m")
    print(text)
    assert status == 0
    (line,) = (line for line in text.splitlines() if "till has no healthy instance" in line)
    assert "so far" not in line
    assert "unknown: nobody observed the site" in text


def test_the_services_of_consul_are_remembered(worlds: Worlds) -> None:
    consul = DatacenterSpec("dc1", gateways=0, routed=True, software=Software.CONSUL)
    with worlds(WorldSpec((consul, DatacenterSpec("dc2", gateways=0, routed=True)))) as world:

        @settles
        def the_list_is_saved() -> None:
            assert any(
                "consul" in path.read_text()
                for path in world.directory.rglob("history/services.json")
            )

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

    last_entry(world, datacenter, "ongoing")
    world.start_envoy(gateway)
    last_entry(world, datacenter, "ended")
    last_entry(world, "dc3", "ongoing", "leader")


def test_a_lost_quorum_is_one_cause_and_is_recorded(world: World) -> None:
    has_causes(world)
    leader = world.host(report(world, "dc1-g1", "matrix")["Datacenters"][0]["Leader"])
    lost = [leader, next(server for server in world.servers("dc1") if server != leader)]
    for server in lost:
        world.kill_host(server)
    has_causes(world, "servers/dc1")
    last_entry(world, "dc1", "ongoing", "no-leader")
    for server in lost:
        world.start_host(server)
    last_entry(world, "dc1", "ongoing", "leader")


def test_two_faults_are_two_causes(world: World) -> None:
    has_causes(world)
    world.envoy(world.host("dc2-g1")).kill()
    world.kill_host(world.host("dc3-s1"))
    has_causes(world, "gateway/dc2", "servers/dc3", nodes="dc1-g1")
