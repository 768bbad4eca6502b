"""A finding follows from another one only if both their causes and their places are related."""

import random
from copy import replace
from unittest import mock

import pytest

from proconsul.domain.diagnosis import ordering
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.causes import health, peering, replication, routes, storage
from proconsul.domain.diagnosis.faults import Viewpoint
from proconsul.domain.diagnosis.findings import FaultPlace, Finding, Severity
from proconsul.domain.diagnosis.ordering import ancestors, root_causes_first

STALE_REPLICA = replication.FAILS.found(datacenter="dc2", depends_on=("dc1",))
CUT = routes.REMOTE_GATEWAY_UNREACHABLE.found(datacenter="dc1")
DEAD_SERVER = routes.SERVER_DOWN.found(datacenter="dc1", node="s2")


@pytest.mark.parametrize(
    ("origin", "effect", "follows"),
    [
        (CUT, STALE_REPLICA, True),
        (replace(CUT, datacenter="dc3"), STALE_REPLICA, False),
        (replace(CUT, severity=Severity.WARNING), STALE_REPLICA, False),
        (storage.SERVER_AWAITED.found(datacenter="dc1"), STALE_REPLICA, True),
        (DEAD_SERVER, STALE_REPLICA, False),
        (DEAD_SERVER, routes.NO_LEADER.found(datacenter="dc1"), True),
        (DEAD_SERVER, health.MACHINE_SILENT.found(datacenter="dc1", node="s2"), True),
        (DEAD_SERVER, health.MACHINE_SILENT.found(datacenter="dc1", node="c1"), False),
        (CUT, health.MACHINE_SILENT.found(datacenter="dc1", node="c1"), False),
        (peering.NOT_DIALED.found(peer="a"), peering.ROOTS_NOT_SENT.found(peer="a"), True),
        (peering.NOT_DIALED.found(peer="a"), peering.ROOTS_NOT_SENT.found(peer="b"), False),
    ],
)
def test_what_explains_a_finding(origin: Finding, effect: Finding, follows: bool) -> None:
    roots = dict(root_causes_first([effect, origin]))
    assert roots == {origin: None, effect: origin if follows else None}


def test_symptoms_of_one_fault_have_one_root_unless_they_name_different_machines() -> None:
    first = replace(DEAD_SERVER, fault=FaultPlace("servers", "dc1"))
    again = replace(first, reason="seen from elsewhere")
    other = replace(first, node="s3")
    assert root_causes_first([first, other, again]) == [
        (first, None),
        (again, first),
        (other, None),
    ]


@pytest.mark.parametrize(("node", "follows"), [("s2", True), ("g1", False)])
def test_a_dead_server_explains_only_the_gateway_on_its_machine(node: str, follows: bool) -> None:
    server = replace(DEAD_SERVER, fault=FaultPlace("servers", "dc1"))
    gateway = replace(
        routes.GATEWAY_AGENT_DOWN.found(node=node), fault=FaultPlace("gateway", "dc1")
    )
    roots = dict(root_causes_first([gateway, server]))
    assert roots == {server: None, gateway: server if follows else None}


def test_a_cut_does_not_hide_a_locked_out_machine() -> None:
    lockout = health.MACHINE_LOCKED_OUT.found(datacenter="dc2", node="c2", depends_on=("dc1",))
    assert root_causes_first([CUT, lockout]) == [(CUT, None), (lockout, None)]


@pytest.mark.parametrize(("home", "follows"), [("dc3", False), ("dc1", True)])
def test_the_fault_of_a_branch_explains_another_site_only_in_its_own_report(
    home: str, follows: bool
) -> None:
    roots = dict(root_causes_first([CUT, STALE_REPLICA], Viewpoint(home, "dc3", branches=["dc1"])))
    assert roots[STALE_REPLICA] == (CUT if follows else None)


def test_random_findings_are_all_kept_and_each_comes_after_its_root() -> None:
    rng = random.Random(1)
    consequences = 0
    for _ in range(50):
        findings = [
            cause.found(datacenter=rng.choice("ab"), node=rng.choice(["", "n1", "n2"]))
            for cause in rng.choices(CAUSES, k=20)
        ]
        ranked = root_causes_first(findings)
        assert len(ranked) == len(set(findings))
        assert dict(ranked).keys() == set(findings)
        groups: list[list[Finding]] = []
        for finding, root in ranked:
            if root:
                assert root == groups[-1][0]
                assert root.cause in ancestors(finding.cause)
                groups[-1].append(finding)
                consequences += 1
            else:
                groups.append([finding])
        urgencies = [min(finding.severity.rank for finding in group) for group in groups]
        assert urgencies == sorted(urgencies)
    assert consequences


def test_findings_of_unrelated_datacenters_are_not_compared() -> None:
    causes = routes.SERVER_DOWN, routes.NO_LEADER
    findings = [cause.found(datacenter=f"dc{number}") for number in range(100) for cause in causes]
    with mock.patch.object(ordering, "_explains", return_value=False) as explains:
        root_causes_first(findings)
    assert explains.call_count == 100
