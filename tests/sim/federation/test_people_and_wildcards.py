"""`*` admits no identity that `people add` has created, in any site (docs/design/certificates.md)."""

from unittest import mock

import pytest

from proconsul.client import ApiError
from proconsul.client.api.operator import OperatorOperations
from proconsul.compat.releases import BASELINE
from proconsul.domain.mesh import requests as m
from proconsul.federation.sync import publisher
from proconsul.mesh.ca.branch import BranchCa
from proconsul.mesh.envoy.names import datacenter_hint, source_hint
from proconsul.rpc import methods
from proconsul.server.capabilities.replicas import ReplicaTracker
from tests.sim.federation.layouts import hub_and_branch, member_and_branch, one_server, starts_from
from tests.sim.federation.test_rules_for_sites import findings
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall
from tests.support.simulation.machine import Machine
from tests.support.simulation.people import add, leaf_of
from tests.support.simulation.services import AddedService

SETTLED_S = 5
TOO_OLD = ApiError("a server is too old", 501)
FINDING = "identity-admitted-by-wildcard"


def check(machine: Machine, sides: str) -> str:
    return machine.try_run(f"intention check {sides}").output.strip()


@starts_from(hub_and_branch)
def test_she_reaches_only_what_names_her_also_in_a_branch_and_after_a_restore(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    callees = AddedService(s1, "db"), AddedService(t1, "plc")
    for callee in callees:
        s1.run(f"intention create * {callee.name}")
    snapshot = federation.snapshot("dc1")
    leaf = leaf_of(s1, add(s1, "-identity contractor carl"), "contractor")

    def reached() -> list[bool]:
        federation.sleep(SETTLED_S)
        return [bool(HeldCall(leaf, callee, datacenter_hint("dc1"))) for callee in callees]

    assert reached() == [False, False]
    assert check(t1, "contractor plc") == "Denied"
    s1.run("intention create dc:dc1/contractor dc:dc2/*")
    assert reached() == [False, True]

    s1.run(f"snapshot restore -access=restore {snapshot}")
    assert reached() == [False, False]
    assert "was never restricted" in s1.try_run("people restrict -undo vendor").output
    assert "Arrived in 2 of 2" in s1.run("people restrict -undo -wait 10s contractor")
    assert reached() == [True, True]


@pytest.mark.ci
@starts_from(member_and_branch)
def test_a_new_primary_keeps_the_restriction_and_adds_others(federation: Federation) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    s1.run("intention create * *")
    add(s1, "-identity contractor carl")
    federation.set_relays("dc1", "dc2")
    federation.promote("dc2")
    federation.until(lambda: t1.put("/v1/kv/probe?dc=dc3"))
    add(t1, "-role dial ada")
    federation.sleep(SETTLED_S)
    for machine in s1, t1, u1:
        results = [check(machine, f"{name} db") for name in ("contractor", "people", "web")]
        assert results == ["Denied", "Denied", "Allowed"]


@starts_from(one_server)
def test_an_existing_identity_keeps_its_access_until_the_remedy_of_its_finding(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    db = AddedService(s1, "db")
    with mock.patch.object(OperatorOperations, "restrict_identities", side_effect=TOO_OLD):
        assert "Upgrade this agent" in s1.run("people add -identity contractor carl")
    assert findings(s1, FINDING) == []
    s1.run("intention create * db")
    output = s1.run("people add carl")
    assert "also admit contractor" in output
    leaf = leaf_of(s1, output.splitlines()[0], "contractor")
    held = federation.until(lambda: HeldCall(leaf, db, source_hint("contractor")))
    assert len(findings(s1, FINDING)) == 1
    assert "proconsul people restrict contractor" in s1.try_run("federation status").output

    s1.run("people restrict contractor")
    federation.sleep(SETTLED_S)
    assert not any([held, HeldCall(leaf, db, source_hint("contractor")), HeldCall(leaf, db)])
    assert findings(s1, FINDING) == []


@pytest.mark.ci
@starts_from(one_server)
def test_only_new_identities_are_restricted_and_never_a_service(federation: Federation) -> None:
    s1 = federation["s1"]
    AddedService(s1, "web")
    s1.run("intention create * db")
    add(s1, "-identity web -as-service ada")
    with mock.patch.object(ReplicaTracker, "datacenters_without", return_value=("dc7",)):
        assert "Until the servers in dc7 are upgraded" in s1.run("people roles -identity support")
    assert "is a service" in s1.try_run("people restrict web").output
    assert "no role dials as helpdesk" in s1.try_run("people restrict helpdesk").output
    assert [check(s1, f"{name} db") for name in ("web", "support", "people")] == [
        "Allowed",
        "Denied",
        "Denied",
    ]
    assert findings(s1, FINDING) == []

    # An agent that does not know personal identities gets them as denials.
    match = m.IntentionQueryMatch("destination", [m.IntentionMatchEntry("default", "db")])
    request = m.IntentionQueryRequest(datacenter="dc1", match=match, token=federation.token)
    found = s1.wait(s1.agent.rpc(methods.INTENTION_MATCH, request))
    rules = [(row.source_name, row.action) for row in found.matches[0]]
    assert rules == [("people", "deny"), ("support", "deny"), ("*", "allow")]


@starts_from(hub_and_branch)
def test_a_current_branch_is_not_called_outdated_and_is_awaited(federation: Federation) -> None:
    s1 = federation["s1"]
    federation.sleep(SETTLED_S)
    with mock.patch.object(BranchCa, "commit"):
        added = s1.run("people add -identity contractor carl")
        assert "Arrived in 1 of 2" in s1.try_run("people restrict -wait 3s contractor").output
    assert "are upgraded" not in added


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_branch_that_states_older_capabilities_is_named(federation: Federation) -> None:
    s1 = federation["s1"]
    with mock.patch.object(publisher, "as_release", return_value=BASELINE.capabilities):
        for identity in "first", "second":  # A change makes the branch report again.
            s1.run(f"intention create {identity} db")
            federation.sleep(SETTLED_S)
        assert "servers in dc2 are upgraded" in s1.run("people add -identity contractor carl")
