"""WAN federation without gateways: servers of real Consul's and ours that are routed to each other,
ACLs in default deny, either as the primary."""

from collections.abc import Callable, Iterator
from functools import partial

import pytest

from proconsul.dev import proof
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.deployment_checks import CHECKS, acls_are_ready
from tests.e2e.deployments import OURS, THEIRS, deployment
from tests.e2e.e2e_support import measured

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

KINDS = {"real primary": (THEIRS, OURS, OURS), "our primary": (OURS, THEIRS, OURS)}


@pytest.fixture(scope="module", params=KINDS)
def world(worlds: Worlds, request: pytest.FixtureRequest) -> Iterator[World]:
    with worlds(deployment(*KINDS[request.param], gateways=0)) as world:
        for prove in (proof.leaders, proof.wan_alive, proof.kv):
            measured(prove.__name__, partial(prove, world, WAIT_TIMEOUT_S), WAIT_TIMEOUT_S)
        acls_are_ready(world)
        yield world


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_the_checks_common_to_all_deployments_pass(
    world: World, check: Callable[[World], None]
) -> None:
    check(world)


def test_service_of_the_primary_is_found(world: World) -> None:
    proof.service(world, WAIT_TIMEOUT_S)


@pytest.mark.parametrize("software", [OURS, THEIRS], ids=["ours", "theirs"])
def test_killed_and_restarted(world: World, software: object) -> None:
    server = next(s for s in world.servers() if s.software is software)
    world.kill_host(server)
    world.start_host(server)
    for prove in (proof.leaders, proof.wan_alive, proof.kv):
        prove(world, WAIT_TIMEOUT_S)
