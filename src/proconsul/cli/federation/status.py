"""`federation status`: whether the agent's server reaches each datacenter, and why not."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, Command, columnize, connect, out
from proconsul.cli.errors import error_prefix
from proconsul.cli.federation.impact import FAULTS_MAX, affected
from proconsul.cli.reports import failing_part
from proconsul.config.goflags import Parsed, bool_flag

_DASH = "-"


def _show(parsed: Parsed) -> int:
    """Returns 0 if every datacenter is reachable and replication works, and 1 otherwise."""
    with error_prefix("Error querying federation status"):
        report = connect(parsed).get("/v1/internal/federation-status")
    out(json.dumps(report, indent=4) if parsed["json"] else "\n".join(render(report)))
    if not parsed["json"]:
        _show_impact(parsed, report)
    return 0 if report["Healthy"] else 1


def _show_impact(parsed: Parsed, report: dict[str, Any]) -> None:
    """Comes after the diagnosis, which must not wait for the catalogs."""
    here, links = report["Datacenter"], dict[str, list[str]]()
    for row in report["Datacenters"]:
        inbound = {
            problem.get("Fault") for problem in row.get("Problems", ()) if problem.get("Inbound")
        }
        for fault in row.get("CutBy", ()):
            ends = (row["Datacenter"], here) if fault in inbound else (here, row["Datacenter"])
            links.setdefault(fault, []).append("/".join(ends))
    for fault, cut in list(links.items())[:FAULTS_MAX]:
        part, routes = fault.strip("/").replace("/", " of "), ", ".join(cut).replace("/", " to ")
        out("\n".join(["", f"Cause: {part} (cuts {routes})", *affected(parsed, cut)]))


def render(report: dict[str, Any]) -> Iterator[str]:
    """Yields the lines of the report in its readable form."""
    role = "primary" if report["Datacenter"] == report["PrimaryDatacenter"] else "secondary"
    leader = "leader" if report["Leader"] else "follower"
    yield f"Seen from {report['Node']} in {report['Datacenter']} ({role}, {leader})"
    yield f"Route: {report['Route']}"
    if promotion := report.get("Promotion"):
        yield from _promotion(promotion)
    is_cut = any(
        row["Primary"] and row.get("Cause", "acl") != "acl" for row in report["Datacenters"]
    )
    yield from _replication(report["Replication"], is_cut=is_cut)
    for certificate in report.get("Certificates", ()):
        if certificate["EndsSoon"]:
            yield f"Certificate of {certificate['Use']} ends at {certificate['ValidUntil']}"
            yield f"  {certificate['Subject']}: {certificate['Remedy']}"
    yield ""
    yield columnize(
        [
            ["Datacenter", "Reachable", "RTT", "Leader", "Servers", "Gateways", "Failing hop"],
            *(_summary(row) for row in report["Datacenters"]),
        ]
    )
    explained_under = _places_of_faults(report["Datacenters"])
    for row in report["Datacenters"]:
        elsewhere = {
            fault: name for fault, name in explained_under.items() if name != row["Datacenter"]
        }
        yield from _details(row, elsewhere)


def _places_of_faults(rows: list[dict[str, Any]]) -> dict[str, str]:
    """Returns the datacenter under which each fault is explained: one whose calls it stops, ours first."""
    rows = sorted(rows, key=lambda row: not row["Local"])
    failures = [(failure, row) for row in rows for failure in (row, *row.get("Problems", ()))]
    failures += ((gateway, row) for row in rows for gateway in row["Gateways"])
    return {
        failure["Fault"]: row["Datacenter"]
        for failure, row in reversed(failures)
        if "Fault" in failure
    }


def _promotion(status: dict[str, Any]) -> Iterator[str]:
    if status["Epoch"]:
        yield f"Primary: {status['Primary']} (epoch {status['Epoch']})"
    if (configured := status["Configured"]) != status["Primary"]:
        yield f'  a promotion overrides primary_datacenter = "{configured}"'
    if handover := status["Handover"]:
        state = f"was given up: {handover['Error']}" if handover["Error"] else "is in progress"
        yield f"The promotion of {handover['Target']} {state}"
    if status["Conflicts"]:
        yield f"Conflicts: {status['Conflicts']} rows differed from the new primary's, and were saved"
        yield "  what to do: review them with `proconsul federation conflicts`"


def _replication(status: dict[str, Any] | None, *, is_cut: bool) -> Iterator[str]:
    """If the primary is cut off, its row has the one remedy that helps."""
    if status is None:
        return
    problems = status.get("Problems")
    if status["Running"]:
        yield (
            f"Replication: index {status['RemoteIndex']}, lag {status['LagIndexes']} indexes,"
            f" {status['LagStates']} states,"
            f" last success {status['LastSuccess'] or 'never'},"
            f" failures in a row {status['FailuresInARow']}"
        )
    elif problems is None:
        yield "Replication: runs on the leader of this datacenter, which does not report on it"
    else:
        yield f"Replication: runs on the leader of this datacenter{'' if problems else ', and works'}"
    for problem in problems or ():
        yield f"  NOT IN SYNC with the primary: {', '.join(problem['Kinds'])}"
        yield f"    {problem['Reason']}"
        if not is_cut:
            yield f"    what to do: {problem['Remedy']}"
    if problems is None and status["Running"] and status["LastError"]:  # from an older server
        yield f"  last error: {status['LastError']}"
        if status["Remedy"]:
            yield f"  remedy: {status['Remedy']}"


def _summary(row: dict[str, Any]) -> list[str]:
    alive, failed = row["AliveServers"], row["FailedServers"]
    return [
        row["Datacenter"] + (" (own)" if row["Local"] else " (primary)" if row["Primary"] else ""),
        "NO" if not row["Reachable"] else "PARTLY" if row.get("Problems") else "yes",
        _milliseconds(row["RoundTripMS"]),
        row["Leader"] or _DASH,
        f"{alive} alive, {failed} failed" if failed else f"{alive} alive",
        _gateways(row["Gateways"]),
        row.get("Hop") or ", ".join(map(failing_part, row.get("Problems", ()))) or _DASH,
    ]


def _gateways(gateways: list[dict[str, Any]]) -> str:
    """Counts the first hop only. The primary's gateways are that hop only if we have none."""
    if not gateways:
        return "none"
    gateways = [gateway for gateway in gateways if gateway["Source"] == gateways[0]["Source"]]
    if not any(map(_is_used, gateways)):
        return f"0 of {len(gateways)} used"
    return f"{sum(gateway['Reachable'] for gateway in gateways)} of {len(gateways)} work"


