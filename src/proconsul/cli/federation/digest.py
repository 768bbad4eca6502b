"""Selects what `federation status` prints about many datacenters."""

from collections.abc import Iterator, Mapping, Sequence

from proconsul.cli.reports import table
from proconsul.config.goflags import bool_flag
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.diagnosis.ordering import RankedFinding
from proconsul.federation.status.probed_route import ProbedRoute
from proconsul.federation.status.status_report import FederationStatus
from proconsul.util.listing import TABULATED_MAX, some_names

ALL_FLAG = bool_flag(
    "all", f"Show all details, and every datacenter even if there are more than {TABULATED_MAX}."
)


def headline(groups: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yields a table that counts the datacenters in each state. `groups` has their names by state."""
    rows = ([state, str(len(names)), some_names(names)] for state, names in groups.items() if names)
    yield from table(["State", "Count", "Datacenters (-all shows each)"], rows)


def status_groups(
    report: FederationStatus, ranked: Sequence[RankedFinding]
) -> dict[str, list[str]]:
    """Returns the names by the state that their worst finding gives them. Hubs lead each group."""
    severities: dict[str, list[Severity]] = {}
    for finding, _ in ranked:
        severities.setdefault(finding.datacenter, []).append(finding.severity)
    groups: dict[str, list[str]] = {"FAILS": [], "WARNING": [], "offline": [], "works": []}
    for row in sorted(
        report.datacenters, key=lambda row: (not row.local, row.datacenter not in report.relays)
    ):
        found = severities.get(row.datacenter, ())
        if any(severity.is_fault for severity in found):
            state = "FAILS"
        elif row.offline:
            state = "offline"
        else:
            state = "WARNING" if Severity.WARNING in found else "works"
        groups[state].append(row.datacenter)
    return groups


def notable_rows(
    report: FederationStatus, ranked: Sequence[RankedFinding]
) -> tuple[ProbedRoute, ...]:
    """Returns the routes to our datacenter, the primary, the relays, and some faulty or offline sites."""
    roots = dict.fromkeys(finding.datacenter for finding, root in ranked if root is None)
    away = sorted(
        (row for row in report.datacenters if row.offline), key=lambda row: row.last_seen or ""
    )
    names = {report.datacenter, report.primary_datacenter, *report.relays}
    names.update([*roots][:TABULATED_MAX], (row.datacenter for row in away[:TABULATED_MAX]))
    return tuple(route for name, route in report.routes.items() if name in names)
