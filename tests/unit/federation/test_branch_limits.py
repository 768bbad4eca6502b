"""What counts of a branch's gateways, reports and figures (docs/design/branches.md)."""

import json

import pytest

from proconsul.diagnostics.inventory.branches import SERVICE_ROWS_MAX, require_small
from proconsul.diagnostics.traffic.report import BRANCH_ROWS_MAX, BRANCH_TOP_MAX, combine_traffic
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.federation import history as h
from proconsul.domain.federation.branch_gateways import (
    BRANCH_GATEWAYS_MAX,
    state_for_branch,
    state_of_branch,
)
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.states import FederationState, ServerReport, addresses
from proconsul.domain.mesh.traffic import DatacenterTraffic, MeasuredCall, ProxySample
from proconsul.mesh.traffic import history as samples
from proconsul.rpc import methods
from proconsul.rpc.to_branch.reports import checked_report
from proconsul.util.errors import WireError

ROLES = Roles().with_branch("shop1").with_branch("shop2")


def gateway(host: str, port: int = 8443) -> c.CheckServiceNode:
    node = c.Node(node="gw", address="private", meta={"rack": "private"})
    service = c.NodeService(
        id="gw", port=1, tags=["private"], tagged_addresses={"wan": c.ServiceAddress(host, port)}
    )
    check = c.HealthCheck(check_id="private", status=c.CRITICAL, output="private")
    return c.CheckServiceNode(node, service, [check])


def test_only_a_few_valid_addresses_of_a_branch_count() -> None:
    invalid = [gateway("a b"), gateway("fe80::1%eth0"), gateway("shop.example", 1 << 16)]
    twins = [gateway("2001:db8::1"), gateway("2001:DB8:0::1")] * 100
    kept = state_of_branch(FederationState("shop1", invalid + twins)).mesh_gateways
    assert len(kept) == BRANCH_GATEWAYS_MAX
    assert addresses(kept, wan=True) == (("2001:db8::1", 8443),)


@pytest.mark.parametrize(("owner", "has_address"), [("dc1", True), ("shop2", False)])
def test_a_branch_learns_only_the_route_and_the_health_of_other_gateways(
    owner: str, has_address: bool
) -> None:
    shown = state_for_branch(FederationState(owner, [gateway("public")]), "shop1", ROLES)
    assert b"private" not in encode(shown)
    assert (b"public" in encode(shown)) == has_address
    assert shown.mesh_gateways[0].is_critical
    assert state_for_branch(shown, "shop1", ROLES) == shown


def test_a_report_of_a_branch_has_no_remedy_and_no_fault_of_others() -> None:
    row = {
        "Datacenter": "dc1",
        "Fault": "gateway/dc1",
        "Remedy": "rm",
        "Reason": "a\n`rm`",
        "Promotions": [1],
    }
    report = checked_report(methods.STATUS_INSPECT, ServerReport(json.dumps(row)), "shop1")
    assert json.loads(report.document) == {
        "Datacenter": "shop1",
        "Fault": "gateway/shop1",
        "Remedy": "run `proconsul federation status shop1` for the remedy",
        "Reason": "the branch shop1 reports \"a?'rm'\"",
        "Promotions": [],
    }


@pytest.mark.parametrize(
    "document",
    ["[]", '{"a":' * 5000, '{"a":' * 20 + "1" + "}" * 20, " " * (1 << 20) + "{}"],
    ids=len,
)
def test_a_malformed_report_of_a_branch_is_refused(document: str) -> None:
    with pytest.raises(WireError):
        checked_report(methods.STATUS_INSPECT, ServerReport(document), "shop1")


def test_branches_do_not_take_the_place_of_others() -> None:
    branches = [f"a{n}" for n in range(100)]
    assert h.within_limits([*branches, "dc1"], branches) == ["dc1", *branches]


def test_a_branch_cannot_push_other_calls_off_the_screen() -> None:
    def traffic(count: int, errors: float, window_s: float) -> DatacenterTraffic:
        figures = dict.fromkeys(("rate", "rejected", "open", "bytes", "p50", "p95", "p99"), 1)
        call = MeasuredCall(
            source="a",
            destination="b",
            destination_datacenter="dc1",
            destination_peer="",
            protocol="http",
            errors=errors,
            **figures,
        )
        return DatacenterTraffic(window_s, [call] * count, ["a"])

    parts = {"dc1": traffic(1, 0, 10), "shop1": traffic(1000, 1e9, 0)}
    report = combine_traffic(parts, (), "", "", branches={"shop1"})
    assert report.calls[BRANCH_TOP_MAX].source_datacenter == "dc1"
    assert len(report.calls) == 1 + BRANCH_ROWS_MAX
    assert report.window_seconds == 10
    assert [gap.datacenter for gap in report.gaps] == ["shop1"]


def test_a_node_that_fills_the_leaders_memory_loses_its_own_samples(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(samples, "BYTES_MAX", 100)
    history = samples.SampleHistory()
    history.add("greedy", [ProxySample("p", encoded=bytes(100))], 0)
    history.add("modest", [ProxySample("p", encoded=bytes(10))], 0)
    assert history.latest("greedy", "p", 0).gap
    assert not history.latest("modest", "p", 0).gap
    assert history.size == 10


def test_a_branch_with_a_costly_catalog_is_left_out_of_reports() -> None:
    instances = [c.CheckServiceNode()] * SERVICE_ROWS_MAX
    require_small(instances, ())
    with pytest.raises(DomainError, match="run it in the branch"):
        require_small(instances * 2, ())
