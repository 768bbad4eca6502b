"""Two datacenters of ours federate through gateways; a third one, of real Consul, has none, but its
servers are routed. Consul itself cannot do that: with gateways it reaches nobody who has none."""

from collections.abc import Callable, Iterator
from functools import partial

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import AclSpec, DatacenterSpec, WorldSpec
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.deployment_checks import CHECKS, acls_are_ready
from tests.e2e.deployments import CONFIG, OURS, THEIRS
from tests.e2e.e2e_support import counter, measured, status_shows

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    datacenters = (
        DatacenterSpec("dc1", software=OURS, routed=True),
        DatacenterSpec("dc2", software=OURS, routed=True),
        DatacenterSpec("dc3", software=THEIRS, routed=True, gateways=0),
    )
    telemetry = {"telemetry": {"prometheus_retention_time": "10m"}}
    spec = WorldSpec(
        datacenters, log_level="INFO", acl=AclSpec(), agent_config={**CONFIG, **telemetry}
    )
    with worlds(spec) as world:
        measured("whole", partial(proof.whole, world, WAIT_TIMEOUT_S), WAIT_TIMEOUT_S)
        acls_are_ready(world)
        yield world


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_the_checks_common_to_all_deployments_pass(
    world: World, check: Callable[[World], None]
) -> None:
    check(world)


def test_gateways_carry_what_is_for_datacenters_that_have_them(world: World) -> None:
    for here, there in (("dc1", "dc2"), ("dc2", "dc1")):
        server = world.servers(here)[0]
        dial = "consul.federation.gateway.dial"
        assert counter(world, server, dial, {"datacenter": there}) > 0
        failed = counter(world, server, f"{dial}_failed", {"datacenter": "dc3"})
        assert counter(world, server, dial, {"datacenter": "dc3"}) == failed, "before it had joined"


def test_federation_status_is_content(world: World) -> None:
    for server in (*world.servers("dc1"), *world.servers("dc2")):
        status_shows(world, server, 0)


def test_killed_and_restarted(world: World) -> None:
    for server in world.servers():
        world.kill_host(server)
        world.start_host(server)
        measured("whole again", partial(proof.whole, world, WAIT_TIMEOUT_S), WAIT_TIMEOUT_S)
