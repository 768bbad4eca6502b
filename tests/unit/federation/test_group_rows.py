"""What a group of datacenters takes from a branch, and what a branch learns of the group.

See docs/design/branches.md.
"""

from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.base import encode
from proconsul.domain.branch_config.entries import entry_for
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.config_entries.kinds import DatacenterGroupConfigEntry
from proconsul.federation.groups import rows as group_rows
from proconsul.federation.groups.rows import (
    Contribution,
    GroupSubject,
    checks_of,
    instances_of,
    listed_rows,
    member_rows,
)
from proconsul.rpc import methods
from proconsul.rpc.to_branch.responses import BranchResponseError, checked_response
from proconsul.util.steps import run_to_completion

WEB = GroupSubject(methods.HEALTH_SERVICE_NODES, o.ServiceSpecificRequest(service_name="web"))
SHOPS = {"shop7", "shop8"}


def group(**fields: Any) -> DatacenterGroupConfigEntry:
    return DatacenterGroupConfigEntry(**{"name": "eu", **fields}).normalize()


def from_branch(*services: c.NodeService, claims: str = "") -> list[c.CheckServiceNode]:
    rows = [c.CheckServiceNode(c.Node(node="n", datacenter=claims), row) for row in services]
    response = c.IndexedCheckServiceNodes(nodes=rows)
    return run_to_completion(member_rows(response, "shop7", is_branch=True)).rows


@pytest.mark.parametrize("claims", ["", "dc1"])
def test_a_row_names_the_member_that_has_sent_it(claims: str) -> None:
    (row,) = from_branch(c.NodeService(service="web"), claims=claims)
    assert row.node.datacenter == "shop7"


def test_the_instances_of_one_listed_service_cannot_pose_as_those_of_another() -> None:
    rows = from_branch(*(c.NodeService(service=name) for name in ("web", "till", "db")))
    assert listed_rows(WEB, rows, {"web", "till"}) == rows[:1]


def test_a_branch_lists_each_of_its_services_in_one_spelling() -> None:
    subject = GroupSubject(methods.CATALOG_LIST_SERVICES, o.DCSpecificRequest())
    rows = [(name, []) for name in ("WEB", "Web", "db", "web")]
    assert listed_rows(subject, rows, {"web"}) == [("web", [])]


def test_a_row_that_would_fail_the_whole_response_is_refused() -> None:
    proxy = c.ConnectProxyConfig(config={"a": object})
    with pytest.raises(DomainError, match="JSON cannot represent"):
        from_branch(c.NodeService(service="web", proxy=proxy))


@pytest.mark.parametrize("claim", [{"missing_members": ()}, {"datacenters": ["dc1"]}])
def test_a_branch_cannot_respond_as_a_group(claim: dict[str, Any]) -> None:
    body = encode(c.IndexedHealthChecks(health_checks=[c.HealthCheck()], **claim))
    with pytest.raises(BranchResponseError, match="speaks for a group"):
        checked_response(methods.HEALTH_NODE_CHECKS, o.NodeSpecificRequest(), body, "shop7")


def test_a_branch_learns_nothing_about_the_other_branches_of_a_group() -> None:
    entry = group(datacenters=["dc1", "shop8"], branch_services=["secret"], meta={"a": "b"})
    assert entry_for(entry, "shop7", SHOPS) == group(datacenters=["dc1"])
    assert entry_for(group(datacenters=["shop8"]), "shop7", SHOPS) is None


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"name": "E.U", "datacenters": ["*"]}, "Name must look like"),
        ({"name": "service", "datacenters": ["*"]}, "would not resolve in DNS"),
        ({"name": "_eu", "datacenters": ["*"]}, "would not resolve in DNS"),
        ({}, "no members"),
        ({"datacenters": ["dc*"]}, "neither the name of a datacenter"),
        ({"datacenters": ["*"], "branch_services": ["web"]}, "needs branches"),
        ({"all_branches": True, "branch_services": ["*"]}, "whole names"),
    ],
)
def test_an_entry_without_the_intended_effect_is_refused(
    fields: dict[str, Any], problem: str
) -> None:
    with pytest.raises(InvalidEntryError, match=problem):
        group(**fields).validate()


