"""`certificates`: everything that expires in all datacenters, soonest first."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, Command, connect, out
from proconsul.cli.errors import UsageError, error_prefix
from proconsul.cli.reports import findings, printable, table
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.domain.enrolment.held_certificates import KINDS, TOKEN
from proconsul.util.goduration import parse_duration_ns


def _list(parsed: Parsed) -> int:
    if parsed.args:
        raise UsageError("This command takes no arguments; select rows with -kind and -within")
    kinds, horizon = set(parsed["kind"] or KINDS), _horizon(parsed["within"])
    if unknown := kinds.difference(KINDS):
        raise UsageError(f'Unknown kind "{min(unknown)}": use {", ".join(KINDS)}')
    with error_prefix("Error listing the certificates"):
        report = connect(parsed).get("/v1/internal/certificates")
    rows = report["Certificates"] = [
        row
        for row in report["Certificates"]
        if row["Kind"] in kinds and datetime.fromisoformat(row["ValidUntil"]) <= horizon
    ]
    out(json.dumps(report, indent=4) if parsed["json"] else "\n\n".join(_sections(report)))
    if any(row["Status"] in {"expired", "ends-soon"} and row["Kind"] != TOKEN for row in rows):
        return 1
    return 2 if report["Gaps"] else 0


def _horizon(within: str) -> datetime:
    if not within:
        return datetime.max.replace(tzinfo=UTC)
    try:
        return datetime.now(UTC) + timedelta(seconds=parse_duration_ns(within) / 1e9)
    except ValueError:
        raise UsageError(f'-within: "{within}" is not a duration such as 720h') from None


def _sections(report: dict[str, Any]) -> Iterator[str]:
    rows = report["Certificates"]
    if not rows:
        yield "No certificates were found."
    yield from table(
        ["Valid until", "Status", "Kind", "Name", "Where", "ID", "Signed by"], map(_row, rows)
    )
    for kind, remedy in {row["Kind"]: row["Remedy"] for row in rows if row["Remedy"]}.items():
        yield printable(f"what to do ({kind}): {remedy}")
    if not all(row["Done"] for row in report["Rotation"]):
        head = ["Datacenter", "Active root", "Same as primary", "Leaves of the present CA"]
        yield from table(head, map(_rotation, report["Rotation"]))
    yield from findings(report["Gaps"])


def _row(row: dict[str, Any]) -> list[str]:
    where = ", ".join(row["Holders"] if row["HolderCount"] == 1 else row["Datacenters"])
    if row["HolderCount"] > 1:
        where = f"{row['HolderCount']} agents in {where}"
    return [
        row["ValidUntil"],
        row["Status"],
        row["Kind"],
        row["Name"],
        where,
        row["ID"],
        row["SignedBy"],
    ]


def _rotation(row: dict[str, Any]) -> list[str]:
    follows = {True: "yes", False: "no", None: "unknown"}[row["FollowsPrimary"]]
    return [row["Datacenter"], row["ActiveRoot"], follows, f"{row['Renewed']} of {row['Leaves']}"]


COMMAND: Command = Command(
    usage="""
Usage: proconsul certificates [options]

  Lists the certificates and expiring tokens of all datacenters, soonest first, and shows
  how far a rotation of the mesh's root has come. The exit status is 1 if a listed
  certificate has expired or ends soon, else 2 if the list is incomplete, and else 0.

      $ proconsul certificates
      $ proconsul certificates -within 720h -kind server""",
    run=_list,
    failed=2,
    flags=(
        string_flag("within", "List only what expires within this time, such as 720h."),
        strings_flag("kind", f"List only this kind: {', '.join(KINDS)}. May be repeated."),
        bool_flag("json", "Print the report as JSON."),
        *CLIENT_FLAGS,
    ),
)
