"""The response of `GET /v1/internal/federation-status`, which `federation status` decodes.

It extends the probes of `reports` by the findings that need no probe of a route. Times are in RFC 3339.
The command and the agent may differ in version, so a new field needs a default.
"""

from collections.abc import Iterable
from copy import replace
from typing import Self

from msgspec import structs

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.held_certificates import CertificateRow
from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.domain.federation.promotion import PrimaryStatus
from proconsul.federation.status.probed_route import FoundBy, ProbeFinding
from proconsul.federation.status.reports import ProbeSummary
from proconsul.peering.status.report import PeeringReport


class ReplicationRow(ReportRecord, frozen=True):
    """The replication of federation states, which runs only on the leader."""

    running: bool
    last_success: str | None
    last_failure: str | None
    last_error: str
    failures_in_a_row: int
    remote_index: int
    lag_states: int
    lag_indexes: int
    is_checked: bool = False
    """True if the findings cover all kinds of data. It is False if the leader runs Consul."""


class FederationStatus(ProbeSummary, frozen=True, kw_only=True):
    datacenter: str
    leader: bool
    healthy: bool
    """True if no finding is critical or unknown."""
    route: str
    replication: ReplicationRow | None = None
    """None in the primary."""
    promotion: PrimaryStatus | None = None
    certificates: tuple[CertificateRow, ...] = ()
    peering: PeeringReport | None = None
    """The peers of all datacenters. None if no datacenter has or names any."""

    def with_findings(self, found_by: FoundBy, findings: Iterable[Finding]) -> Self:
        """Returns the report with further findings. A fault among them makes it unhealthy."""
        rows = tuple(
            ProbeFinding.made(finding, found_by, finding.datacenter or self.datacenter)
            for finding in findings
        )
        is_healthy = self.healthy and not any(row.is_fault for row in rows)
        return structs.replace(self, findings=self.findings + rows, healthy=is_healthy)

    def with_sites(self, sites: FindingsReport) -> Self:
        """Returns the report with the sites' findings that no probe makes."""
        services = (
            replace(received_finding(row), service=row.name) for row in sites.about_services()
        )
        upkeep = map(received_finding, sites.about_upkeep())
        return self.with_findings(FoundBy.SITE_REPORT, (*services, *upkeep))

    def with_certificates(self, rows: tuple[CertificateRow, ...]) -> Self:
        """Returns the report with the server's certificates and their findings."""
        found = (received_finding(row.problem, self.datacenter) for row in rows if row.problem)
        own = (replace(finding, node=self.node) for finding in found)
        return structs.replace(self, certificates=rows).with_findings(FoundBy.OWN_SERVER, own)

    def with_peering(self, *reports: PeeringReport) -> Self:
        """Returns the report with the peerings and their findings."""
        peering = PeeringReport(
            tuple(peer for report in reports for peer in report.peers),
            tuple(problem for report in reports for problem in report.problems),
        )
        if peering == PeeringReport():
            return self
        return structs.replace(self, peering=peering).with_findings(
            FoundBy.PEERING, peering.findings()
        )
