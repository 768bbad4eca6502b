"""Behind the documented firewall, the common faults are named, and their remedies work."""

import time
from collections.abc import Iterator

import pytest

from proconsul.pki.certificates import facts_of
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import settles
from tests.e2e.fault_site import SPEC, Site
from tests.e2e.fault_table import COMMON, Fault, all_works, prove, shift_clock

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]


@pytest.fixture(scope="module")
def site(worlds: Worlds) -> Iterator[Site]:
    with worlds(SPEC) as world:
        all_works(site := Site(world))
        yield site


@pytest.mark.nightly
def test_a_secondary_counts_its_one_gateway_once(site: Site) -> None:
    @settles
    def both_rows_have_one() -> None:
        done = site.run(site.world.host("dc2-s1"), "proconsul federation status")
        assert done.stdout.count(" 1 of 1 work ") == 2, done.stdout


@pytest.mark.parametrize(
    "fault",
    [COMMON[0], *(pytest.param(fault, marks=pytest.mark.explore) for fault in COMMON[1:])],
    ids=Fault.name,
)
def test_the_cause_is_named_and_the_remedy_works(site: Site, fault: Fault) -> None:
    """`test_diagnosis_in_full.py` has all these faults too."""
    prove(site, fault)


@pytest.mark.nightly
def test_calls_recover_by_themselves_after_the_clocks_were_200_days_ahead(site: Site) -> None:
    servers = site.world.host("dc1-s1"), site.world.host("dc2-s1")
    for server in servers:
        shift_clock(site, server, 200 * 86400)

    @settles
    def the_intermediate_is_from_the_future() -> None:
        (root,) = site.world.api(servers[1]).get("/v1/connect/ca/roots")["Roots"]
        assert facts_of(root["IntermediateCerts"][-1]).validity.begins_s > time.time()

    site.restart_agent(site.services["dc2"].host)

    @settles
    def calls_fail() -> None:
        assert not site.call_works("dc2")

    for server in servers:
        shift_clock(site, server, 0)
    all_works(site)
