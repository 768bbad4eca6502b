"""Outbound-only sites follow a hub that has a DNS name, and an invitation warns if it has none."""

import pytest

from tests.sim.federation.layouts import only_primary, starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

pytestmark = pytest.mark.ci

NAME = "hub.example.com"
WARNING = "will know only the address"


def give_name(hub: Machine) -> None:
    hub.network.records[NAME] = hub.public_address
    assert hub.converge(f"-wan-address {NAME}")
    hub.federation.until(hub.is_ready)
    hub.federation.sleep(10)


@starts_from(only_primary)
def test_an_invitation_warns_only_if_the_site_depends_on_one_bare_address(
    federation: Federation,
) -> None:
    hub = federation["s1"]
    output = hub.run("federation invite -branch -outbound-only shop1")
    assert f"shop1 {WARNING} {hub.public_address}," in output
    assert WARNING not in hub.run("federation invite -branch shop2")
    give_name(hub)
    assert WARNING not in hub.run("federation invite -branch -outbound-only shop3")


@starts_from(two_datacenters)
def test_another_full_member_is_a_second_address(federation: Federation) -> None:
    assert WARNING not in federation["s1"].run("federation invite -branch -outbound-only shop1")


@pytest.mark.nightly
@pytest.mark.parametrize("is_named_first", [True, False], ids=["named first", "named later"])
@pytest.mark.parametrize("options", ["", "-branch"], ids=["member", "branch"])
@starts_from(only_primary)
def test_a_site_follows_each_change_of_the_record(
    federation: Federation, options: str, is_named_first: bool
) -> None:
    hub = federation["s1"]
    network = federation.network
    if is_named_first:
        give_name(hub)
    (shop,) = federation.add_outbound_only("dc2", options, t1="server,gateway")
    if not is_named_first:
        give_name(hub)
    for is_shop_off in (False, True):
        hub.power_off()
        if is_shop_off:
            shop.power_off()
        del network.hosts[hub.public_address]
        del network.records[NAME]
        hub.public_address = federation.new_address()
        network.hosts[hub.public_address] = hub
        hub.power_on()
        shop.power_on()
        federation.sleep(60)
        assert not hub.http("PUT", "/v1/kv/probe?dc=dc2")
        network.records[NAME] = hub.public_address
        federation.until(lambda: hub.put("/v1/kv/probe?dc=dc2"), 45)
        federation.until(shop.status)
        federation.until(hub.status)
