"""The whole table of faults in one world, and a datacenter that has never joined."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from e2e_support import status_shows
from fault_site import SPEC, Site
from fault_table import COMMON, OTHERS, WRONG_KEY, Fault, all_works, prove

from proconsul.testing.worlds import DatacenterSpec, Worlds, WorldSpec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def site(worlds: Worlds) -> Iterator[Site]:
    with worlds(SPEC) as world:
        all_works(site := Site(world))
        yield site


def test_both_sides_name_the_gossip_key_of_a_datacenter_that_never_joined(worlds: Worlds) -> None:
    stranger = DatacenterSpec("dc2", agent_config={"encrypt": WRONG_KEY})
    with worlds(WorldSpec((DatacenterSpec("dc1"), stranger))) as world:
        for server in world.servers():
            status_shows(world, server, 1, "(gossip-key)", "on every agent of dc2")


@pytest.mark.parametrize("fault", [*COMMON, *OTHERS], ids=Fault.name)
def test_the_cause_is_named_and_the_remedy_works(site: Site, fault: Fault) -> None:
    prove(site, fault)
