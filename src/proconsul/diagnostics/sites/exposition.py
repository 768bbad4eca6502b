"""Writes the findings of all sites in Prometheus's text format."""

from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.telemetry.metrics import prometheus_labels


def expose_findings(report: FindingsReport) -> bytes:
    """Returns the document. Findings that differ only in their reasons are one series."""
    lines = ["# HELP proconsul_site_up 1 if the site reports.", "# TYPE proconsul_site_up gauge"]
    for site in report.sites:
        place = prometheus_labels((("site", site.name),))
        lines.append(f"proconsul_site_up{place} {site.reports:d}")
    lines += "# HELP proconsul_finding 1 while it lasts.", "# TYPE proconsul_finding gauge"
    series = (
        (
            ("site", site.name),
            ("cause", row.cause),
            ("severity", str(row.severity)),
            ("service", row.name if row.kind == "service" else ""),
            ("node", row.node),
            ("follows_from", row.follows_from),
        )
        for site in report.sites
        for row in site.findings
    )
    lines += (f"proconsul_finding{prometheus_labels(labels)} 1" for labels in dict.fromkeys(series))
    return "".join(f"{line}\n" for line in lines).encode(errors="replace")
