"""The whole table of faults in one world, and faults that need other datacenters or services."""

from collections.abc import Iterator

import pytest

from proconsul.dev.mesh import upstream
from proconsul.testing.worlds import DatacenterSpec, NetnsNetwork, Worlds, WorldSpec, world_spec
from tests.e2e.console_browser import chromium, tab
from tests.e2e.e2e_support import settles, status_shows
from tests.e2e.fault_site import ACL, SPEC, Site
from tests.e2e.fault_table import (
    COMMON,
    OTHERS,
    WRONG_KEY,
    Fault,
    all_works,
    prove,
    wrong_wan_address,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly]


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


def test_one_secondary_distinguishes_dead_servers_of_another_from_a_dead_gateway(
    worlds: Worlds,
) -> None:
    with worlds(world_spec(3)) as world:
        assert isinstance(world.network, NetnsNetwork)
        world.network.close_firewall()
        status_shows(world, here := world.host("dc2-s1"), 0, "dc3")
        world.agent(world.host("dc3-s1")).kill()
        status_shows(world, here, 1, "(remote-servers-unreachable)", "on dc3-s1")
        world.envoy(world.host("dc3-g1")).kill()
        status_shows(world, here, 1, "(remote-gateway-unreachable)", "on dc3-g1")


def _says(site: Site, source: str, *phrases: str) -> None:
    @settles
    def the_messages_are_printed() -> None:
        done = site.run(site.world.host("dc1-c1"), f"proconsul mesh why {source} api")
        assert all(word in done.stdout for word in phrases), done.stdout


def test_the_firewall_stops_a_sidecar_that_dials_the_remote_gateway(site: Site) -> None:
    site.mesh.intention("direct", "api", "allow")
    direct = site.mesh.service(
        site.world.host("dc1-c1"), "direct", upstream("api", "dc2", "remote")
    )
    _says(site, "direct", "(not-connected)", 'MeshGateway.Mode = "local"')
    direct.is_refused("api")
    site.mesh.remove(direct)


def test_the_deleted_token_of_a_sidecar_is_named_by_its_agent(site: Site) -> None:
    site.mesh.intention("orphan", "api", "allow")
    orphan = site.mesh.service(site.world.host("dc1-c1"), "orphan", upstream("api", "dc2", "local"))
    _says(site, "orphan", "No fault was found in the mesh.")
    for token in site.mesh.primary.get("/v1/acl/tokens"):
        if "orphan" in str(token.get("ServiceIdentities")):
            site.mesh.primary.delete(f"/v1/acl/token/{token['AccessorID']}")
    _says(site, "orphan", "(proxy-token)")
    site.mesh.remove(orphan)


def test_the_console_shows_a_wrong_wan_address_with_its_remedy(site: Site) -> None:
    gateway = site.world.host("dc2-g1")
    server = site.world.host("dc2-s1")
    with chromium() as browser, tab(browser, site.world.url(server), ACL.master) as console:
        wrong_wan_address(site, gateway)
        console.visit("federation")
        console.shows("The route through a gateway of dc2 fails")
        console.shows("do not reach it at 192.0.2.99:8443")
        console.shows("-wan-address <WAN address>")
        console.visit("path-test?from=service:web@dc1&to=service:api@dc2")
        console.tests_path("the WAN address is wrong")
    site.start_gateway(gateway, "-expose-servers", f"-wan-address={gateway.wan}:8443")
    all_works(site)


@pytest.mark.parametrize("fault", [*COMMON, *OTHERS], ids=Fault.name)
def test_the_cause_is_named_and_the_remedy_works(site: Site, fault: Fault) -> None:
    prove(site, fault)
