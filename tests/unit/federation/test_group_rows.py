"""What a group of datacenters takes from a branch, and what a branch learns of the group (ADR 99)."""

from __future__ import annotations

from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.base import encode
from proconsul.domain.branch_config.entries import entry_for
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.config_entries.kinds import DatacenterGroupConfigEntry
from proconsul.federation.groups.rows import GroupSubject, listed_rows, member_rows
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
        ({"all_branches": True}, "would contribute nothing"),
        ({"datacenters": ["*"], "branch_services": ["web"]}, "needs branches"),
        ({"all_branches": True, "branch_services": ["*"]}, "whole names"),
    ],
)
def test_an_entry_without_the_intended_effect_is_refused(
    fields: dict[str, Any], problem: str
) -> None:
    with pytest.raises(InvalidEntryError, match=problem):
        group(**fields).validate()
