"""Shows the report on API gateways as rows of `status`. There is no I/O here."""

import time
from collections.abc import Iterator, Sequence
from copy import replace

from proconsul.diagnostics.edge.report import EdgeReport
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import intentions, requests
from proconsul.domain.diagnosis.edge_summary import GatewaySummary, PublicCertificate
from proconsul.domain.diagnosis.findings import Component, FindingRow
from proconsul.host.status.observations import LocalMachine, Unobserved
from proconsul.host.status.rows import StatusRow
from proconsul.util.listing import some_names


def edge_rows(machine: LocalMachine, report: EdgeReport | Unobserved | None) -> Iterator[StatusRow]:
    """Yields a row for each running gateway, one for all certificates, and one for each problem."""
    if report is None:
        return
    if isinstance(report, Unobserved):
        yield StatusRow.unchecked("API gateways", machine, report)
        return
    yield from (_gateway_row(gateway) for gateway in report.gateways if gateway.healthy)
    if report.certificates:
        yield StatusRow("Site certificates", ". ".join(_describe(report.certificates)))
    yield from map(_problem_row, report.problems)
    for gap in report.gaps:
        finding = replace(received_finding(gap, area=requests), reason=f"not checked. {gap.reason}")
        yield StatusRow.of(f"API gateways in {gap.datacenter}", finding)


def _gateway_row(gateway: GatewaySummary) -> StatusRow:
    published = [
        f"{listener.scheme}://{host}:{listener.port}"
        for listener in gateway.listeners
        for host in listener.hosts
    ]
    routes = f"routes for {some_names(published)}" if published else "nothing is published"
    state = f"{gateway.healthy} of {gateway.instances} healthy in {gateway.datacenter}, {routes}"
    return StatusRow(f"API gateway {gateway.name}", state)


def _describe(certificates: Sequence[PublicCertificate]) -> Iterator[str]:
    if known := [certificate for certificate in certificates if certificate.valid_until]:
        first = min(known, key=lambda certificate: certificate.valid_until)
        end = time.strftime("%F %R UTC", time.gmtime(first.valid_until))
        yield f"{first.name} ends first, at {end}"
    if unread := [certificate.name for certificate in certificates if not certificate.valid_until]:
        yield f"{some_names(unread)}: not checked, so use `proconsul mesh why` with a URL"


def _problem_row(problem: FindingRow) -> StatusRow:
    """A warning about a certificate is not tolerated, because it turns into an outage by itself."""
    finding = replace(received_finding(problem, area=intentions), service=problem.name)
    is_urgent = finding.severity.is_fault or finding.cause.component is Component.CERTIFICATE
    subject = f"{problem.kind} {problem.name}"
    return StatusRow(subject, problem.reason, finding, is_tolerated=not is_urgent)
