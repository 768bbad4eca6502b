"""`federation status -matrix`: all routes between datacenters, as each of them reports its own."""

from collections import Counter
from collections.abc import Iterator, Sequence
from copy import replace
from itertools import chain

from msgspec import to_builtins
from msgspec.structs import asdict

from proconsul.cli.command import (
    connect,
    err,
    out_result,
    wants_json,
)
from proconsul.cli.federation.digest import headline
from proconsul.cli.federation.impact import FAULTS_MAX, affected
from proconsul.cli.reports import decode_report, table, topology_lines
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed
from proconsul.diagnostics.overview.findings import State
from proconsul.diagnostics.overview.matrix import MatrixReport
from proconsul.diagnostics.overview.matrix_rows import (
    Link,
    MatrixDatacenter,
    MatrixReplication,
    MatrixRow,
)
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import FaultPlace
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.domain.diagnosis.site_report import FindingsReport, RankedRow
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.listing import TABULATED_MAX, some_names
from proconsul.util.printable import printable


def show_matrix(parsed: Parsed) -> int:
    """Prints the matrix, and returns the exit status. Raises `CommandError`."""
    if parsed.args:
        raise UsageError("The matrix shows all datacenters, and takes no arguments")
    with error_prefix("Error querying the matrix"):
        client = connect(parsed)
        document = client.federation.matrix().raw
        report = decode_report(document, MatrixReport)
    report, others = _ranked_together(report, _beyond_probes(client, report))
    if others:
        kept = {cause.id for cause in report.causes}
        causes = [row for row in document["Causes"] if row["ID"] in kept]
        document = {**document, "Causes": causes, "Findings": to_builtins(others)}
    paragraphs = chain(_paragraphs(parsed, report), _site_findings(parsed, report, others))
    out_result(parsed, document, "" if wants_json(parsed) else "\n\n".join(paragraphs))
    rows = (*(cause.problem for cause in report.causes), *others)
    severities = (report.state.severity, *(row.severity for row in rows))
    return 1 if any(severity and severity.is_fault for severity in severities) else 0


def _beyond_probes(client: Client, report: MatrixReport) -> list[RankedRow]:
    """Returns the sites' findings about services and upkeep, unless the matrix has them as causes."""
    try:
        sites = decode_report(client.federation.findings(services=True).raw, FindingsReport)
    except ApiError as error:  # The matrix works without any server, and then says so.
        err(f"Warning: services, disks, certificates and snapshots were not checked: {error}")
        return []
    shown = {(cause.problem.datacenter, cause.problem.cause) for cause in report.causes}
    rows = *sites.about_services(), *sites.about_upkeep()
    return [row for row in rows if (row.datacenter, row.cause) not in shown]


def _ranked_together(
    report: MatrixReport, others: Sequence[RankedRow]
) -> tuple[MatrixReport, list[RankedRow]]:
    """Ranks the causes of the matrix together with the sites' own findings, and returns both again.

    If one of `others` explains a cause that cuts no link, that cause leaves the matrix. It is appended to
    `others` as a consequence, so that only the remedy of its root cause is shown.
    """
    problems = (*(cause.problem for cause in report.causes), *others)
    roots = dict(root_causes_first(map(received_finding, problems)))
    of_sites = {*map(received_finding, others)}
    moved = [
        cause
        for cause in report.causes
        if not cause.links and roots[received_finding(cause.problem)] in of_sites
    ]
    rows = [
        replace(row, follows_from=root.cause.code)
        if (root := roots[received_finding(row)])
        else row
        for row in (*others, *(RankedRow(**asdict(cause.problem)) for cause in moved))
    ]
    return replace(report, causes=[cause for cause in report.causes if cause not in moved]), rows


def _site_findings(
    parsed: Parsed, report: MatrixReport, rows: Sequence[RankedRow]
) -> Iterator[str]:
    """Yields a paragraph for each finding. A consequence has no remedy of its own."""
    titles = {(row.problem.datacenter, row.problem.cause): row.title for row in report.causes}
    shown = rows if parsed["all"] else rows[:TABULATED_MAX]
    for row in shown:
        root = titles.get((row.datacenter, row.follows_from), row.follows_from)
        lines = (
            f"{row.datacenter} reports:",
            f"  {row.cause}: {row.reason}",
            f"  severity: {row.severity}",
            f"  follows from: {root}" if root else f"  what to do: {row.advice}",
        )
        yield "\n".join(map(printable, lines))
    if omitted := len(rows) - len(shown):
        yield f"{omitted} more findings are not shown (-all shows each)."


def _paragraphs(parsed: Parsed, report: MatrixReport) -> Iterator[str]:
    if len(report.datacenters) > TABULATED_MAX and not parsed["all"]:
        yield from _counts(report)
    else:
        yield from _tables(report)
    yield from _causes(parsed, report)
    if report.omitted:
        yield f"{report.omitted} more datacenters are not shown."


