"""`federation matrix` and `federation test`: all routes between datacenters, and one of them hop by hop."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, Command, connect, out
from proconsul.cli.errors import UsageError, error_prefix
from proconsul.cli.federation.impact import FAULTS_MAX, affected
from proconsul.cli.mesh import why as mesh_why
from proconsul.cli.reports import failing_part, printable, table, two_ends
from proconsul.config.goflags import Parsed, bool_flag

_EXIT_STATUS = {"works": 0, "fails": 1, "unknown": 2, "degraded": 3, "depends": 3}
_FLAGS = (bool_flag("json", "Print the report as JSON."), *CLIENT_FLAGS)
_Row = dict[str, Any]


def _matrix(parsed: Parsed) -> int:
    if parsed.args:
        raise UsageError("The matrix shows all datacenters, and takes no arguments")
    with error_prefix("Error querying the matrix"):
        report = connect(parsed).get("/v1/internal/federation/matrix")
    out(
        json.dumps(report, indent=4) if parsed["json"] else "\n\n".join(_paragraphs(parsed, report))
    )
    return _EXIT_STATUS[report["State"]]


def _test(parsed: Parsed) -> int:
    source, destination = two_ends(parsed, _FLAGS, "ends")
    query = {"from": source, "to": destination}
    with error_prefix("Error testing the path"):
        report = connect(parsed).get("/v1/internal/federation/test", query)
    lines = [f"From {source} to {destination}", *mesh_why.render_paths(report)]
    if report["Problem"] and report["Problem"]["Cause"] == "unknown-datacenter":
        lines.append("  A plain name is a datacenter. Other ends are service:NAME and server:NODE.")
    out(json.dumps(report, indent=4) if parsed["json"] else "\n".join(lines))
    return _EXIT_STATUS[report["Verdict"]]


def _paragraphs(parsed: Parsed, report: _Row) -> Iterator[str]:
    datacenters = report["Datacenters"]
    yield from table(
        ["Datacenter", "State", "Leader", "Servers", "Gateways", "View"],
        [_summary(row, report["PrimaryDatacenter"]) for row in datacenters],
    )
    names = [row["Name"] for row in datacenters]
    if cells := {(link["From"], link["To"]): _cell(link) for link in report["Links"]}:
        grid = [[source, *(cells.get((source, to), "-") for to in names)] for source in names]
        yield from table(["From \\ To", *names], grid)
    replicas = [
        [row["Name"], kind["Kind"], _state(kind), _lag(kind), kind["LastSuccess"] or "never"]
        for row in datacenters
        for kind in row["Replication"]
    ]
    yield from table(["Replica", "Kind", "State", "Lag", "Last success"], replicas)
    yield from _causes(parsed, report)
    if report["Omitted"]:
        yield f"{report['Omitted']} more datacenters are not shown."


def _summary(row: _Row, primary: str) -> list[str]:
    is_old = row["View"] in {"unreachable", "pending"} and row.get("LastSeenSeconds") is not None
    return [
        row["Name"] + (" (primary)" if row["Name"] == primary else ""),
        _state(row),
        row["Leader"] or "-",
        _count(row["Servers"]),
        _count(row["Gateways"]),
        row["View"] + (f", last seen {row['LastSeenSeconds']} s ago" if is_old else ""),
    ]


def _state(row: _Row) -> str:
    return str(row["State"].upper() if row["State"] in {"fails", "degraded"} else row["State"])


def _count(members: list[_Row]) -> str:
    states = [member["State"] for member in members]
    words = {"works": "up", "fails": "DOWN", "unknown": "unknown"}
    counts = [f"{states.count(state)} {word}" for state, word in words.items() if state in states]
    return ", ".join(counts) or "-"


def _cell(link: _Row) -> str:
    if link["State"] == "fails":
        return f"FAILS ({failing_part(link['Problem'])})"
    if link["State"] == "unknown":
        return "unknown"
    return f"{link['RoundTripMS']:.1f} ms" + (" DEGRADED" if link["Problem"] else "")


def _lag(kind: _Row) -> str:
    if kind["LagRows"] is None:
        return "-"
    return f"{kind['LagRows']} rows, {kind['LagIndexes']} indexes"


def _causes(parsed: Parsed, report: _Row) -> Iterator[str]:
    """Yields each cause once, with everything that it affects."""
    for position, cause in enumerate(report.get("Causes", ())):
        problem = cause["Problem"]
        lines = [f"{cause['Title']}:", f"  {problem['Cause']}: {problem['Reason']}"]
        if cause["Symptoms"]:
            lines.append(f"  noticed at: {', '.join(cause['Symptoms'])}".replace("→", "to"))
        lines.append(f"  what to do: {problem['Remedy'] or 'Ask again.'}")
        lines += affected(parsed, cause["Links"]) if position < FAULTS_MAX else ()
        yield "\n".join(map(printable, lines))


MATRIX = Command(
    usage="""
Usage: proconsul federation matrix [options]

  Shows all datacenters with their servers, gateways and replication, and for each pair
  in each direction the round-trip time or the hop that fails. The exit status is 0 if
  all works, 1 if something fails, 2 if that is not known, and 3 if it is degraded.

      $ proconsul federation matrix
      $ proconsul federation matrix -json""",
    run=_matrix,
    failed=2,
    flags=_FLAGS,
)

TEST = Command(
    usage="""
Usage: proconsul federation test [options] SOURCE DESTINATION

  Tests a path hop by hop, from where the traffic would start. Each end is a datacenter,
  server:NODE[@DATACENTER] or service:NAME[@DATACENTER]. The exit status is 0 if calls
  work, 1 if they fail, 2 if that is not known, and 3 if only some of them work.

      $ proconsul federation test dc1 dc2
      $ proconsul federation test server:s1@dc2 server:s3@dc1
      $ proconsul federation test service:web service:api@dc2""",
    run=_test,
    failed=2,
    flags=_FLAGS,
)
