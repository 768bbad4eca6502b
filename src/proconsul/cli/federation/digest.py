"""Selects what `federation status` prints about many datacenters."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from proconsul.cli.reports import table
from proconsul.config.goflags import bool_flag
from proconsul.domain.diagnosis.causes.replication import KEYS_LAG
from proconsul.federation.status.reports import HEALTH
from proconsul.federation.status.status_report import DatacenterRow, FederationStatus
from proconsul.util.listing import TABULATED_MAX, some_names

ALL_FLAG = bool_flag("all", f"Show every datacenter, even if there are more than {TABULATED_MAX}.")


def headline(groups: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yields a table that counts the datacenters in each state. `groups` has their names by state."""
    rows = ([state, str(len(names)), some_names(names)] for state, names in groups.items() if names)
    yield from table(["State", "Count", "Datacenters (-all shows each)"], rows)


def status_groups(report: FederationStatus) -> dict[str, list[DatacenterRow]]:
    """Returns the rows by state, the worst first. Our datacenter and the relays lead each group."""
    groups: dict[str, list[DatacenterRow]] = {
        "FAILS": [],
        "WARNING": [],
        "offline": [],
        "works": [],
    }
    for row in sorted(
        report.datacenters, key=lambda row: (not row.local, row.datacenter not in report.relays)
    ):
        if row.is_faulty:
            groups["FAILS"].append(row)
        elif row.offline:
            groups["offline"].append(row)
        else:
            groups["WARNING" if _faults(row) else "works"].append(row)
    return groups


def notable_rows(report: FederationStatus) -> list[DatacenterRow]:
    """Returns the first row with each fault, some offline datacenters, and ours, the primary and relays."""
    groups = status_groups(report)
    rows = []
    shown: set[str] = set()
    for row in (*groups["FAILS"], *groups["WARNING"]):
        if not _faults(row) <= shown:
            rows.append(row)
            shown |= _faults(row)
    rows += sorted(groups["offline"], key=lambda row: row.last_seen or "")[:TABULATED_MAX]
    hubs = report.datacenter, report.primary_datacenter, *report.relays
    return rows + [row for row in groups["works"] if row.datacenter in hubs]


def _faults(row: DatacenterRow) -> set[str]:
    """Returns the IDs of a row's faults. Those of health checks, except a lag, are unique by datacenter."""
    gateways = row.local_gateways() if row.local or not row.is_direct else ()
    members = () if row.is_cut else (*row.servers, *gateways)
    return {
        f"{probe.fault}/{row.datacenter}"
        if (probe.part == HEALTH and probe.cause != KEYS_LAG.code) or not probe.fault
        else probe.fault
        for probe in (row, *row.problems, *row.findings, *row.warnings, *members)
        if probe.cause
    }