def _counts(report: MatrixReport) -> Iterator[str]:
    groups: dict[str, list[str]] = {}
    for row in sorted(report.datacenters, key=lambda row: -list(State).index(row.state)):
        groups.setdefault(_state(row), []).append(row.name)
    yield from headline(groups)
    links = Counter(link.state for link in report.links)
    yield "Links: " + ", ".join(
        f"{state} {links[state]}" for state in reversed(State) if links[state]
    )
    yield from topology_lines(report.relays or (), report.spokes or (), report.branches or ())


def _tables(report: MatrixReport) -> Iterator[str]:
    datacenters = report.datacenters
    branches = report.branches or ()
    yield from table(
        ["Datacenter", "State", "Leader", "Servers", "Gateways", "View"],
        [_summary(row, report) for row in datacenters],
    )
    yield from topology_lines(report.relays or (), report.spokes or (), branches)
    yield from _link_tables(report)
    replicas = [
        [row.name, kind.kind, _state(kind), _lag(kind), kind.last_success or "never"]
        for row in datacenters
        for kind in row.replication
    ]
    yield from table(["Replica", "Kind", "State", "Lag", "Last success"], replicas)


def _link_tables(report: MatrixReport) -> Iterator[str]:
    """Yields a grid of links, and a list for the branches. With many sites, the list has all spokes."""
    is_large = len(report.datacenters) > TABULATED_MAX
    noun = "spoke" if is_large else "branch"
    outer = (report.spokes if is_large else report.branches) or ()
    names = [row.name for row in report.datacenters if row.name not in outer]
    cells = {(link.source, link.to): _cell(link) for link in report.links}
    if any(source in names and to in names for source, to in cells):
        grid = [[source, *(cells.get((source, to), "-") for to in names)] for source in names]
        yield from table(["From \\ To", *names], grid)
    # These have no columns in the grid, because there may be hundreds of them.
    ends = [*names, *{report.datacenter}.difference(names)]
    pairs = [
        [site, name, cells.get((site, name), "-"), cells.get((name, site), "-")]
        for site in outer
        for name in ends
        if (site, name) in cells or (name, site) in cells
    ]
    yield from table([noun.title(), "Link with", f"From the {noun}", f"To the {noun}"], pairs)


def _summary(row: MatrixDatacenter, report: MatrixReport) -> list[str]:
    role = " (branch)" if row.name in (report.branches or ()) else ""
    is_old = row.view in {"unreachable", "pending", "offline"} and row.last_seen_seconds is not None
    return [
        row.name + (" (primary)" if row.name == report.primary_datacenter else role),
        _state(row),
        row.leader or "-",
        _count(row.servers),
        _count(row.gateways),
        row.view + (f", last seen {row.last_seen_seconds} s ago" if is_old else ""),
    ]


def _state(row: MatrixRow) -> str:
    return str(row.state.upper() if row.state in {"fails", "degraded"} else row.state)


def _count(members: Sequence[MatrixRow]) -> str:
    states = [member.state.value for member in members]
    words = {"works": "up", "fails": "DOWN", "unknown": "unknown"}
    counts = [f"{states.count(state)} {word}" for state, word in words.items() if state in states]
    return ", ".join(counts) or "-"


def _cell(link: Link) -> str:
    if link.problem and link.state == "fails":
        return f"FAILS ({link.problem.part})"
    if link.state in (State.UNKNOWN, State.OFFLINE):
        return link.state.value
    text = f"{link.round_trip_ms or 0:.1f} ms" + (f" via {link.via}" if link.via else "")
    if link.problem:
        text += " DETOUR" if link.problem.cause == routes.DETOUR.code else " DEGRADED"
    return text


def _lag(kind: MatrixReplication) -> str:
    if kind.lag_rows is None:
        return "-"
    return f"{kind.lag_rows} rows, {kind.lag_indexes} indexes"


def _causes(parsed: Parsed, report: MatrixReport) -> Iterator[str]:
    """Yields each cause once, with everything that it affects."""
    for position, cause in enumerate(report.causes):
        problem = cause.problem
        lines = [f"{cause.title}:", f"  {problem.cause}: {problem.reason}"]
        lines.append(f"  severity: {cause.state.severity}")
        if problem.severity not in (None, cause.state.severity):
            lines[-1] += f", but a consequence is {problem.severity}"
        if cause.symptoms:
            lines.append(f"  noticed at: {some_names(cause.symptoms)}".replace("→", "to"))
        lines.append(f"  what to do: {problem.advice or 'Ask again.'}")
        if position < FAULTS_MAX:
            lines += affected(parsed, FaultPlace.parse(cause.id), cause.links)
        yield "\n".join(map(printable, lines))
