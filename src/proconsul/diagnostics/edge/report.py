"""The report on API gateways. Its JSON is public, and has no key, path of a file, or value of a match."""

from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.edge_summary import GatewaySummary, PublicCertificate, RouteSummary
from proconsul.domain.diagnosis.findings import FindingRow

BACKEND = "backend"


class EdgeReport(GoStruct, frozen=True):
    """A gateway has a row for each datacenter in which it runs, or one row without instances."""

    gateways: list[GatewaySummary]
    routes: list[RouteSummary]
    certificates: list[PublicCertificate]
    problems: list[FindingRow]
    """About config entries and backends. A consequence has the remedy of its root cause."""
    gaps: list[FindingRow]
