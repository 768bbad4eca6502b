"""How reports and probes become findings, and which names a token sees in them, without servers."""

from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.diagnostics.sites import collector
from proconsul.diagnostics.sites.watch import NoReport
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.base import encode
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.findings import FaultPlace, Finding, FindingRow, Severity
from proconsul.domain.diagnosis.site_report import DownService, FindingsRequest, SiteReport
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.remedies import Action, Step
from proconsul.domain.federation.roles import Roles
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory, authorizer_for

NAMING = next(cause for cause in CAUSES if cause.may_name_services)
OUTAGE = SiteReport(down=(DownService("payroll", "n1", "application"),))
FINDING = SiteReport(findings=(FindingRow.of(NAMING.found("payroll fails", datacenter="dc2")),))


async def shown(report: SiteReport, here: Authorizer, there: Authorizer | ProconsulError) -> bytes:
    """Returns what dc1 shows of a report of dc2. `there` is the result of resolving the token for dc2."""
    parts: Any = SimpleNamespace(
        context=ServerInMemory(),
        known_sites=lambda: {"dc1", "dc2"},
        tokens=SimpleNamespace(resolve_in=mock.AsyncMock(side_effect=[there])),
        recorder=SimpleNamespace(last_seen={}),
    )
    watch = SimpleNamespace(read_once=mock.AsyncMock(return_value={"dc2": report}))
    with mock.patch.multiple(collector, OwnSite=mock.Mock(), SiteWatch=lambda *_: watch):
        sites = collector.SiteCollector(parts)
    found = await sites.findings(FindingsRequest(site="dc2", only_services=True), here)
    assert found.sites[0].findings
    return encode(found)


@pytest.mark.parametrize("report", [OUTAGE, FINDING], ids=["outage", "finding"])
@pytest.mark.parametrize(
    ("there", "is_named"),
    [
        (authorizer_for('service_prefix "" { policy = "read" }'), True),
        (authorizer_for('service "web" { policy = "read" }'), False),
        (ProconsulError("the primary does not respond"), False),
    ],
    ids=["may read", "may not read", "unknown"],
)
async def test_only_the_permissions_in_a_site_reveal_the_names_of_its_services(
    report: SiteReport, there: Authorizer | ProconsulError, is_named: bool
) -> None:
    assert (b"payroll" in await shown(report, EVERYTHING, there)) == is_named


@pytest.mark.parametrize(("rules", "is_named"), [('peering = "read"', True), ("", False)])
async def test_the_name_of_a_peer_needs_peering_read(rules: str, is_named: bool) -> None:
    report = SiteReport(findings=(FindingRow.of(NAMING.found("bank fails", peer="bank")),))
    assert (b"bank" in await shown(report, authorizer_for(rules), EVERYTHING)) == is_named


class Hub:
    """The collector of dc1, with given reports of sites and given findings of its probes."""

    def __init__(self, **results: SiteReport | NoReport) -> None:
        self.server = ServerInMemory()
        self.of_routes: dict[str, list[Finding]] = {}
        self.probed: dict[str, float] = {}
        """The sites whose routes are probed, with the age in seconds that a result may have."""
        parts: Any = SimpleNamespace(
            context=self.server,
            known_sites=lambda: set(results),
            tokens=SimpleNamespace(resolve_in=mock.AsyncMock(return_value=EVERYTHING)),
            recorder=SimpleNamespace(last_seen={}),
        )
        watch = SimpleNamespace(latest=mock.AsyncMock(return_value=results))
        probes = SimpleNamespace(findings=self._probe, forget=len, is_cleared=lambda _: False)
        with mock.patch.multiple(
            collector, OwnSite=mock.Mock(), SiteWatch=lambda *_: watch, RouteProbes=lambda _: probes
        ):
            self._collector = collector.SiteCollector(parts)

    async def _probe(self, fresh_s: dict[str, float], _wait_s: float) -> dict[str, list[Finding]]:
        self.probed = fresh_s
        return self.of_routes

    async def findings(
        self, authorizer: Authorizer = EVERYTHING
    ) -> dict[str, tuple[FindingRow, ...]]:
        report = await self._collector.findings(FindingsRequest(follow=True), authorizer)
        return {site.name: site.findings for site in report.sites}


def report_of(*findings: Finding) -> SiteReport:
    return SiteReport(findings=tuple(map(FindingRow.of, findings)))


def causes(rows: tuple[FindingRow, ...]) -> set[str]:
    return {row.cause for row in rows}


