"""Reads the findings out of a server's report. There is no I/O here.

`status`, `federation status`, the matrix and the console use it, so they agree on severities and remedies.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TypeVar

from msgspec.structs import replace

from proconsul.domain.diagnosis.catalog import received_finding, received_remedy
from proconsul.domain.diagnosis.causes import health, maintenance, replication, routes
from proconsul.domain.diagnosis.findings import Component, Finding, Severity
from proconsul.domain.enrolment import namesakes
from proconsul.federation.status.reports import HEALTH, DatacenterProbe, Probe, ProbeSummary
from proconsul.federation.status.status_report import FederationStatus, NamesakeRow

SummaryT = TypeVar("SummaryT", bound=ProbeSummary)
ProbeT = TypeVar("ProbeT", bound=Probe)


def findings_of(report: FederationStatus) -> list[Finding]:
    """Returns all findings of the report, for `root_causes_first`."""
    here = report.datacenter
    found = [*probed_findings(report, here), *_of_replication(report)]
    for row in report.certificates:
        if row.problem:
            finding = received_finding(row.problem)
            found.append(replace(finding, datacenter=here, node=report.node))
    found += report.peering.findings() if report.peering else ()
    found += map(namesake_finding, report.namesakes)
    if report.promotion and report.promotion.conflicts:
        found.append(conflicts_finding(report.promotion.conflicts))
    found += (replace(received_finding(row), service=row.name) for row in report.services)
    found += map(received_finding, report.upkeep)
    return found


def probed_findings(status: ProbeSummary, here: str) -> dict[Finding, Probe]:
    """Returns the findings of a server in `here`, each with its row. Its own datacenter and relays are first.

    A finding's datacenter is the one that was probed, and its fault names the one with the failed component.
    """
    stoppers = [probe for row in status.datacenters for probe in _stoppers(row)]
    found: dict[Finding, Probe] = {}
    for row in sorted(
        status.datacenters,
        key=lambda row: (row.datacenter != here, row.datacenter not in status.relays),
    ):
        failures = list(_of_datacenter(row, stoppers))
        if (
            row.datacenter == here or not row.is_cut
        ):  # Otherwise all its members fail for one reason.
            failures += _of_members(row, stoppers, is_own=row.datacenter == here)
        shown: set[tuple[str, str]] = set()
        ends = here, row.datacenter, status.primary_datacenter
        for finding, probe in failures:
            if (probe.cause, probe.reason) not in shown:
                found[replace(finding, depends_on=ends if probe.part == HEALTH else ())] = probe
            shown.add((probe.cause, probe.reason))
    return found


def with_severities(status: SummaryT) -> SummaryT:
    """Returns the report for the HTTP API, in which each failed probe has a severity and a datacenter.

    Servers send neither, because both follow from the probe's position in the report.
    """
    stoppers = [probe for row in status.datacenters for probe in _stoppers(row)]
    return replace(status, datacenters=tuple(_rated(row, stoppers) for row in status.datacenters))


def _rated(row: DatacenterProbe, stoppers: Sequence[Probe]) -> DatacenterProbe:
    severities = {probe: finding.severity for finding, probe in _of_datacenter(row, stoppers)}

    def rate(probe: ProbeT) -> ProbeT:
        if not probe.cause:
            return probe
        otherwise = Severity.NOTE if row.offline else _member_severity(probe, stoppers)
        return replace(probe, datacenter=row.datacenter, severity=severities.get(probe, otherwise))

    return replace(
        rate(row),
        servers=tuple(map(rate, row.servers)),
        gateways=tuple(map(rate, row.gateways)),
        remote_gateways=tuple(map(rate, row.remote_gateways)),
        problems=tuple(map(rate, row.problems)),
        findings=tuple(map(rate, row.findings)),
        warnings=tuple(map(rate, row.warnings)),
    )


def _member_severity(member: Probe, stoppers: Sequence[Probe]) -> Severity:
    stops_calls = any(probe.fault == member.fault for probe in stoppers)
    return Severity.CRITICAL if stops_calls else Severity.WARNING


def _stoppers(row: DatacenterProbe) -> list[Probe]:
    """Returns the failures that stop calls from or to the datacenter. An absence is no failure."""
    return [probe for probe in (row, *row.problems) if probe.cause and not row.offline]


def _of_datacenter(
    row: DatacenterProbe, stoppers: Sequence[Probe]
) -> Iterator[tuple[Finding, Probe]]:
    """Yields warnings, failed routes and health checks. `stoppers` are those of the whole report."""
    name = row.datacenter
    gateways = f"{Component.GATEWAY}/{name}"
    has_no_gateway = (routes.NO_GATEWAY.code, gateways) in {(p.cause, p.fault) for p in stoppers}
    for probe in row.warnings:
        finding = probe.finding(name)
        if has_no_gateway and finding.cause in maintenance.PLANNED:  # It is the root of the outage.
            finding = replace(finding, severity=Severity.CRITICAL, fault=gateways)
        elif finding.severity.is_fault:
            finding = replace(finding, severity=Severity.WARNING)
        yield finding, probe
    for probe in _stoppers(row):
        yield replace(probe.finding(name), severity=Severity.CRITICAL), probe
    yield from ((probe.finding(name), probe) for probe in row.findings)


def _of_members(
    row: DatacenterProbe, stoppers: Sequence[Probe], *, is_own: bool
) -> Iterator[tuple[Finding, Probe]]:
    """Yields the failed servers and gateways, as warnings if calls get around them."""
    gateways = row.local_gateways() if is_own or not row.is_direct else ()
    for member in (*row.servers, *gateways):
        if member.cause and not any(member.reason in probe.reason for probe in _stoppers(row)):
            severity = _member_severity(member, stoppers)
            yield replace(member.finding(row.datacenter), severity=severity), member


def _of_replication(report: FederationStatus) -> Iterator[Finding]:
    kinds_by_problem = report.replication.kinds_by_problem() if report.replication else {}
    for problem, kinds in kinds_by_problem.items():
        yield replication.FAILS.found(
            out_of_sync(kinds, report.datacenter, problem.reason),
            datacenter=report.datacenter,
            depends_on=(report.primary_datacenter,),
            remedy=received_remedy(problem.remedy, problem.steps),
        )


def out_of_sync(kinds: Sequence[str], datacenter: str, error: str) -> str:
    """Returns the reason of a finding about replication."""
    return f"the copy of {', '.join(kinds)} in {datacenter} is not in sync: {error}"


def namesake_finding(row: NamesakeRow) -> Finding:
    """Returns the finding for a service whose datacenters have not chosen whether it is shared."""
    warning = namesakes.warning(namesakes.listing(row.datacenters), fails_over=row.fails_over)
    return health.NAMESAKES.found(f"the service {row.service} {warning}", service=row.service)


def conflicts_finding(count: int) -> Finding:
    """Returns the finding for the rows that a promotion has overwritten."""
    return health.PROMOTION_CONFLICTS.found(
        f"{count} rows differed from the new primary's, and were saved"
    )
