"""`federation status`: whether the agent's server reaches each datacenter, and why not."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    columnize,
    command,
    connect,
    connect_to_own_agent,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.federation.digest import ALL_FLAG, headline, notable_rows, status_groups
from proconsul.cli.federation.impact import FAULTS_MAX, affected
from proconsul.cli.federation.route_rows import HEAD, has_failed_member, member_lines, summary_cells
from proconsul.cli.federation.site_findings import show_site
from proconsul.cli.reports import decode_report, topology_lines, what_to_do
from proconsul.client.errors import ApiError
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.domain.diagnosis.faults import Viewpoint
from proconsul.domain.diagnosis.findings import Cause, FaultPlace, Finding, FindingRow
from proconsul.domain.diagnosis.ordering import RankedFinding, root_causes_first
from proconsul.domain.federation.promotion import PrimaryStatus
from proconsul.federation.status.probed_route import FoundBy, ProbeFinding
from proconsul.federation.status.status_report import FederationStatus, ReplicationRow
from proconsul.peering.status.report import DEGRADED, PeeringReport, health_of
from proconsul.util.command_errors import error_prefix
from proconsul.util.listing import TABULATED_MAX, some_names
from proconsul.util.printable import printable
lazy from proconsul.cli.federation.matrix import show_matrix

ALIKE_MAX = 3
"""More findings with one cause are folded into a line that names their places."""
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
    """Shows every datacenter as seen from the agent's server, and each fault once: why it
    is one, what follows from it, what to do, and which services are affected.
    It checks that all are reachable in both directions, that their servers advance,
    replicate and agree on the primary, that the clocks, certificates and tokens of all
    listed machines are right, and that cluster peerings and called services work.

    $ proconsul federation status
    $ proconsul federation status -format json

    With the name of a site, it shows that site's findings with their remedies:

    $ proconsul federation status dc1

    With -matrix, it shows the servers, gateways and replication of all datacenters, and the
    round-trip time or the failing hop of each link:

    $ proconsul federation status -matrix

    As for "proconsul status", the exit status is 1 if a finding is critical or something
    could not be checked, 2 if there is no report, and otherwise 0. Warnings do not count,
    nor does an often-offline datacenter that is away.

    A datacenter is reachable PARTLY if this server's calls arrive, but those of services do
    not. A probe has 3 s, so on a slow link, repeat a report that shows a timeout. Only other
    datacenters notice that one of several gateways is unreachable, so check a new gateway from
    one of them.
    """
    if parsed["matrix"]:
        return show_matrix(parsed)
    if parsed.args:
        return show_site(parsed, connect(parsed))
    with error_prefix("Error querying federation status"):
        document = _read_status(parsed)
        report = decode_report(document, FederationStatus)
    out_result(parsed, document, "\n".join(render(report, shows_all=parsed["all"])))
    if not wants_json(parsed):
        _show_impact(parsed, report)
    return 0 if report.healthy else 1


def _read_status(parsed: Parsed) -> object:
    """Returns the JSON document. If root has no token and is refused, it tries the recovery token.

    Only a server accepts that token for this request, so a client reports the first error.
    """
    client = connect(parsed)
    try:
        return client.federation.status().raw
    except ApiError as error:
        recovery = connect_to_own_agent(parsed)
        if error.status == 403 and recovery.settings.token != client.settings.token:
            with suppress(ApiError):
                return recovery.federation.status().raw
        raise


def _show_impact(parsed: Parsed, report: FederationStatus) -> None:
    """Comes after the diagnosis, which must not wait for the catalogs."""
    here = report.datacenter
    links: dict[FaultPlace, list[str]] = {}
    for name, route in report.routes.items():
        inbound = {FaultPlace.parse(row.fault) for row in route.found_by(FoundBy.RETURN_ROUTE)}
        for fault in sorted({FaultPlace.parse(row.fault) for row in route.cutting()}):
            ends = (name, here) if fault in inbound else (here, name)
            links.setdefault(fault, []).append("/".join(ends))
    for fault, cut in list(links.items())[:FAULTS_MAX]:
        part = " of ".join(filter(None, fault))
        routes = some_names(cut).replace("/", " to ")
        out("\n".join(["", f"Cause: {part} (cuts {routes})", *affected(parsed, fault, cut)]))


def render(report: FederationStatus, *, shows_all: bool = False) -> Iterator[str]:
    """Yields the lines of the report in its readable form. A healthy one has no details by default."""
    yield from _own_server(report)
    if shows_all or not report.healthy:
        yield from _internals(report)
    yield ""
    viewpoint = Viewpoint(report.datacenter, report.primary_datacenter, report.branches)
    shown = report.shown()
    ranked = root_causes_first(shown, viewpoint)
    rows = tuple(report.routes.values())
    if len(rows) > TABULATED_MAX and not shows_all:
        yield from headline(status_groups(report, ranked))
        yield ""
        rows = notable_rows(report, ranked)
    cells = (summary_cells(row, row.datacenter in report.outbound_only) for row in rows)
    yield columnize([HEAD, *cells])
    of_peers = {finding for finding, row in shown.items() if row.found_by is FoundBy.PEERING}
    others = [row for row in ranked if (row.root or row.finding) not in of_peers]
    yield from _findings(report, others, shows_all=shows_all)
    troubled = {finding.datacenter for finding, root in ranked if root is None}
    troubled.update(row.datacenter for row in rows if row.unusable_gateways)
    for row in rows:
        if shows_all or (row.datacenter in troubled and has_failed_member(row)):
            yield from member_lines(row)
    if report.peering:
        yield from _peers(report.peering)


def _own_server(report: FederationStatus) -> Iterator[str]:
    role = "primary" if report.datacenter == report.primary_datacenter else "secondary"
    role = "branch" if report.datacenter in report.branches else role
    leader = "leader" if report.leader else "follower"
    yield f"Seen from {report.node} in {report.datacenter} ({role}, {leader})"
    yield from topology_lines(report.relays, report.spokes, report.branches)
    if promotion := report.promotion:
        yield from _promotion(promotion)
    for certificate in report.certificates:
        if certificate.ends_soon:
            yield f"Certificate of {certificate.use} ends at {certificate.valid_until}"


def _internals(report: FederationStatus) -> Iterator[str]:
    yield f"Route: {report.route}"
    for row in report.datacenters:
        if row.local and row.lineage:
            yield f"Raft: {row.lineage.describe()}"
    if status := report.replication:
        yield f"Replication: {_replication(status)}"


def _findings(
    report: FederationStatus, ranked: Sequence[RankedFinding], *, shows_all: bool
) -> Iterator[str]:
    """Yields a paragraph for each root cause. Of many with one cause, only the first ones get theirs."""
    probes = report.shown()
    consequences: dict[Finding, list[Finding]] = {}
    for finding, root in ranked:
        effects = consequences.setdefault(root or finding, [])
        if root:
            effects.append(finding)
    counts = Counter[Cause]()
    omitted: list[Finding] = []
    for root, effects in consequences.items():
        counts[root.cause] += 1
        if counts[root.cause] > ALIKE_MAX and not shows_all:
            omitted.append(root)
            continue
        yield f"\n{printable(_place(root) or report.datacenter)}:"
        yield from _described(root, probes.get(root))
        yield what_to_do(root.advice)
        yield from _folded("it also causes", effects, shows_all=shows_all)
    if omitted:
        yield "\nMore of the same (-all shows each):"
        yield from _folded("there is also", omitted, shows_all=False)


def _described(finding: Finding, probe: ProbeFinding | None) -> Iterator[str]:
    part = probe.part if probe else finding.cause.component
    label = f"{part} fails" if finding.severity.is_fault else finding.severity.upper()
    yield f"  {label} ({printable(finding.cause.code)}): {printable(finding.reason)}"
    if probe and probe.needed_name:
        yield f"  needed name:   {probe.needed_name}"
        yield f"  offered names: {', '.join(probe.offered_names) or 'none'}"


def _folded(lead: str, findings: Sequence[Finding], *, shows_all: bool) -> Iterator[str]:
    """Yields one line for each finding, or for each cause of which there are many."""
    by_cause: dict[Cause, list[Finding]] = {}
    for finding in findings:
        by_cause.setdefault(finding.cause, []).append(finding)
    for cause, alike in by_cause.items():
        if len(alike) > ALIKE_MAX and not shows_all:
            yield printable(f"  {lead} ({cause.code}) in {some_names([*map(_place, alike)])}")
        else:
            yield from (
                printable(f"  {lead} ({cause.code}) in {_place(row)}: {row.reason}")
                for row in alike
            )


def _place(finding: Finding) -> str:
    return "/".join(filter(None, (finding.datacenter, finding.peer, finding.service)))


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


def _promotion(status: PrimaryStatus) -> Iterator[str]:
    if status.epoch:
        yield f"Primary: {status.primary} (epoch {status.epoch})"
    if (configured := status.configured) != status.primary:
        yield f'  a promotion overrides primary_datacenter = "{configured}"'
    if handover := status.handover:
        state = f"was given up: {handover.error}" if handover.error else "is in progress"
        yield f"The promotion of {handover.target} {state}"


def _replication(status: ReplicationRow) -> str:
    if status.running:
        return (
            f"index {status.remote_index}, lag {status.lag_indexes} indexes, {status.lag_states} states,"
            f" last success {status.last_success or 'never'}, failures in a row {status.failures_in_a_row}"
        )
    unreported = "" if status.is_checked else ", which does not report on it"
    return f"runs on the leader of this datacenter{unreported}"
