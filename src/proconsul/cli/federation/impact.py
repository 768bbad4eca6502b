"""The services that a fault affects, for `federation status` and `federation matrix`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from proconsul.cli.client import ApiError
from proconsul.cli.command import connect
from proconsul.cli.errors import CommandError
from proconsul.cli.reports import printable
from proconsul.config.goflags import Parsed

NAMES_MAX = 10
FAULTS_MAX = 4
"""For how many faults a command asks. Each request reads all catalogs."""


def affected(parsed: Parsed, links: Sequence[str]) -> list[str]:
    """Asks the agent what depends on the links (`from/to`). Returns indented lines, also for an error."""
    if not links:
        return []
    try:
        report = connect(parsed).get("/v1/internal/federation/impact", {"links": ",".join(links)})
    except CommandError as error:
        body = error.body if isinstance(error, ApiError) else ""
        reason = body.removeprefix("Bad request: ") or str(error)
        return [f"  affected services: not known ({printable(reason)})"]
    return [f"  {printable(line)}" for line in _lines(report)]


def _lines(report: dict[str, Any]) -> Iterator[str]:
    groups: dict[str, list[str]] = {}
    for row in report["Services"]:
        others = "also" if row["RemainsIn"] else "not"
        label = f"affected services of {row['Datacenter']}, {others} available elsewhere"
        groups.setdefault(label, []).append(row["Name"])
    for row in report["Calls"]:
        failover = (
            f"with failover to {row['FailsOverTo']}" if row["FailsOverTo"] else "without failover"
        )
        label = (
            f"affected calls from {row['Datacenter']} to {row['DestinationDatacenter']}, {failover}"
        )
        groups.setdefault(label, []).append(f"{row['Source']} -> {row['Destination']}")
    for label, names in groups.items():
        more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
        yield f"{label}: {', '.join(names[:NAMES_MAX])}{more}"
    if not groups:
        yield "affected services: none are known"
    if any(gap["Cause"] == "denied" for gap in report["Gaps"]):
        yield "there may be more, which the token may not read"
