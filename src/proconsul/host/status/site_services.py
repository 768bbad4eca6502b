"""Shows the services without a healthy instance as rows of `status`. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import services
from proconsul.host.status.observations import MachineObservations, Unobserved
from proconsul.host.status.rows import StatusRow
from proconsul.util.gocase import go_lower


def down_service_rows(observed: MachineObservations) -> Iterator[StatusRow]:
    """Yields a row for each, unless this machine's own instances or upstreams have one."""
    machine = observed.machine
    if isinstance(observed.sites, Unobserved):
        yield StatusRow.unchecked("Other services", machine, observed.sites)
        return
    upstreams = {go_lower(row.name) for service in observed.services for row in service.upstreams}
    for row in observed.sites.about_services() if observed.sites else ():
        finding = replace(received_finding(row), service=row.name)
        is_here = row.datacenter == machine.datacenter
        is_called_here = (
            go_lower(row.name) in upstreams and finding.cause is not services.FAILED_OVER
        )
        if not (is_here and (row.node == machine.node or is_called_here)):
            subject = f"Service {row.name} in {row.datacenter}" if row.name else "A service"
            yield StatusRow(
                subject, row.reason, finding, is_tolerated=not finding.severity.is_fault
            )
