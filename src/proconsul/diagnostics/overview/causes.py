"""Groups the problems of the matrix by their cause. There is no I/O here.

Each server names the fault behind its failed probes (`federation.status.blame`). This module joins the faults
that only the whole matrix shows to be the same, as Alertmanager's inhibition rules do for alerts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import field
from msgspec.structs import replace

from proconsul.diagnostics.overview import matrix_rows as rows
from proconsul.diagnostics.overview.findings import Freshness, State, problem_of, worst
from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named
from proconsul.domain.diagnosis.causes import health, maintenance, replication, routes
from proconsul.domain.diagnosis.findings import Component, Finding, FindingRow
from proconsul.domain.diagnosis.ordering import RankedFinding, root_causes_first
from proconsul.federation.status import blame
from proconsul.federation.status.reports import HEALTH, Probe

_VIEW = "view"
_OWN_FINDING = "finding"
_TITLES = {
    Component.GATEWAY: "The route through a gateway of {} fails",
    Component.SERVERS: "Servers of {} do not answer",
    Component.CERTIFICATE: "A certificate of {} is refused",
    Component.REPLICATION: "{} cannot replicate",
    Component.GOSSIP_KEY: "The gossip keys differ",
    Component.CLOCK: "The clocks differ",
    HEALTH: "A health check reports: {}",
    Component.LINK: "{} do not reach each other",
    _VIEW: "{} does not report",
}


class RootCause(ReportRecord, frozen=True):
    """One fault. `links` are the routes that it cuts, as `from/to`; `dc/dc` if a datacenter fails inside."""

    id: str = field(name="ID")
    title: str
    state: State
    problem: FindingRow
    symptoms: list[str]
    links: list[str]


class _Symptom(NamedTuple):
    fault: str
    kind: str
    label: str
    state: State
    problem: FindingRow
    node: str = ""
    link: str = ""


def root_causes(
    home: str,
    primary: str,
    datacenters: Sequence[rows.MatrixDatacenter],
    links: Sequence[rows.Link],
    *,
    reported: Mapping[Finding, Probe],
    branches: Collection[str] = (),
) -> list[RootCause]:
    """Returns the causes, the most urgent first.

    `home` is the datacenter of the agent, and `reported` has what `federation status` shows there.
    """
    symptoms = [symptom for datacenter in datacenters for symptom in _of_members(datacenter)]
    for link in sorted(links, key=lambda link: link.source != home):
        if link.problem and link.state not in (State.UNKNOWN, State.OFFLINE):
            fault = link.problem.fault or f"{Component.DATACENTER}/{link.to}"
            label = f"{link.source} → {link.to}"
            cut = f"{link.source}/{link.to}"
            cut = cut if link.state is State.FAILS and blame.cuts_calls(fault) else ""
            symptoms.append(
                _Symptom(fault, Component.LINK, label, link.state, link.problem, link=cut)
            )
    symptoms += (symptom for datacenter in datacenters for symptom in _of_whole(datacenter))
    symptoms += _of_mesh(datacenters, links)
    ranked = [_detach_lockout(row) for row in root_causes_first(reported)]
    faults = _name_faults(ranked, reported)
    # A gateway's row may have the problem of a health check, whose fault has only now been named.
    checks = {
        problem_of(row): faults[found] for found, row in reported.items() if row.part == HEALTH
    }
    symptoms = [row._replace(fault=checks.get(row.problem, row.fault)) for row in symptoms]
    symptoms += (_of_finding(row, faults[row.finding], reported[row.finding]) for row in ranked)
    declared = _declared_consequences(ranked, faults)
    parents: dict[str, str] = {}
    names = {datacenter.name for datacenter in datacenters}

    def root(fault: str) -> str:
        while fault in parents:
            fault = parents[fault]
        return fault

    for effect, cause in (*_consequences(home, primary, datacenters, symptoms), *declared):
        origin = cause.partition("/")[2]
        place = effect.partition("/")[2]
        if origin in branches and origin not in (home, place) and place in names:
            continue  # The fault of a branch must not hide that of another datacenter.
        if effect not in parents and root(cause) != effect:
            parents[effect] = cause
    groups: dict[str, list[_Symptom]] = {}
    for symptom in symptoms:
        groups.setdefault(root(symptom.fault), []).append(symptom)
    in_order = dict.fromkeys((*map(root, faults.values()), *sorted(groups)))
    causes = [_cause(fault, groups[fault], names) for fault in in_order]
    return sorted(causes, key=lambda cause: cause.state.severity.rank)


def _detach_lockout(ranked: RankedFinding) -> RankedFinding:
    """Makes a locked-out machine a root cause if only a cut elsewhere explains it.

    A cut can delay the machine's check, but its fault may be local, and a symptom shows no remedy.
    """
    finding, root = ranked
    if root is None or finding.cause is not health.MACHINE_LOCKED_OUT:
        return ranked
    is_same_machine = root.node and (root.datacenter, root.node) == (
        finding.datacenter,
        finding.node,
    )
    if is_same_machine or root.cause in (health.AUTHORITY_INVALID, routes.CLOCK_SKEW):
        return ranked
    return RankedFinding(finding, None)


def _name_faults(
    ranked: Sequence[RankedFinding], reported: Mapping[Finding, Probe]
) -> dict[Finding, str]:
    """Returns the fault of each finding. Equal health checks are numbered, as their remedies differ."""
    faults = {}
    counts = Counter[str]()
    for finding, _ in ranked:
        fault = finding.fault or f"{Component.DATACENTER}/{finding.datacenter}"
        if reported[finding].part == HEALTH and not finding.fault:
            code = finding.cause.code
            counts[code] += 1
            fault = f"{HEALTH}/{code}" + (f" ({counts[code]})" if counts[code] > 1 else "")
        faults[finding] = fault
    return faults


def _declared_consequences(
    ranked: Sequence[RankedFinding], faults: Mapping[Finding, str]
) -> Iterator[tuple[str, str]]:
    """Yields pairs of a fault and the fault from which it follows according to the catalog."""
    for finding, root in ranked:
        if root:
            yield faults[finding], faults[root]
        # The matrix has its own rows for replication, which a health check may explain.
        if not finding.fault and finding.cause in replication.FAILS.follows_from:
            yield f"{Component.REPLICATION}/{finding.datacenter}", faults[finding]


def _of_finding(ranked: RankedFinding, fault: str, probe: Probe) -> _Symptom:
    """A health check that a root cause explains is listed there, and leaves its severity unchanged."""
    finding = ranked.finding
    problem = problem_of(probe)
    # A row may name no datacenter, because its position in the report says which one it concerns.
    problem = replace(problem, datacenter=problem.datacenter or finding.datacenter)
    if ranked.root and probe.part == HEALTH:
        label = f"{finding.cause.code} in {finding.datacenter}"
        return _Symptom(fault, HEALTH, label, state=State.WORKS, problem=problem)
    return _Symptom(fault, _OWN_FINDING, "", state=State.of(finding.severity), problem=problem)


def _of_members(datacenter: rows.MatrixDatacenter) -> Iterator[_Symptom]:
    members: list[tuple[str, str, Sequence[rows.MatrixServer | rows.MatrixGateway]]] = [
        (Component.SERVERS, "Server", datacenter.servers),
        (Component.GATEWAY, "Gateway", datacenter.gateways),
    ]
    for kind, noun, parts in members:
        for part in parts:
            if part.problem and part.state is State.FAILS:
                node = part.node or part.address
                fault = part.problem.fault or f"{kind}/{datacenter.name}"
                yield _Symptom(fault, kind, f"{noun} {node}", State.DEGRADED, part.problem, node)


def _of_whole(datacenter: rows.MatrixDatacenter) -> Iterator[_Symptom]:
    """Yields the problems of its replication, and its own unless a part or a health check has the same."""
    name = datacenter.name
    view = datacenter.view
    problem = datacenter.problem
    for kind in datacenter.replication if view is Freshness.LIVE else ():
        if kind.problem:
            part: str = Component.REPLICATION if kind.state is State.FAILS else Component.DATACENTER
            fault = kind.problem.fault or f"{part}/{name}"
            label = f"Replication in {name}"
            yield _Symptom(fault, Component.REPLICATION, label, kind.state, kind.problem)
    is_repeated = (
        problem
        and datacenter.state is State.DEGRADED
        and (not problem.fault or problem.part == HEALTH)
    )
    if problem and view not in (Freshness.PENDING, Freshness.OFFLINE) and not is_repeated:
        part = _VIEW if view in {Freshness.DENIED, Freshness.LIMITED} else Component.DATACENTER
        fails_inside = view is Freshness.LIVE and datacenter.state is State.FAILS
        fault = problem.fault or f"{part}/{name}"
        cut = f"{name}/{name}" if fails_inside else ""
        yield _Symptom(fault, Component.DATACENTER, "", datacenter.state, problem, link=cut)


def _of_mesh(
    datacenters: Sequence[rows.MatrixDatacenter], links: Sequence[rows.Link]
) -> Iterator[_Symptom]:
    """Without any gateway, the mesh loses its routes into a datacenter even if servers dial it directly."""
    problems = {
        datacenter.name: datacenter.gateways[0].problem
        for datacenter in datacenters
        if {gateway.state for gateway in datacenter.gateways} == {State.FAILS}
    }
    for link in links:
        if link.state is State.WORKS and (problem := problems.get(link.to)):
            fault = problem.fault or f"{Component.GATEWAY}/{link.to}"
            cut = f"{link.source}/{link.to}"
            yield _Symptom(fault, Component.LINK, "", State.DEGRADED, problem, link=cut)


def _consequences(
    home: str,
    primary: str,
    datacenters: Sequence[rows.MatrixDatacenter],
    symptoms: Sequence[_Symptom],
) -> Iterator[tuple[str, str]]:
    """Yields pairs of a fault and the fault that explains it. The first explanation counts."""
    cuts = {symptom.link: symptom.fault for symptom in symptoms if symptom.link}
    outgoing: dict[str, list[str]] = {}
    for link, fault in sorted(cuts.items()):
        outgoing.setdefault(link.partition("/")[0], []).append(fault)
    keys = f"{Component.GOSSIP_KEY}/"
    unrouted = routes.GATEWAY_ROUTES_NOTHING.code
    without_servers = {symptom.fault for symptom in symptoms if symptom.problem.cause == unrouted}
    nodes: dict[str, set[str]] = {}
    for symptom in symptoms:
        nodes.setdefault(symptom.fault, set()).update(filter(None, [symptom.node]))
    for datacenter in datacenters:
        name = datacenter.name
        parts = Component.DATACENTER, Component.GATEWAY, Component.SERVERS, Component.CERTIFICATE
        vague, gateway, servers, certificate = (f"{part}/{name}" for part in parts)
        known = [fault for fault in (gateway, servers, certificate) if fault in nodes]
        if nodes.get(gateway) and nodes[gateway] <= nodes.get(servers, set()):
            yield gateway, servers  # they share a machine
        elif gateway in without_servers and servers in nodes:
            yield (gateway, servers) if nodes[servers] else (servers, gateway)
        if cut := cuts.get(f"{home}/{name}") or (keys if keys in nodes else ""):
            yield from ((vague, cut), (f"{_VIEW}/{name}", cut))
        yield from ((vague, cause) for cause in (*known, *outgoing.get(name, ())))
        if cut := cuts.get(f"{name}/{primary}") or cuts.get(f"{name}/{name}", ""):
            yield f"{Component.REPLICATION}/{name}", cut
    yield from _mutual_blame(cuts, nodes)


def _mutual_blame(cuts: dict[str, str], nodes: dict[str, set[str]]) -> Iterator[tuple[str, str]]:
    """If two datacenters blame each other, the one with a failed member is at fault, or else the network."""
    for link, fault in cuts.items():
        source, _, to = link.partition("/")
        back = cuts.get(f"{to}/{source}", "")
        blame_each_other = fault.endswith(f"/{to}") and back.endswith(f"/{source}")
        if source != to and blame_each_other and not nodes[fault]:
            yield fault, back if nodes[back] else blame.link(source, to)


def _cause(fault: str, symptoms: Sequence[_Symptom], datacenters: Collection[str]) -> RootCause:
    """Members come first among the symptoms, and their own problems have the most precise remedies."""
    kind, _, place = fault.partition("/")
    own = [symptom for symptom in symptoms if symptom.fault == fault] or symptoms
    members = [symptom for symptom in own if symptom.node and symptom.kind == kind]
    title = _TITLES.get(kind, "{} does not answer").format(place)
    if any(symptom.problem.cause == routes.NO_LEADER.code for symptom in own):
        title = f"{place} has no leader"
    elif kind == Component.LINK and any(
        symptom.problem.cause == routes.DETOUR.code for symptom in own
    ):
        title = f"The link between {place} is broken"
    elif cause_named(own[0].problem.cause) in maintenance.PLANNED:
        title = "A gateway is in maintenance"
    elif own[0].problem.cause == routes.SITE_SILENT.code:
        title = f"{place} is silent"
    elif own[0].problem.cause == routes.NO_TUNNEL.code and kind == Component.GATEWAY:
        title = f"{place} has no tunnel"
    elif len(members) > 1:
        title = f"{len(members)} {kind.removesuffix('s')}s of {place} fail"
    elif members:
        verb = "cannot be reached" if len(members[0].problem.suspects) > 1 else "fails"
        title = f"{members[0].label} in {place} {verb}"
    labels = dict.fromkeys(symptom.label for symptom in symptoms if symptom.label)
    links = sorted({symptom.link for symptom in symptoms} - {""})
    state = worst(symptom.state for symptom in symptoms)
    problem = replace(_most_precise(own), severity=state.severity)
    if place in datacenters:  # A probe names the datacenter that it has asked, or none.
        problem = replace(problem, datacenter=place)
    elif not problem.datacenter:
        places = (symptom.problem.datacenter for symptom in own)
        problem = replace(problem, datacenter=next(filter(None, places), ""))
    return RootCause(fault, title, state, problem, list(labels), links)


def _most_precise(symptoms: Sequence[_Symptom]) -> FindingRow:
    """Returns the first problem, unless it suspects a gateway that our own probes reach from inside."""
    first = symptoms[0].problem
    if first.cause != routes.REMOTE_GATEWAY_UNREACHABLE.code:
        return first
    ours = (symptom.problem for symptom in symptoms if symptom.kind == _OWN_FINDING)
    return next((row for row in ours if row.cause == routes.UNREACHABLE_FROM_OUTSIDE.code), first)
