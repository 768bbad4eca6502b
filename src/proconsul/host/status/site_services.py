"""Shows the findings that the sites report, and no probe makes, as rows of `status`. There is no I/O here."""

from collections.abc import Iterator
from copy import replace

from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import health, services
from proconsul.domain.diagnosis.findings import Component, Finding
from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.domain.federation.remedies import look_from_here
from proconsul.host.status.observations import LocalMachine, MachineObservations, Unobserved
from proconsul.host.status.rows import StatusRow
from proconsul.util.gocase import go_lower
from proconsul.util.listing import TABULATED_MAX, some_names
from proconsul.util.quoting import quoted_name

_WITH_OWN_ROWS = Component.CERTIFICATE, Component.SNAPSHOTS, Component.MACHINE, Component.PROXY
"""`status` has other rows for these parts of its own machine."""


def down_service_rows(observed: MachineObservations) -> Iterator[StatusRow]:
    """Yields a row for each, unless this machine's own instances or upstreams have one."""
    machine = observed.machine
    if isinstance(observed.sites, Unobserved):
        yield StatusRow.unchecked("Other services", machine, observed.sites)
        return
    yield from _unreported(observed)
    upstreams = {go_lower(row.name) for service in observed.services for row in service.upstreams}
    for row in observed.sites.about_services() if observed.sites else ():
        finding = replace(received_finding(row), service=row.name)
        is_here = row.datacenter == machine.datacenter
        is_called_here = (
            go_lower(row.name) in upstreams and finding.cause is not services.FAILED_OVER
        )
        if not (is_here and (row.node == machine.node or is_called_here)):
            subject = (
                f"Service {quoted_name(row.name)} in {row.datacenter}" if row.name else "A service"
            )
            yield StatusRow(
                subject, row.reason, finding, is_tolerated=not finding.severity.is_fault
            )


def upkeep_rows(observed: MachineObservations) -> Iterator[StatusRow]:
    """Yields the most urgent findings about disks, certificates, snapshots and units without another row."""
    machine = observed.machine
    if not isinstance(observed.sites, FindingsReport):
        return
    findings = [
        finding
        for finding in map(received_finding, observed.sites.about_upkeep())
        if not _has_own_row(machine, finding)
    ]
    for finding in findings[:TABULATED_MAX]:
        subject = f"Datacenter {finding.datacenter}"
        yield StatusRow(
            subject, finding.reason, finding, is_tolerated=not finding.severity.is_fault
        )
    if omitted := len(findings[TABULATED_MAX:]):
        yield StatusRow("Other servers", f"{omitted} more findings are in `federation status`")


def _has_own_row(machine: LocalMachine, finding: Finding) -> bool:
    is_observed = finding.cause.component in _WITH_OWN_ROWS
    is_here = finding.datacenter == machine.datacenter and finding.node in ("", machine.node)
    return is_observed and is_here


def _unreported(observed: MachineObservations) -> Iterator[StatusRow]:
    """Yields a warning for the sites that did not report although their links work."""
    probes = None if isinstance(observed.links, Unobserved) else observed.links.probes
    if not (probes and isinstance(observed.sites, FindingsReport)):
        return
    working = {name for name, row in probes.routes.items() if row.reachable and not row.problems}
    if names := [
        row.name for row in observed.sites.sites if not row.reports and row.name in working
    ]:
        finding = health.SITE_UNREPORTED.found(
            f"not checked in {some_names(names)}", remedy=look_from_here(names[0])
        )
        yield StatusRow("Other services", finding.reason, finding, is_tolerated=True)
