"""Joining, moving relays and recovering, where nobody can dial a site (docs/design/tunnels.md)."""

import re

import pytest

from tests.sim.federation.layouts import only_primary, outbound_sites, starts_from, two_datacenters
from tests.support.simulation.administration import verdict_of_setup
from tests.support.simulation.federation import Federation
from tests.support.simulation.network import Nat

pytestmark = pytest.mark.nightly


def _wait_until_whole(federation: Federation) -> None:
    hub = federation.server()
    for name in sorted(federation.network.nats):
        federation.until(lambda name=name: hub.put(f"/v1/kv/probe?dc={name}"))
        federation.until(federation.server(name).status)
    federation.until(hub.status)


@pytest.mark.parametrize("options", ["", "-branch"], ids=["member", "branch"])
@starts_from(only_primary)
def test_setup_names_a_command_that_repairs_an_unreachable_site(
    federation: Federation, options: str
) -> None:
    federation.network.nats["dc2"] = Nat(federation.new_address())
    federation.branches.update(["dc2"] if options else [])
    t1 = federation.machine("dc2", "t1", "server,gateway")
    federation.join(t1, federation.invite("dc2", options))
    (gateway,) = t1.get("/v1/catalog/service/mesh-gateway")
    address = gateway["ServiceTaggedAddresses"]["wan"]["Address"]
    verdict = verdict_of_setup(t1, address)
    remedy = re.search(r"`proconsul ([^`]*-outbound-only dc2)`", verdict)
    assert remedy, verdict
    federation["s1"].run(remedy[1])
    federation.sleep(5)
    assert "is ready: dc1 reaches its gateway through its tunnels" in verdict_of_setup(t1, address)
    _wait_until_whole(federation)


@pytest.mark.parametrize("options", ["", "-branch"], ids=["member", "branch"])
@starts_from(only_primary)
def test_a_server_and_a_gateway_join_with_one_invitation(
    federation: Federation, options: str
) -> None:
    federation.network.nats["dc2"] = Nat(federation.new_address())
    federation.branches.update(["dc2"] if options else [])
    line = federation.invite("dc2", f"-outbound-only -uses 2 {options}")
    federation.join(federation.machine("dc2", "t1", "server"), line)
    federation.join(federation.machine("dc2", "gw2", "gateway"), line)
    _wait_until_whole(federation)


@starts_from(outbound_sites)
def test_primary_gateways_leads_to_a_sole_relay_that_has_moved(federation: Federation) -> None:
    s1, *sites = federation.machines.values()
    s1.move_gateway()
    federation.sleep(30)
    assert not s1.status()
    for site in sites:
        (site.config / "local.hcl").write_text(f'primary_gateways = ["{s1.public_address}:8443"]')
        site.run("reload")
    _wait_until_whole(federation)


@starts_from(two_datacenters)
def test_a_site_finds_the_successor_of_its_lost_relay(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    federation.add_outbound_only("dc3", "-branch", u1="server,gateway")
    s1.power_off()
    federation.until(lambda: federation.promote("dc2", force=True))
    assert "last relay of the outbound-only dc3" in t1.try_run("federation remove dc1").output
    federation.set_relays("dc2", "dc1")
    t1.run("federation remove dc1")
    _wait_until_whole(federation)


@pytest.mark.parametrize("lost", ["dc1", "dc2", "dc3"])
@starts_from(outbound_sites)
def test_a_datacenter_that_lost_its_disk_is_recovered(federation: Federation, lost: str) -> None:
    snapshot = federation.snapshot(lost)
    federation.server(lost).lose_disk()
    federation.sleep(90)
    federation.recover(lost, snapshot)
    _wait_until_whole(federation)


@pytest.mark.parametrize("way", ["restore", "rebuild"])
@starts_from(only_primary)
def test_a_site_outlasts_a_snapshot_of_the_hub_from_before_it_joined(
    federation: Federation, way: str
) -> None:
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    federation.add_outbound_only("dc2", "-branch -often-offline", t1="server,gateway")
    if way == "restore":
        s1.run(f"snapshot restore -access=restore {snapshot}")
    else:
        s1.lose_disk()
        federation.recover("dc1", snapshot)
    _wait_until_whole(federation)
    assert "Outbound-only: dc2\nOften offline: dc2" in s1.run("federation relays")
