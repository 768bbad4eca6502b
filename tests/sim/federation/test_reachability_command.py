"""Who may declare a datacenter outbound-only or often offline, and how mistakes are explained."""

import json

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.administration import administrator
from tests.support.simulation.federation import Federation


@starts_from(hub_and_branch)
def test_a_branch_declares_nothing(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    for command, reason in {
        "invite -outbound-only dc2": "run this in dc1",
        "invite -often-offline dc2": "run this in dc1",
        "invite -often-offline dc3": "run this in dc1",
        "site -often-offline dc2": "Permission denied",
    }.items():
        assert reason in t1.try_run(f"federation {command}", token=administrator(t1)).output
    assert (
        t1.run("federation relays") == s1.run("federation relays") == "Relays: dc1\nSpokes: dc2\n"
    )
    s1.run("federation site -often-offline dc2")
    federation.until(lambda: "Often offline: dc2" in t1.run("federation relays"))
    assert json.loads(s1.run("federation site -format json")) == [
        {"Datacenter": "dc1", "Trust": "full", "Route": "relay", "Availability": "always-online"},
        {"Datacenter": "dc2", "Trust": "branch", "Route": "spoke", "Availability": "often-offline"},
    ]
    t1.run("federation invite -role client dc2", token=administrator(t1))


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_mistake_changes_nothing_and_names_its_remedy(federation: Federation) -> None:
    s1 = federation["s1"]
    declared = "Relays: dc1\nSpokes: dc2\nOutbound-only: dc2\nOften offline: dc2\n"
    s1.run("federation site -outbound-only -often-offline dc2")
    for command, reason in {
        "site -often-offline dc9": "choose from dc1, dc2",
        "site -outbound-only dc1": "first promote another",
        "invite -often-offline dc1": "first promote another",
        "relays dc1 dc2": "first name other relays",
        "site -spoke=false dc2": "site -outbound-only=false dc2",
        "relays -none": "site -outbound-only=false dc2",
        "site -outbound-only -spoke=false dc2": "contradict",
        "promote dc2": "site -outbound-only=false dc2",
        "invite -outbound-only -kubernetes https://192.0.2.1 dc3": "no reverse tunnels",
    }.items():
        result = s1.try_run(f"federation {command}")
        assert not result
        assert reason in " ".join(result.output.split())
    assert s1.run("federation relays") == declared
    s1.run("federation site -outbound-only=false -often-offline=false dc2")
    s1.run("federation relays -none")
    assert s1.run("federation relays") == "Relays: none\nSpokes: none\n"
    federation.until(s1.status)
