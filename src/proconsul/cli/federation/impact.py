"""The services that a fault affects, for `federation status`."""

from collections.abc import Iterator, Sequence

from proconsul.cli.command import connect
from proconsul.client import ApiError, models
from proconsul.config.goflags import Parsed
from proconsul.domain.diagnosis.causes.requests import hide_something
from proconsul.domain.diagnosis.findings import Component, FaultPlace
from proconsul.util.command_errors import CommandError
from proconsul.util.listing import some_names
from proconsul.util.printable import printable

NAMES_MAX = 10
GROUPS_MAX = 12
FAULTS_MAX = 4
"""For how many faults a command asks. Each request reads all catalogs."""


def affected(parsed: Parsed, fault: FaultPlace, links: Sequence[str]) -> list[str]:
    """Asks the agent what depends on the links (`from/to`). Returns indented lines, also for an error."""
    if not links:
        return []

    try:
        report = connect(parsed).federation.impact(links=",".join(links))
    except CommandError as error:
        body = error.body if isinstance(error, ApiError) else ""
        reason = body.removeprefix("Bad request: ") or str(error)
        return [f"  affected services: not known ({printable(reason)})"]
    lines = [*_lines(report)]
    if fault.kind == Component.SERVERS:
        lines.append("calls may still work, because proxies keep running without their servers")
    return [f"  {printable(line)}" for line in lines]


def _lines(report: models.Impact) -> Iterator[str]:
    groups: dict[str, list[str]] = {}
    for row in report.services:
        others = "also" if row.remains_in else "not"
        label = f"affected services of {row.datacenter}, {others} available elsewhere"
        groups.setdefault(label, []).append(row.name)
    for call in report.calls:
        failover = (
            f"with failover to {call.fails_over_to}" if call.fails_over_to else "without failover"
        )
        label = (
            f"affected calls from {call.datacenter} to {call.destination_datacenter}, {failover}"
        )
        groups.setdefault(label, []).append(f"{call.source} -> {call.destination}")
    for label, names in list(groups.items())[:GROUPS_MAX]:
        yield f"{label}: {some_names(names, NAMES_MAX)}"
    if len(groups) > GROUPS_MAX:
        yield f"and {len(groups) - GROUPS_MAX} more groups of services and calls"
    if not groups:
        yield "affected services: none are known"
    if hide_something(gap.cause for gap in report.gaps):
        yield "there may be more, which the token may not read"
