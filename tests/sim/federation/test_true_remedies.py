"""On a hub with two shops, each view names the real cause, and its remedy ends the finding."""

import re

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

pytestmark = pytest.mark.nightly

DAY_S = 24 * 3600
SHOPS = "t1", "u1"


def two_shops(federation: Federation) -> None:
    """Both are outbound-only branches, and dc3 is often offline."""
    only_primary(federation)
    federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    federation.add_outbound_only("dc3", "-branch -often-offline", u1="server,gateway")
    federation.sleep(15)


def views(server: Machine, site: str) -> list[str]:
    """Returns what each command on this server says about the site, without line breaks."""
    commands = "federation status", f"federation status {site}", "federation status -matrix"
    results = [*map(server.try_run, commands), server.as_root("status")]
    return [" ".join(result.output.split()) for result in results]


def restore_hub(federation: Federation, *, is_replaced: bool) -> str:
    snapshot = federation.snapshot("dc1")
    federation["s1"].lose_disk()
    if is_replaced:
        federation.machine("dc1", "s1", "server,gateway")
    federation.sleep(60)
    return federation.rebuild(federation["s1"], snapshot)


def pass_days(federation: Federation, days: float) -> None:
    federation.network.started_at += days * DAY_S
    for machine in federation.machines.values():
        machine.power_off()
        machine.power_on()
    federation.sleep(120)


def shorten_root(shop: Machine, days: int) -> None:
    path = "/v1/connect/ca/configuration"
    config = shop.get(path)["Config"] | {"IntermediateCertTTL": "3h", "LeafCertTTL": "1h"}
    shop.put(path, {"Provider": "consul", "Config": config})
    shop.run(f"connect ca rotate -ttl {days * 24}h")
    shop.federation.sleep(120)


@pytest.mark.parametrize("event", ["restore", "move"])
@starts_from(two_shops)
def test_the_hub_names_the_address_that_its_shops_do_not_know(
    federation: Federation, event: str
) -> None:
    former = f"{federation['s1'].public_address}:8443"
    if event == "restore":
        assert f"dc2, dc3 can only dial {former}" in restore_hub(federation, is_replaced=True)
    else:
        federation["s1"].move_gateway()
        federation["s1"].restart()
    s1 = federation["s1"]
    federation.sleep(90)
    setting = f'primary_gateways = ["{s1.public_address}:8443"]'
    for output in (*views(s1, "dc2"), *views(s1, "dc3")):
        assert former in output
        assert setting in output
        assert "firewall" not in output
        assert "power" not in output
    for shop in map(federation.machines.get, SHOPS):
        (shop.config / "local.hcl").write_text(setting)
        shop.run("reload")
    federation.until(s1.status)
    federation.until(federation.server("dc3").status)

    federation.sleep(90)
    federation["t1"].power_off()
    federation.sleep(90)
    assert "(site-silent)" in s1.status().output


@starts_from(two_shops)
def test_a_restore_that_has_worked_reports_no_failure_and_asks_for_nothing(
    federation: Federation,
) -> None:
    output = restore_hub(federation, is_replaced=False)
    assert not re.search("Did not reach|start a gateway|can only dial", output)
    federation.until(federation["s1"].status, 30)


@starts_from(two_shops)
def test_a_shop_that_is_off_during_a_restore_at_the_same_address_is_not_said_to_lack_it(
    federation: Federation,
) -> None:
    federation["t1"].power_off()
    restore_hub(federation, is_replaced=False)
    federation.sleep(90)
    assert "relay-moved" not in federation["s1"].status().output


@pytest.mark.parametrize(
    ("days", "cause"), [(5, "branch-root-expires"), (31, "branch-root-expired")]
)
@starts_from(two_shops)
def test_the_root_of_a_shop_is_replaced_by_the_printed_command(
    federation: Federation, days: int, cause: str
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    shorten_root(t1, days=30)
    pass_days(federation, days)
    outputs = [s1.try_run("federation status dc2").output, t1.status().output]
    assert all(cause in output for output in outputs), outputs
    outputs.append(t1.try_run("certificates").output)
    outputs += views(s1, "dc2") if days > 30 else [s1.try_run("certificates").output]
    outputs += [t1.as_root("status").output, t1.try_run("federation status dc2").output]
    for output in outputs:
        assert "n a server of dc2, run `proconsul connect ca rotate`" in " ".join(output.split())
        assert not re.search("firewall|the primary, run|its token", output)

    t1.run("connect ca rotate")
    federation.sleep(60)
    assert "root" not in s1.run("federation status dc2")
    assert "ends at" not in t1.run("federation status")
    assert s1.status()


@starts_from(only_primary)
def test_a_full_member_is_sent_to_the_primary_to_rotate_the_root(federation: Federation) -> None:
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    first = t1.get("/v1/connect/ca/roots")["ActiveRootID"]
    assert "add -datacenter dc1" in t1.try_run("connect ca rotate").output
    t1.run("connect ca rotate -datacenter dc1")
    federation.until(lambda: t1.get("/v1/connect/ca/roots")["ActiveRootID"] != first)


@starts_from(only_primary)
def test_a_rotation_is_cross_signed_although_an_earlier_change_was_forced(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.run("connect ca rotate")
    path = "/v1/connect/ca/configuration"
    config = s1.get(path)
    config["Config"]["LeafCertTTL"] = "48h"
    s1.put(path, config | {"ForceWithoutCrossSigning": True})
    s1.run("connect ca rotate")
    (active,) = (root for root in s1.get("/v1/connect/ca/roots")["Roots"] if root["Active"])
    assert active["IntermediateCerts"]


@pytest.mark.parametrize("unit", ["agent", "gateway"])
@starts_from(two_shops)
def test_the_console_gets_the_name_of_the_shop_that_is_cut_off(
    federation: Federation, unit: str
) -> None:
    federation["t1"].stop(unit)
    federation.sleep(30)
    causes = federation["s1"].get("/v1/internal/federation/matrix")["Causes"]
    assert {cause["Problem"]["Datacenter"] for cause in causes} == {"dc2"}


@starts_from(two_shops)
def test_a_shop_that_knows_a_dns_name_is_not_said_to_lack_the_new_address(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.network.records["hub.example"] = s1.public_address
    words = s1.units["gateway"]
    words[words.index("-wan-address") + 1] = "hub.example:8443"
    s1.restart("gateway")
    federation.sleep(90)
    assert s1.status()
    federation["t1"].power_off()
    s1.move_gateway()  # It registers its IP address again.
    federation.network.records["hub.example"] = s1.public_address
    federation.sleep(90)
    output = s1.status().output
    assert ("(site-silent)" in output, "relay-moved" in output) == (True, False)
    federation["t1"].power_on()
    federation.until(s1.status)
