"""Relays and spokes (docs/design/tunnels.md) across the accidents and procedures of a federation."""

import re
from itertools import permutations

import pytest

from tests.sim.federation.layouts import starts_from
from tests.support.histories.routes import Setting
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

pytestmark = pytest.mark.ci

BOTH = "server,gateway"


def hub_and_spokes(federation: Federation) -> None:
    """The primary dc1 is the only relay of the spokes dc2 and dc3."""
    federation.add_datacenter("dc1", a1=BOTH)
    federation.set_relays("dc1")
    federation.add_spoke("dc2", b1=BOTH)
    federation.add_spoke("dc3", c1=BOTH)


@pytest.fixture
def hub(federation: Federation) -> list[Machine]:
    return list(federation.machines.values())


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_spokes_call_each_other_through_the_hub(federation: Federation, hub: list[Machine]) -> None:
    a1, b1, c1 = hub
    web = Service(b1, "web", ["api.dc3"])
    api = Service(c1, "api")
    a1.run("intention create web api")
    federation.until(lambda: web.calls(api), 20)
    federation.cut_link("dc1", "dc3", both=False)
    assert not web.calls(api)


def _all_have(federation: Federation, relays: str, spokes: str) -> bool:
    expected = Setting(tuple(relays.split()), tuple(spokes.split()))
    assert {Setting.of(server) for server in federation.machines.values()} == {expected}
    return federation.is_connected()


@pytest.mark.nightly
def test_the_setting_outlasts_a_restore_and_a_reboot_of_everything(federation: Federation) -> None:
    (a1,) = federation.add_datacenter("dc1", a1=BOTH)
    snapshot = federation.snapshot("dc1")
    federation.set_relays("dc1")
    machines = [a1, *federation.add_spoke("dc2", b1=BOTH), *federation.add_spoke("dc3", c1=BOTH)]
    a1.run(f"snapshot restore -access=restore {snapshot}")
    for machine in machines:
        machine.power_off()
    for machine in machines:
        machine.power_on()
    federation.until(lambda: _all_have(federation, "dc1", "dc2 dc3"), 45)


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_spokes_follow_a_moved_gateway_of_the_relay_and_of_a_spoke(
    federation: Federation, hub: list[Machine]
) -> None:
    """It waits with reads, because a write on a silent connection takes 12 s to fail, for each pair."""

    def all_can_read() -> bool:
        return all(
            source.get(f"/v1/catalog/nodes?dc={target.datacenter}")
            for source, target in permutations(hub, 2)
        )

    for machine in hub[:2]:
        machine.move_gateway()
        federation.until(all_can_read, 30)
        assert federation.is_connected()


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_a_spoke_becomes_the_primary_and_invites_through_the_relay(
    federation: Federation, hub: list[Machine]
) -> None:
    output = federation.until(lambda: federation.promote("dc2"))
    assert "the loss of dc1 would cut all others off" in " ".join(output.split())
    federation.add_spoke("dc4", d1=BOTH)
    assert _all_have(federation, "dc1", "dc2 dc3 dc4")


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_a_forced_promotion_says_how_to_replace_the_only_relay(
    federation: Federation, hub: list[Machine]
) -> None:
    a1, b1, c1 = hub
    a1.power_off()
    output = " ".join(federation.promote("dc2", force=True).split())
    assert "cuts dc3 off from dc2" in output
    federation.relays.add("dc2")
    b1.run(re.findall(r"open the links to dc2, and run `proconsul (.*?)`", output)[0])
    federation.until(lambda: c1.put("/v1/acl/policy", {"Name": "global"}), 30)
    a1.power_on()
    federation.until(lambda: _all_have(federation, "dc2", "dc3"), 45)


@starts_from(hub_and_spokes)
def test_the_successor_of_a_removed_relay_is_no_relay(
    federation: Federation, hub: list[Machine]
) -> None:
    federation.set_relays("dc2")
    federation.relays = {"dc2"}
    federation.until(lambda: _all_have(federation, "dc2", "dc3"), 15)
    assert "CUTS OFF dc3" in hub[0].run("federation remove -dry-run dc2")
    assert "CUTS OFF dc3" in hub[0].try_run("federation remove dc2").output
    del federation.machines["b1"]
    federation.spokes.clear()
    federation.add_datacenter("dc2", b2=BOTH)
    federation.until(lambda: _all_have(federation, "", ""), 30)


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_a_spoke_that_is_set_up_from_a_snapshot_asks_the_others_through_the_relay(
    federation: Federation, hub: list[Machine]
) -> None:
    snapshot = federation.snapshot("dc3")
    hub[2].lose_state()
    assert "Did not reach" not in federation.rebuild(hub[2], snapshot)
    federation.until(federation.is_connected, 30)
