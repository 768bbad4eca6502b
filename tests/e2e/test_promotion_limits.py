"""Promotions beside real Consul, and a former primary of which only a majority returns."""

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import Software
from proconsul.testing.worlds import DatacenterSpec, Worlds, WorldSpec
from tests.e2e.e2e_support import command, gateways_pass, measured
from tests.e2e.role_changes import hosts_of

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly]


@pytest.mark.parametrize("consul", ["dc1", "dc3"])
def test_consul_anywhere_is_a_reason_to_refuse(worlds: Worlds, consul: str) -> None:
    datacenters = tuple(
        DatacenterSpec(name, software=Software.CONSUL if name == consul else Software.PROCONSUL)
        for name in ("dc1", "dc2", "dc3")
    )
    with worlds(WorldSpec(datacenters, agent_config={"retry_interval_wan": "1s"})) as world:
        proof.wan_alive(world, 120)
        for flags in ([], ["-force"]):
            code, text = command(
                world, world.host("dc2-g1"), "federation", "promote", "dc2", *flags
            )
            assert code == 1, text
            assert "change-the-primary-by-hand" in text


def test_a_former_primary_that_lost_a_server_becomes_a_secondary(worlds: Worlds) -> None:
    with worlds(WorldSpec((DatacenterSpec("dc1", 3), DatacenterSpec("dc2")))) as world:
        gateways_pass(world)
        for host in hosts_of(world, "dc1"):
            world.kill_host(host)
        world.api(world.host("dc2-g1"), 30).put("/v1/operator/federation/promote/dc2?force")
        world.api(world.host("dc2-g1")).put("/v1/config", {"Kind": "service-defaults", "Name": "a"})
        for label in ("dc1-s1", "dc1-s2", "dc1-g1"):
            world.start_host(world.host(label))
        old = world.api(world.host("dc1-g1"))
        measured("dc1 copies from dc2", lambda: old.get("/v1/config/service-defaults/a"), 100)
