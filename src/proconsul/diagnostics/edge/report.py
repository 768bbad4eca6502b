"""The report on API gateways. Its JSON is public, and docs/how-to/troubleshoot-the-edge.md describes it."""

from __future__ import annotations

from proconsul.diagnostics.inventory.rows import DatacenterFinding
from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.edge_summary import GatewaySummary, PublicCertificate, RouteSummary
from proconsul.domain.diagnosis.findings import Severity

BACKEND = "backend"


class EdgeProblem(DatacenterFinding, frozen=True):
    """The view of a finding about a config entry, or with the kind `backend` about a service.

    A consequence has the remedy of its root cause.
    """

    kind: str = ""
    name: str = ""
    severity: Severity = Severity.CRITICAL


class EdgeReport(GoStruct, frozen=True):
    """A gateway has a row for each datacenter in which it runs, or one row without instances."""

    gateways: list[GatewaySummary]
    routes: list[RouteSummary]
    certificates: list[PublicCertificate]
    problems: list[EdgeProblem]
    gaps: list[DatacenterFinding]
