"""Calls fail over when parts of another datacenter fail, and go home afterwards.

`test_mesh_failover_in_full.py` measures how long this takes, and has the variants that last longer.
"""

import contextlib
from collections.abc import Callable, Iterator

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.mesh_failures import (
    Failure,
    Services,
    dead_applications,
    dead_datacenter,
    dead_gateway,
    dead_instances,
    dead_servers,
    killed,
    partition,
    running_services,
    silent_gateway,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(360), pytest.mark.ci]


@pytest.fixture(scope="module")
def services(worlds: Worlds) -> Iterator[Services]:
    with running_services(worlds, spare_datacenter="dc1", check_interval="1s") as services:
        yield services


@pytest.fixture(autouse=True)
def _whole_before(services: Services) -> None:
    services.are_whole()


@pytest.mark.nightly
def test_calls_go_on_and_fail_over_without_servers_and_agents(services: Services) -> None:
    """The proxies keep their last state. This test is the first, so that no earlier failure is part of it."""
    services.follow_the_catalog()
    with dead_servers(services):
        services.are_served_by("home")
        with killed(*services.programs("servers"), *services.programs("clients")):
            services.are_served_by("home")
            with dead_instances(services):
                services.are_served_by("spare")
    services.are_whole()
    services.follow_the_catalog()


@pytest.mark.parametrize(
    "failure",
    [
        # `test_mesh_failover_in_full.py` has all these failures too.
        pytest.param(dead_applications, marks=pytest.mark.explore),
        dead_instances,
        pytest.param(dead_gateway, marks=pytest.mark.explore),
        pytest.param(silent_gateway, marks=pytest.mark.nightly),
        pytest.param(dead_datacenter, marks=pytest.mark.explore),
    ],
)
def test_calls_fail_over_and_go_home(
    services: Services, failure: Callable[[Services], Failure]
) -> None:
    with failure(services):
        services.are_served_by("spare")
    services.are_served_by("home")


@pytest.mark.nightly
def test_endpoints_that_change_during_a_partition_are_used_on_both_sides(
    services: Services,
) -> None:
    with services.maintenance(services.spare), contextlib.ExitStack() as changes:
        with partition(services):
            changes.enter_context(services.maintenance(services.home))
            for instance in services.start("new-home", "dc2") + services.start("new-spare", "dc1"):
                changes.callback(services.mesh.remove, instance)
            services.are_served_by("new-spare")
        services.are_served_by("new-home")


@pytest.mark.nightly
def test_a_caller_that_starts_while_its_upstream_datacenter_is_dead_fails_over(
    services: Services,
) -> None:
    agent = services.world.agent(services.world.host("dc1-c1"))
    with dead_datacenter(services):
        for process in (agent, *(caller.envoy for caller in services.callers.values())):
            process.kill()
            process.start()
        services.are_served_by("spare")
    services.are_served_by("home")
