"""What a hub says about shops that are new, replaced or healthy. `test_truth.py` has the table of faults."""

import re

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.many_sites import mean_usage
from tests.support.simulation.shared_keys import findings_at
from tests.support.simulation.wan_meter import WanMeter

pytestmark = pytest.mark.ci

SETTLE_S = 60
"""After this time, the views must have noticed a fault or its end."""


def hub_with_two_shops(federation: Federation) -> None:
    """Both are branches. The hub can dial dc3, but dc2 is behind NAT."""
    only_primary(federation)
    federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    federation.add_branch("dc3", u1="server,gateway")
    federation.until(federation["s1"].status)
    federation.sleep(15)


@pytest.mark.nightly
@starts_from(hub_with_two_shops)
def test_a_refused_replacement_is_the_cause_of_its_silent_shop(federation: Federation) -> None:
    hub = federation["s1"]
    federation["t1"].power_off()
    federation.sleep(SETTLE_S)
    assert "no power" in hub.status().output
    line = federation.invite("dc2", "-replace t1")
    box = federation["t1"]
    box.lose_disk()
    assert not box.set_up(f"-join {line}")
    federation.sleep(SETTLE_S)
    for command in ("federation status", "federation status dc2", "federation status -matrix"):
        output = hub.try_run(command).output
        assert "add -start-empty" in output
        assert "power" not in output
        assert len(re.findall("what to do", output)) == 1
    assert "power" not in hub.as_root("status").output
    assert "add -start-empty" in hub.run("federation invitations")
    assert box.set_up(f"-join {line} -start-empty")
    assert "refused" not in federation.until(hub.status).output + hub.run("federation invitations")


@pytest.mark.nightly
@starts_from(hub_with_two_shops)
def test_no_shop_is_blamed_or_given_up_while_the_gateway_of_the_hub_is_down(
    federation: Federation,
) -> None:
    hub = federation["s1"]
    hub.stop("gateway")
    federation.sleep(SETTLE_S)
    assert hub.status().output.count(" 1 unknown ") == 2
    error = hub.try_run("catalog nodes -datacenter dc3").output
    assert "routing failed towards datacenter 'dc3': no mesh gateway" in error
    for site in ("dc2", "dc3"):
        output = hub.try_run(f"federation status {site}").output
        assert "systemctl restart proconsul-gateway" in output
        assert "federation remove" not in output


@pytest.mark.nightly
@starts_from(hub_with_two_shops)
def test_a_box_in_the_post_lacks_no_keys(federation: Federation) -> None:
    hub = federation["s1"]
    federation.invite("dc4", "-branch")
    entry = {"Kind": "shared-keys", "Name": "prices", "Prefix": "prices/"}
    hub.put("/v1/config", entry | {"Datacenters": ["*", "dc4"]})
    federation.sleep(SETTLE_S)
    assert not findings_at(hub)
    hub.put("/v1/config", entry | {"Datacenters": ["*", "dc44"]})
    federation.sleep(SETTLE_S)
    assert "dc44 (no such datacenter" in hub.status().output


@starts_from(hub_with_two_shops)
def test_a_healthy_status_is_short_and_has_no_internals(federation: Federation) -> None:
    hub = federation["s1"]
    assert len(hub.run("federation status").splitlines()) <= 7
    assert "generation" not in hub.run("federation status") + hub.as_root("status").output
    assert "generation" in hub.run("federation status -all")


@pytest.mark.nightly
@starts_from(hub_with_two_shops)
def test_a_till_that_is_switched_off_does_not_get_its_shop_probed_all_night(
    federation: Federation,
) -> None:
    def bytes_per_s() -> float:
        federation.sleep(2 * SETTLE_S)
        meter.take()
        federation.sleep(300)
        return sum(mean_usage(meter.take(), ["dc3"], 300)[1].values())

    till = federation.add("dc3", "c3", "client")
    with WanMeter(federation.network).installed() as meter:
        federation["u1"].restart()  # The meter counts only new connections.
        usual = bytes_per_s()
        till.power_off()
        assert 0 < bytes_per_s() < 1.5 * usual
    assert "machine-silent" in federation["s1"].run("federation history dc3")


@starts_from(hub_with_two_shops)
def test_a_box_in_the_post_is_not_listed_as_a_branch(federation: Federation) -> None:
    federation.invite("dc4", "-branch")
    for command in ("federation status", "federation status -matrix"):
        assert "spokes: none; branches: dc2, dc3\n" in federation["s1"].run(command)


@pytest.mark.nightly
@starts_from(hub_with_two_shops)
def test_alerts_follow_the_clock_of_the_hub_itself(federation: Federation) -> None:
    def is_alerted() -> bool:
        federation.sleep(SETTLE_S / 2)
        return b"clock-skew" in hub.http("GET", "/v1/internal/federation/metrics").body

    hub = federation["s1"]
    assert not is_alerted()
    hub.clock_offset_s = 45
    assert is_alerted()
    hub.clock_offset_s = 0
    assert not is_alerted()