async def test_a_silent_site_has_the_fault_of_its_route_or_else_the_reason_for_its_absence() -> (
    None
):
    hub = Hub(cut=NoReport(), slow=NoReport(), ship=NoReport(), failing=NoReport("no disk"))
    roles = Roles().with_reachability("ship", 1, outbound_only=False, often_offline=True)
    hub.server.membership.current = Membership(roles=roles)
    hub.of_routes["cut"] = [routes.NO_GATEWAY.found(datacenter="cut")]
    assert {name: causes(rows) for name, rows in (await hub.findings()).items()} == {
        "cut": {routes.NO_GATEWAY.code},
        "slow": {health.SITE_UNREPORTED.code},
        "ship": {routes.OFFLINE.code},
        "failing": {health.SITE_UNREPORTED.code},
    }
    assert hub.probed == {
        "cut": collector.ROUTE_FRESH_S,
        "slow": collector.ROUTE_FRESH_S,
        "ship": collector.ABSENCE_FRESH_S,
    }


PLANNED = next(cause for cause in CAUSES if cause.is_planned)


async def test_the_route_of_a_site_that_reports_is_probed_only_if_it_may_be_cut() -> None:
    hub = Hub(
        lagging=report_of(health.ROOTS_DIFFER.found()),
        maintained=report_of(PLANNED.found()),
        unrelated=report_of(health.SINGLE_GATEWAY.found()),
    )
    await hub.findings()
    assert hub.probed.keys() == {"lagging", "maintained"}


async def test_a_finding_of_the_primary_about_another_site_is_shown_there() -> None:
    about = FindingRow.of(health.MACHINE_LEFT.found(datacenter="dc2"))
    found = await Hub(dc1=SiteReport(about_others=(about,)), dc2=SiteReport()).findings()
    assert (causes(found["dc1"]), causes(found["dc2"])) == (set(), {about.cause})


@pytest.mark.parametrize(("skewed", "blamed"), [(1, ""), (2, "s1")])
async def test_our_server_is_blamed_for_the_clocks_only_if_they_differ_in_most_sites(
    skewed: int, blamed: str
) -> None:
    other = health.SINGLE_GATEWAY.found()
    reports = [report_of(routes.CLOCK_SKEW.found(), other)] * skewed + [report_of(other)]
    found = await Hub(dc2=reports[0], dc3=reports[1]).findings()
    nodes = {row.cause: row.node for row in found["dc2"]}
    assert nodes == {routes.CLOCK_SKEW.code: blamed, other.cause.code: ""}


@pytest.mark.parametrize(
    ("site", "named", "machine"),
    [("dc1", "", "n1"), ("dc2", "", "dc2/n1"), ("dc2", "dc3", "dc3/n1")],
)
async def test_the_remedy_of_another_site_names_machines_with_their_datacenter(
    site: str, named: str, machine: str
) -> None:
    remedy = (Step(Action.DIAGNOSE, named, ("n1",)),)
    found = await Hub(**{site: report_of(health.MACHINE_LEFT.found(remedy=remedy))}).findings()
    assert found[site][0].steps[0].nodes == (machine,)


async def test_a_finding_without_a_peer_needs_no_permission_for_peerings() -> None:
    hub = Hub(dc2=report_of(health.MACHINE_LEFT.found("n1 has left")))
    assert (await hub.findings(authorizer_for("")))["dc2"][0].reason == "n1 has left"


@pytest.mark.parametrize(
    ("reported", "probed", "merged"),
    [
        (Severity.WARNING, Severity.CRITICAL, (Severity.CRITICAL, "gateway/dc2")),
        (Severity.CRITICAL, Severity.CRITICAL, (Severity.CRITICAL, "")),
        (Severity.WARNING, Severity.NOTE, (Severity.WARNING, "")),
    ],
)
async def test_a_probe_only_turns_the_warning_of_a_site_into_a_fault(
    reported: Severity, probed: Severity, merged: tuple[Severity, str]
) -> None:
    hub = Hub(dc2=report_of(PLANNED.found(severity=reported)))
    hub.of_routes["dc2"] = [
        replace(PLANNED.found(severity=probed), fault=FaultPlace("gateway", "dc2"))
    ]
    assert [(row.severity, row.fault) for row in (await hub.findings())["dc2"]] == [merged]


async def test_a_probe_adds_its_faults_to_a_report_but_no_unrelated_warning() -> None:
    hub = Hub(dc2=SiteReport())
    hub.of_routes["dc2"] = [routes.NO_GATEWAY.found(), routes.DETOUR.found()]
    assert causes((await hub.findings())["dc2"]) == {routes.NO_GATEWAY.code}
