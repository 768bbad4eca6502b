"""Reads the findings out of a server's report. There is no I/O here.

`status`, `federation status`, the matrix and the console use it, so they agree on severities and remedies.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from proconsul.domain.diagnosis.catalog import cause_named, received_remedy
from proconsul.domain.diagnosis.causes import health, replication
from proconsul.domain.diagnosis.findings import Finding, Severity
from proconsul.domain.enrolment import namesakes
from proconsul.federation.status.reports import HEALTH, DatacenterProbe, Probe, ProbeSummary
from proconsul.federation.status.status_report import FederationStatus, NamesakeRow


def findings_of(report: FederationStatus) -> list[Finding]:
    """Returns all findings of the report, for `root_causes_first`."""
    here = report.datacenter
    found = [*probed_findings(report, here), *_of_replication(report)]
    found += (row.finding(here, report.node) for row in report.certificates if row.ends_soon)
    found += report.peering.findings() if report.peering else ()
    found += map(namesake_finding, report.namesakes)
    if report.promotion and report.promotion.conflicts:
        found.append(conflicts_finding(report.promotion.conflicts))
    return found


def probed_findings(status: ProbeSummary, here: str) -> dict[Finding, Probe]:
    """Returns the findings of a server in `here`, each with its row. Its own datacenter and relays are first.

    A finding's datacenter is the one that was probed, and its fault names the one with the failed component.
    """
    found: dict[Finding, Probe] = {}
    for row in sorted(
        status.datacenters,
        key=lambda row: (row.datacenter != here, row.datacenter not in status.relays),
    ):
        shown: set[tuple[str, str]] = set()
        for probe, severity in _failed_rows(row, is_own=row.datacenter == here):
            finding = replace(probe.finding(row.datacenter), severity=severity)
            if probe.part == HEALTH:
                ends = here, row.datacenter, status.primary_datacenter
                finding = replace(finding, depends_on=ends)
            if (probe.cause, probe.reason) not in shown:
                found[finding] = probe
            shown.add((probe.cause, probe.reason))
    return found


def _failed_rows(row: DatacenterProbe, *, is_own: bool) -> Iterator[tuple[Probe, Severity]]:
    """Yields the failures with their severities, which for routes depend on whether calls get around them."""
    stoppers = [probe for probe in (row, *row.problems) if probe.cause]
    yield from ((probe, Severity.CRITICAL) for probe in stoppers)
    yield from ((probe, cause_named(probe.cause).severity) for probe in row.findings)
    for probe in row.warnings:
        declared = cause_named(probe.cause).severity
        yield probe, Severity.WARNING if declared.is_fault else declared
    if row.is_cut and not is_own:
        return  # Its servers and gateways fail for the same reason.
    gateways = row.local_gateways() if is_own or not row.is_direct else ()
    for member in (*row.servers, *gateways):
        is_repeated = any(member.reason in probe.reason for probe in stoppers)
        if member.cause and not is_repeated:
            stops_calls = any(probe.fault == member.fault for probe in stoppers)
            yield member, Severity.CRITICAL if stops_calls else Severity.WARNING


def _of_replication(report: FederationStatus) -> Iterator[Finding]:
    for problem in (report.replication and report.replication.problems) or ():
        yield replication.FAILS.found(
            out_of_sync(problem.kinds, report.datacenter, problem.reason),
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