def _details(row: dict[str, Any], elsewhere: dict[str, str]) -> Iterator[str]:
    """`elsewhere` has the faults that are explained under another datacenter, with its name."""
    failures = [row, *row.get("Problems", ()), *row.get("Warnings", ())]
    lines: list[str] = []
    for failure in failures:
        if other := elsewhere.get(failure.get("Fault")):
            lines.append(f"  {failing_part(failure)} fails ({failure['Cause']}): see {other}")
        else:
            lines += _failure(failure, "  ")
    # A fault that cuts the whole datacenter off is not repeated for each server and gateway.
    explained = {*elsewhere, *(fault for fault in row.get("CutBy", ()) if not row["Local"])}
    table = [
        [
            f"  gateway {gateway['Address']}",
            gateway["Source"],
            _gateway_state(gateway),
            f"last dial {gateway['LastDial']}",
            _milliseconds(gateway["RoundTripMS"]),
        ]
        for gateway in row["Gateways"]
    ]
    lines += [columnize(table)] if table else []
    shown_reasons = {failure.get("Reason", "") for failure in failures}
    for server in row["Servers"]:
        if server["Reachable"] and server["Status"] == "alive":
            continue
        state = "answers" if server["Reachable"] else f"{server['Hop']} failed"
        lines.append(
            f"  server {server['Node']} at {server['Address']}: {server['Status']}, {state}"
        )
        if server.get("Reason") not in shown_reasons and server.get("Fault") not in explained:
            lines += _failure(server, "    ")
    for gateway in row["Gateways"]:
        if (
            not gateway["Reachable"]
            and gateway.get("Fault") not in explained
            and not any(gateway["Reason"] in text for text in shown_reasons)
        ):
            shown_reasons.add(gateway["Reason"])
            lines.append(f"  gateway {gateway['Address']}:")
            lines += _failure(gateway, "    ")
    for gateway in row["UnusableGateways"]:
        lines.append(f"  gateway {gateway['Address']} is not used: {gateway['Reason']}")
    if lines:
        yield ""
        yield f"{row['Datacenter']}:"
        yield from lines


def _gateway_state(gateway: dict[str, Any]) -> str:
    if not gateway["Reachable"]:
        return f"{gateway['Hop']} failed"
    return "works" if _is_used(gateway) else "answers, but is not used"


def _is_used(gateway: dict[str, Any]) -> bool:
    return bool(gateway.get("Used", True))  # a server that has not been updated yet does not say it


def _failure(row: dict[str, Any], indent: str) -> Iterator[str]:
    if row.get("Reachable"):
        return
    yield f"{indent}{failing_part(row)} fails ({row['Cause']}): {row['Reason']}"
    if row.get("NeededName"):
        yield f"{indent}needed name:   {row['NeededName']}"
        yield f"{indent}offered names: {', '.join(row['OfferedNames']) or 'none'}"
    if row["Remedy"]:
        yield f"{indent}what to do: {row['Remedy']}".replace(". If ", f".\n{indent}  If ")


def _milliseconds(value: float | None) -> str:
    return _DASH if value is None else f"{value:.1f} ms"


COMMAND = Command(
    usage="""
Usage: proconsul federation status [options]

  Shows every datacenter as seen from the agent's server: reachable, or which hop on
  the way fails, why, what to do about it, and which services are affected.
  The exit status is 0 if all are reachable in both directions, 1 if one is not, if
  clocks differ, or if this datacenter cannot replicate the primary's data, and 2 if
  the agent did not answer.

      $ proconsul federation status
      $ proconsul federation status -json""",
    run=_show,
    failed=2,
    flags=(bool_flag("json", "Print the report as JSON."), *CLIENT_FLAGS),
)