@pytest.mark.parametrize(
    ("subject", "services", "is_asked"),
    [
        (WEB, {"web"}, True),
        (WEB, {"db"}, False),
        (GroupSubject(methods.CATALOG_LIST_SERVICES, o.DCSpecificRequest()), {"db"}, True),
        (GroupSubject(methods.CATALOG_LIST_SERVICES, o.DCSpecificRequest()), set(), False),
        (GroupSubject(methods.CATALOG_LIST_NODES, o.DCSpecificRequest()), {"db"}, False),
    ],
)
def test_a_branch_is_asked_only_for_its_listed_services(
    subject: GroupSubject, services: set[str], is_asked: bool
) -> None:
    assert subject.concerns(services) == is_asked


@pytest.mark.parametrize(
    ("response", "rows"),
    [
        (c.IndexedServices(services={"web": [], "db": ["v1"]}), [("db", ["v1"]), ("web", [])]),
        (c.IndexedServices(services=None), []),
        (c.IndexedHealthChecks(health_checks=[c.HealthCheck(node="n")]), [c.HealthCheck(node="n")]),
        (c.IndexedHealthChecks(health_checks=None), []),
        (c.IndexedNodes(nodes=[c.Node(datacenter="dc1")]), [c.Node(datacenter="dc2")]),
        (c.IndexedNodes(nodes=None), []),
        (
            c.IndexedNodeServices(node_services=c.NodeServices(node=c.Node())),
            [c.NodeServices(node=c.Node(datacenter="dc2"))],
        ),
        (c.IndexedNodeServices(node_services=c.NodeServices(node=None)), []),
        (c.IndexedNodeServices(node_services=None), []),
    ],
)
def test_each_kind_of_response_contributes_its_rows_and_a_null_contributes_none(
    response: Any, rows: list[Any]
) -> None:
    assert run_to_completion(member_rows(response, "dc2", is_branch=False)).rows == rows


def test_a_row_that_names_its_member_stays_the_same_object() -> None:
    row = c.CheckServiceNode(c.Node(datacenter="dc2"), c.NodeService())
    response = c.IndexedCheckServiceNodes(nodes=[row])
    assert run_to_completion(member_rows(response, "dc2", is_branch=False)).rows[0] is row


def test_only_a_branch_has_a_limit_on_its_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    def size(count: int, *, is_branch: bool) -> int:
        response = c.IndexedNodes(nodes=[c.Node()] * count)
        return run_to_completion(member_rows(response, "shop7", is_branch=is_branch)).size

    limit = size(2, is_branch=True)
    monkeypatch.setattr(group_rows, "BRANCH_BYTES_MAX", limit)
    assert size(2, is_branch=True) == limit
    assert size(9, is_branch=False) > limit
    with pytest.raises(DomainError, match="a branch may contribute at most"):
        size(3, is_branch=True)


@pytest.mark.parametrize(
    ("node", "service", "is_listed"),
    [("n2", "WEB", True), ("n1", "", True), ("n1", "db", False), ("n2", "", False)],
)
def test_a_branch_contributes_the_checks_of_its_listed_services_and_of_their_nodes(
    node: str, service: str, is_listed: bool
) -> None:
    subject = GroupSubject(methods.HEALTH_CHECKS_IN_STATE, o.ChecksInStateRequest())
    of_web = c.HealthCheck(node="n1", service_name="web")
    check = c.HealthCheck(node=node, service_name=service)
    assert listed_rows(subject, [of_web, check], {"web"}) == (
        [of_web, check] if is_listed else [of_web]
    )


@pytest.mark.parametrize("checks", [None, [c.HealthCheck(status=c.PASSING)]])
@pytest.mark.parametrize(
    ("failure", "reason"),
    [(DomainError("no route"), "no route"), (TimeoutError(), "no response in time")],
)
def test_the_instances_of_a_silent_member_get_a_critical_check_with_the_reason(
    checks: list[c.HealthCheck] | None, failure: Exception, reason: str
) -> None:
    row = c.CheckServiceNode(c.Node(node="n"), c.NodeService(), checks)
    assert run_to_completion(instances_of(Contribution("dc2", [row]))) == [row]
    (marked,) = run_to_completion(instances_of(Contribution("dc2", [row], failure=failure)))
    *own, added = marked.checks or ()
    assert own == (checks or [])
    assert added.status == c.CRITICAL
    assert reason in added.output


@pytest.mark.parametrize(
    ("failure", "states"), [(None, [c.PASSING]), (TimeoutError(), [c.PASSING, c.CRITICAL])]
)
def test_only_a_silent_member_gets_a_further_check(
    failure: Exception | None, states: list[str]
) -> None:
    part = Contribution("dc2", [c.HealthCheck(node="n", status=c.PASSING)], failure=failure)
    assert [row.status for row in run_to_completion(checks_of(part, of_service=False))] == states
