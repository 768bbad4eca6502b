"""`federation status`: whether the agent's server reaches each datacenter, and why not."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    columnize,
    command,
    connect,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.federation.digest import ALL_FLAG, headline, notable_rows, status_groups
from proconsul.cli.federation.impact import FAULTS_MAX, affected
from proconsul.cli.federation.site_findings import show_site, with_remedies
from proconsul.cli.reports import decode_report, table, topology_lines, what_to_do
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.domain.diagnosis.causes import replication, routes
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.diagnosis.ordering import RankedFinding, root_causes_first
from proconsul.domain.federation.promotion import PrimaryStatus
from proconsul.federation.status.reports import Probe
from proconsul.federation.status.status_report import (
    DatacenterRow,
    FederationStatus,
    GatewayRow,
    NamesakeRow,
    ReplicationRow,
)
from proconsul.federation.status.summary import conflicts_finding, findings_of, namesake_finding
from proconsul.peering.status.report import DEGRADED, PeeringReport, health_of
from proconsul.util.command_errors import error_prefix
from proconsul.util.listing import TABULATED_MAX, some_names
from proconsul.util.printable import printable

_DASH = "-"


@command(
    bool_flag("matrix", "Ask every datacenter, and show each link in both directions."),
    ALL_FLAG,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] [SITE]",
    failed=2,
)
def show(parsed: Parsed) -> int:
    """Shows every datacenter as seen from the agent's server: reachable, or which hop
    fails, why, what to do about it, and which services are affected.
    The exit status is 0 if all are reachable in both directions, their servers advance,
    replicate and agree on the primary, and the clocks, certificates and tokens of all
    listed machines are right, and all cluster peerings work. It is 1 otherwise, and 2 if
    the agent did not answer. An often-offline datacenter that is away is no fault.
    Services without a healthy instance are listed, but do not change the exit status.

    $ proconsul federation status
    $ proconsul federation status -format json

    With the name of a site, it shows that site's own findings with their remedies, and
    exits with 1 for a fault. That includes a called service without a healthy instance.

    $ proconsul federation status dc1

    With -matrix, it shows the servers, gateways and replication of all datacenters, and the
    round-trip time or the failing hop of each link. The exit status is then 0 if all
    works, 1 if something fails, 2 if that is not known, and 3 if it is degraded.

    $ proconsul federation status -matrix
    """
    if parsed["matrix"]:
        from proconsul.cli.federation.matrix import show_matrix  # It loads asyncio.

        return show_matrix(parsed)
    if parsed.args:
        return show_site(parsed, connect(parsed))
    with error_prefix("Error querying federation status"):
        document = connect(parsed).federation.status().raw
        report = decode_report(document, FederationStatus)
    out_result(parsed, document, "\n".join(render(report, shows_all=parsed["all"])))
    if not wants_json(parsed):
        _show_impact(parsed, report)
    return 0 if report.healthy else 1


def _show_impact(parsed: Parsed, report: FederationStatus) -> None:
    """Comes after the diagnosis, which must not wait for the catalogs."""
    here = report.datacenter
    links: dict[str, list[str]] = {}
    for row in report.datacenters:
        inbound = {problem.fault for problem in row.problems if problem.inbound}
        for fault in row.cut_by:
            ends = (row.datacenter, here) if fault in inbound else (here, row.datacenter)
            links.setdefault(fault, []).append("/".join(ends))
    for fault, cut in list(links.items())[:FAULTS_MAX]:
        part = fault.strip("/").replace("/", " of ")
        routes = some_names(cut).replace("/", " to ")
        out("\n".join(["", f"Cause: {part} (cuts {routes})", *affected(parsed, cut)]))


def render(report: FederationStatus, *, shows_all: bool = False) -> Iterator[str]:
    """Yields the lines of the report in its readable form. Of many datacenters, each fault is shown once."""
    yield from _own_server(report)
    yield ""
    yield from _datacenters(report, shows_all=shows_all)
    if report.peering:
        yield from _peers(report.peering)
    yield from map(_namesake, report.namesakes)
    if report.services:
        shown = report.services if shows_all else report.services[:TABULATED_MAX]
        yield f"\nServices without a healthy instance ({len(shown)} of {len(report.services)}):"
        yield from with_remedies(shown)
        yield "The exit status ignores these. That of `proconsul federation status SITE` does not."


def _own_server(report: FederationStatus) -> Iterator[str]:
    role = "primary" if report.datacenter == report.primary_datacenter else "secondary"
    role = "branch" if report.datacenter in report.branches else role
    leader = "leader" if report.leader else "follower"
    yield f"Seen from {report.node} in {report.datacenter} ({role}, {leader})"
    yield f"Route: {report.route}"
    yield from (
        f"Raft: {row.lineage.describe()}" for row in report.datacenters if row.local and row.lineage
    )
    yield from topology_lines(report.relays, report.spokes, report.branches)
    if promotion := report.promotion:
        yield from _promotion(promotion)
    is_cut = any(
        row.primary and row.cause not in {"", routes.ACL.code} for row in report.datacenters
    )
    yield from _replication(report.replication, is_cut=is_cut)
    for certificate in report.certificates:
        if certificate.ends_soon:
            yield f"Certificate of {certificate.use} ends at {certificate.valid_until}"
            if certificate.problem:
                yield f"  {certificate.subject}: {certificate.problem.remedy}"


def _datacenters(report: FederationStatus, *, shows_all: bool) -> Iterator[str]:
    """Yields the table of datacenters, the table of findings, and then the details of each failure."""
    if len(report.datacenters) > TABULATED_MAX and not shows_all:
        groups = status_groups(report).items()
        yield from headline({state: [row.datacenter for row in rows] for state, rows in groups})
        yield ""
        report = replace(report, datacenters=tuple(notable_rows(report)))
    yield columnize(
        [
            ["Datacenter", "Reachable", "RTT", "Leader", "Servers", "Gateways", "Failing hop"],
            *(_summary(row, row.datacenter in report.outbound_only) for row in report.datacenters),
        ]
    )
    ranked = root_causes_first(findings_of(report))
    yield from _findings(ranked)
    explained_under = _places_of_faults(report.datacenters, report.relays)
    places = [row.finding.datacenter for row in ranked] + [
        row.datacenter for row in report.datacenters
    ]
    roots = {finding.reason: root for finding, root in ranked}
    for row in sorted(report.datacenters, key=lambda row: places.index(row.datacenter)):
        elsewhere = {
            fault: name for fault, name in explained_under.items() if name != row.datacenter
        }
        yield from () if row.offline else _details(row, elsewhere, roots)


def _findings(ranked: Sequence[RankedFinding]) -> Iterator[str]:
    """Yields a table of all findings, with each root cause before its consequences."""
    rows = [
        [
            finding.cause.code,
            finding.severity,
            _place(finding),
            f"{root.cause.code} of {_place(root)}" if root else _DASH,
        ]
        for finding, root in ranked
    ]
    for text in table(["Finding", "Severity", "Where", "Follows from"], rows):
        yield f"\n{text}"


def _place(finding: Finding) -> str:
    place = "/".join(filter(None, (finding.datacenter, finding.peer, finding.service)))
    return f"{place} ({finding.node})" if finding.node else place


def _namesake(row: NamesakeRow) -> str:
    finding = namesake_finding(row)
    return f"\nWARNING: {printable(finding.reason)}\n{what_to_do(finding.advice)}"


def _peers(report: PeeringReport) -> Iterator[str]:
    head = ["Peer", "Datacenter", "Works", "Our role", "Stream", "Imported", "Exported"]
    verdicts = {"works": "yes", DEGRADED: "with warnings", "fails": "NO"}
    rows = [
        [
            printable(peer.name),
            peer.datacenter,
            verdicts.get(peer.health, "UNKNOWN"),
            peer.role,
            ("up" if peer.connected else "down" if peer.health == "fails" else _DASH)
            + (f" since {peer.since}" if peer.since else ""),
            str(len(peer.imported)),
            str(len(peer.exported)),
        ]
        for peer in report.peers
    ]
    if rows:
        yield f"\n{columnize([head, *rows])}"
    groups = [(peer.title, peer.problems) for peer in report.peers]
    for title, problems in (*groups, ("Peering", report.problems)):
        if problems:
            yield f"\n{printable(title)}:"
            yield from map(_peer_problem, problems)


def _peer_problem(problem: FindingRow) -> str:
    health = health_of(problem)
    label = "WARNING" if health == DEGRADED else f"{problem.part} {health}"
    return f"  {label} ({problem.cause}): {printable(problem.reason)}\n{what_to_do(problem.remedy)}"


def _places_of_faults(rows: Sequence[DatacenterRow], relays: Sequence[str]) -> dict[str, str]:
    """Returns the datacenter under which each fault is explained: one whose calls it stops, ours first."""
    rows = sorted(rows, key=lambda row: (not row.local, row.datacenter not in relays))
    failures = [(failure, row) for row in rows for failure in (row, *row.problems)]
    failures += ((gateway, row) for row in rows for gateway in row.gateways)
    return {failure.fault: row.datacenter for failure, row in reversed(failures) if failure.fault}


def _promotion(status: PrimaryStatus) -> Iterator[str]:
    if status.epoch:
        yield f"Primary: {status.primary} (epoch {status.epoch})"
    if (configured := status.configured) != status.primary:
        yield f'  a promotion overrides primary_datacenter = "{configured}"'
    if handover := status.handover:
        state = f"was given up: {handover.error}" if handover.error else "is in progress"
        yield f"The promotion of {handover.target} {state}"
    if status.conflicts:
        finding = conflicts_finding(status.conflicts)
        yield f"Conflicts: {finding.reason}"
        yield f"  what to do: {finding.advice}"


def _replication(status: ReplicationRow | None, *, is_cut: bool) -> Iterator[str]:
    """If the primary is cut off, its row has the one remedy that helps."""
    if status is None:
        return
    problems = status.problems
    if status.running:
        yield (
            f"Replication: index {status.remote_index}, lag {status.lag_indexes} indexes,"
            f" {status.lag_states} states,"
            f" last success {status.last_success or 'never'},"
            f" failures in a row {status.failures_in_a_row}"
        )
    elif problems is None:
        yield "Replication: runs on the leader of this datacenter, which does not report on it"
    else:
        yield f"Replication: runs on the leader of this datacenter{'' if problems else ', and works'}"
    for problem, kinds in status.kinds_by_problem().items():
        yield f"  NOT IN SYNC with the primary: {', '.join(kinds)}"
        yield f"    {problem.reason}"
        if not is_cut:
            yield f"    what to do: {problem.remedy}"


def _summary(row: DatacenterRow, is_outbound_only: bool) -> list[str]:
    alive = row.alive_servers
    failed = row.failed_servers
    role = "own" if row.local else "primary" if row.primary else "branch" if row.branch else ""
    roles = ", ".join(filter(None, (role, "outbound-only" if is_outbound_only else "")))
    name = f"{row.datacenter} ({roles})" if roles else row.datacenter
    if row.offline:
        return [name, "offline", *[_DASH] * 4, f"last contact {row.last_seen or 'not known here'}"]
    return [
        name,
        "NO" if not row.reachable else "PARTLY" if row.problems else "yes",
        _milliseconds(row.round_trip_ms) + (f" via {row.via}" if row.via else ""),
        row.leader or _DASH,
        f"{alive} alive, {failed} failed" if failed else f"{alive} alive",
        _gateways(row.gateways),
        row.hop
        or ", ".join(failure.part for failure in (*row.problems, *row.findings[:1]))
        or _DASH,
    ]


def _gateways(gateways: Sequence[GatewayRow]) -> str:
    """Counts the first hop only. The primary's gateways are that hop only if we have none."""
    if not gateways:
        return "none"
    gateways = [gateway for gateway in gateways if gateway.source == gateways[0].source]
    if not any(gateway.used for gateway in gateways):
        return f"0 of {len(gateways)} used"
    return f"{sum(gateway.reachable for gateway in gateways)} of {len(gateways)} work"


