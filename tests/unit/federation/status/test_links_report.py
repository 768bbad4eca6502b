"""What readers learn from a server's probes: a token that only reads the catalog, and other releases."""

import json
from copy import replace
from typing import Any

import pytest

from proconsul.diagnostics.client import SiteClient
from proconsul.diagnostics.overview.live_matrix import LiveMatrix
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.federation.states import ServerReport
from proconsul.federation.status import documents, reports
from proconsul.federation.status.probed_route import FoundBy, Probe, ProbedRoute, UnusableGateway
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.rpc.to_branch.reports import checked_report
from proconsul.runtime.scope import TaskScope
from tests.support.probe_report_support import Servers, failure, probe, summary, wall

OLD_STATUS = {"Node": "s1", "PrimaryDatacenter": "dc1", "Datacenters": [{"Datacenter": "dc2"}]}


def test_the_links_have_nothing_about_machines_or_replication() -> None:
    public = FoundBy.CALL, FoundBy.ROUTE, FoundBy.RETURN_ROUTE
    route = ProbedRoute(
        datacenter="dc2",
        leader="private",
        unusable_gateways=(UnusableGateway("lan", "private"),),
        probes=(Probe(datacenter="dc2", kind=FoundBy.SERVER, node="private"),),
        findings=tuple(
            failure("dc2", "rpc", kind, reason="public" if kind in public else "private")
            for kind in FoundBy
        ),
    )
    gateway = reports.RegisteredGateway("gw", "id", "lan", "wan", failing_check="private")
    replica = reports.ReplicaProgress("tokens", running=True, last_error="private")
    whole = documents.encoded(
        reports.ProbeReport(**summary(route), gateways={"dc1": [gateway]}, replicas=(replica,))
    )
    links = documents.only_links(whole)
    assert (whole.document.count("private"), links.document.count("private")) == (12, 0)
    assert links.document.count("public") == 3


def test_a_failed_member_is_critical_only_if_its_fault_stops_calls() -> None:
    code = routes.SERVER_UNREACHABLE.code
    findings = (
        failure("dc2", code, FoundBy.ROUTE, fault="gateway/dc2"),
        failure("dc2", code, FoundBy.SERVER, target="s1", fault="servers/dc2"),
        failure("dc2", code, FoundBy.SERVER, target="s2", fault="gateway/dc2"),
    )
    completed = summary(ProbedRoute(datacenter="dc2", findings=findings))["findings"]
    assert [row.severity for row in completed] == ["critical", "warning", "critical"]


@pytest.mark.virtual_time
async def test_the_matrix_cannot_tell_about_links_whose_report_it_cannot_read() -> None:
    servers = Servers("dc1", "dc2")

    async def rpc(method: Method, request: Any) -> Any:
        if method is methods.INTERNAL_FEDERATION_SURVEY and request.datacenter == "dc2":
            return ServerReport(json.dumps({"Status": OLD_STATUS, "Gateways": {}}))
        return await servers.rpc(method, request)

    async with TaskScope("test") as scope:
        _, matrix = await LiveMatrix(SiteClient(rpc, "secret", "dc1"), scope.spawn, wall).get(0, 0)
    assert [(row.view, row.state) for row in matrix.datacenters] == [
        ("live", "works"),
        ("limited", "works"),
    ]
    assert [link.state for link in matrix.links] == ["works", "unknown"]
    assert (matrix.state, matrix.causes) == ("unknown", [])
    assert "same version" in matrix.links[1].problem.remedy


def test_a_branch_with_many_probes_keeps_its_findings_and_names_itself_as_their_observer() -> None:
    probed = [probe(f"dc{number}", "TLS", "certificate-expired") for number in range(20)]
    fields = summary(*probed)
    fields["findings"] = tuple(replace(row, seen_from="dc1") for row in fields["findings"])
    sent = documents.encoded(reports.ProbeReport(**fields, gateways={}))
    report = documents.decoded(checked_report(methods.INTERNAL_FEDERATION_SURVEY, sent, "shop"))
    assert all(route.failure for route in report.routes.values())
    assert {(row.seen_from, row.depends_on) for row in report.findings} == {("shop", ())}