def _details(
    row: DatacenterRow, elsewhere: dict[str, str], roots: dict[str, Finding | None]
) -> Iterator[str]:
    """Yields the failures of one datacenter.

    `elsewhere` has the faults that are explained under another datacenter, with its name.
    `roots` maps the reason of each finding to the finding that it follows from. Root causes are first.
    """
    order = list(roots)
    reasons = {problem.reason for problem in row.problems}
    findings = [finding for finding in row.findings if finding.reason not in reasons]
    failures = [row, *row.problems, *findings, *row.warnings]
    failures.sort(key=lambda failure: order.index(failure.reason) if failure.reason in order else 0)
    lines: list[str] = []
    for failure in failures:
        if failure in row.warnings:
            lines.append(f"  WARNING ({failure.cause}): {printable(failure.reason)}")
            lines += () if failure.fault in elsewhere else _remedy(failure, "  ")
        elif other := elsewhere.get(failure.fault):
            lines.append(f"  {failure.part} fails ({failure.cause}): see {other}")
        elif roots.get(failure.reason) and failure.finding().cause is replication.FAILS:
            # Only the remedy of the root cause helps.
            lines.append(f"  {failure.part} fails ({failure.cause}): {failure.reason}")
        else:
            lines += _failure(failure, "  ")
    # A fault that cuts the whole datacenter off is not repeated for each server and gateway.
    explained = {*elsewhere, *(fault for fault in row.cut_by if not row.local)}
    cells = [
        [
            f"  gateway {gateway.address}",
            gateway.source,
            _gateway_state(gateway),
            f"last dial {gateway.last_dial}",
            _milliseconds(gateway.round_trip_ms),
        ]
        for gateway in row.gateways
    ]
    lines += [columnize(cells)] if cells else []
    shown_reasons = {failure.reason for failure in failures}
    for server in row.servers:
        if server.reachable and server.status == "alive":
            continue
        state = "answers" if server.reachable else f"{server.hop} failed"
        place = f" at {server.address}" if server.address else ""
        lines.append(f"  server {server.node}{place}: {server.status}, {state}")
        if server.reason not in shown_reasons and server.fault not in explained:
            lines += _failure(server, "    ")
    for gateway in row.gateways:
        if (
            not gateway.reachable
            and gateway.fault not in explained
            and (gateway.source == "catalog" or not row.detour)  # the others are behind that link
            and not any(gateway.reason in text for text in shown_reasons)
        ):
            shown_reasons.add(gateway.reason)
            lines.append(f"  gateway {gateway.address}:")
            lines += _failure(gateway, "    ")
    lines += (f"  gateway {g.address} is not used: {g.reason}" for g in row.unusable_gateways)
    if lines:
        yield ""
        yield f"{row.datacenter}:"
        yield from lines


def _gateway_state(gateway: GatewayRow) -> str:
    if not gateway.reachable:
        return f"{gateway.hop} failed"
    return "works" if gateway.used else "answers, but is not used"


def _failure(row: Probe, indent: str) -> Iterator[str]:
    if row.reachable:
        return
    yield f"{indent}{row.part} fails ({row.cause}): {row.reason}"
    if row.needed_name:
        yield f"{indent}needed name:   {row.needed_name}"
        yield f"{indent}offered names: {', '.join(row.offered_names) or 'none'}"
    yield from _remedy(row, indent)


def _remedy(row: Probe, indent: str) -> Iterator[str]:
    yield what_to_do(row.finding().advice, indent)


def _milliseconds(value: float | None) -> str:
    return _DASH if value is None else f"{value:.1f} ms"
