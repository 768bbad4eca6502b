"""Formats the root causes of the matrix. There is no I/O here.

Each failed row becomes a finding, and `root_causes_first` ranks these together with the findings that
`federation status` shows. This module has no rule about which fault explains another.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from copy import replace
from typing import NamedTuple

from msgspec import field

from proconsul.diagnostics.overview import matrix_rows as rows
from proconsul.diagnostics.overview.findings import Freshness, State, problem_of, worst
from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.faults import VIEW, Viewpoint, most_precise
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Finding, FindingRow, Severity
from proconsul.domain.diagnosis.ordering import RankedFinding, root_causes_first
from proconsul.federation.status.probed_route import FoundBy, ProbeFinding, cuts_calls

HEALTH = FoundBy.HEALTH.value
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
    VIEW: "{} does not report",
}


class RootCause(ReportRecord, frozen=True):
    """One fault. `links` are the routes that it cuts, as `from/to`; `dc/dc` if a datacenter fails inside.

    The severity of `problem` also counts the failed health checks that follow from it, unlike `state`.
    """

    id: str = field(name="ID")
    title: str
    state: State
    problem: FindingRow
    symptoms: list[str]
    links: list[str]


class _Symptom(NamedTuple):
    fault: FaultPlace
    kind: str
    label: str
    state: State
    problem: FindingRow
    node: str = ""
    link: str = ""

    def finding(self, home: str) -> Finding:
        source, _, target = self.link.partition("/")
        return Finding(
            cause=cause_named(self.problem.cause),
            reason=self.problem.reason,
            remedy=self.problem.steps,
            severity=self.state.severity,
            datacenter=self.problem.datacenter,
            node=self.node,
            fault=self.fault,
            seen_from=source or home,
            cut=(source, target) if self.link else None,
            is_member=bool(self.node),
        )


def root_causes(
    home: str,
    primary: str,
    datacenters: Sequence[rows.MatrixDatacenter],
    links: Sequence[rows.Link],
    *,
    reported: Mapping[Finding, ProbeFinding],
    branches: Collection[str] = (),
) -> list[RootCause]:
    """Returns the causes, the most urgent first.

    `home` is the datacenter of the agent, and `reported` has what `federation status` shows there.
    """
    symptoms = [
        *(symptom for datacenter in datacenters for symptom in _of_members(datacenter)),
        *_of_links(home, links),
        *(symptom for datacenter in datacenters for symptom in _of_whole(datacenter)),
        *_of_mesh(datacenters, links),
    ]
    probes = {_with_fault(finding, probe): probe for finding, probe in reported.items()}
    # A row may merely repeat a health check, as that of a gateway in maintenance does.
    checks = {
        _subject(problem_of(row)): found for found, row in probes.items() if row.part == HEALTH
    }
    findings = [
        _finding_of(symptom, checks.get(_subject(symptom.problem)), home) for symptom in symptoms
    ]
    ranked = root_causes_first(
        (*probes, *sorted(findings, key=lambda finding: str(finding.fault or ""))),
        Viewpoint(home, primary, branches),
    )
    ids = _name_faults(ranked)
    root_ids = {finding: ids[root or finding] for finding, root in ranked}
    groups: dict[FaultPlace, list[_Symptom]] = {root_id: [] for root_id in root_ids.values()}
    for symptom, finding in zip(symptoms, findings, strict=True):
        groups[root_ids[finding]].append(symptom._replace(fault=ids[finding]))
    severities: dict[FaultPlace, list[Severity]] = {root_id: [] for root_id in groups}
    for row in ranked:
        if probe := probes.get(row.finding):
            groups[root_ids[row.finding]].append(_of_finding(row, ids[row.finding], probe))
            severities[root_ids[row.finding]].append(row.finding.severity)
    names = {datacenter.name for datacenter in datacenters}
    causes = [_cause(fault, group, severities[fault], names) for fault, group in groups.items()]
    return sorted(causes, key=lambda cause: cause.state.severity.rank)


def _subject(row: FindingRow) -> tuple[str, ...]:
    """Returns what all servers that report one health check have in common. Its effect may differ."""
    return row.cause, row.datacenter, row.node, row.reason, row.remedy


def _with_fault(finding: Finding, probe: ProbeFinding) -> Finding:
    """A failed probe that names no component concerns its whole datacenter."""
    if finding.fault or probe.part == HEALTH:
        return finding
    return replace(finding, fault=FaultPlace(Component.DATACENTER, finding.datacenter))


def _finding_of(symptom: _Symptom, check: Finding | None, home: str) -> Finding:
    """Returns the finding of a row. `check` is the health check that has the same problem, if any."""
    if check is None:
        return symptom.finding(home)
    return symptom._replace(fault=check.fault).finding(home) if check.fault else check


def _name_faults(ranked: Sequence[RankedFinding]) -> dict[Finding, FaultPlace]:
    """Returns the ID of each finding. Equal health checks are numbered, as their remedies differ."""
    ids = {}
    counts = Counter[str]()
    for finding, _ in ranked:
        if finding.fault:
            ids[finding] = finding.fault
        else:
            code = finding.cause.code
            counts[code] += 1
            number = f" ({counts[code]})" if counts[code] > 1 else ""
            ids[finding] = FaultPlace(HEALTH, code + number)
    return ids


def _of_finding(ranked: RankedFinding, fault: FaultPlace, probe: ProbeFinding) -> _Symptom:
    """A health check that a root cause explains is listed there, and leaves its state unchanged."""
    finding = ranked.finding
    problem = problem_of(probe)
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
                fault = part.problem.fault_place or FaultPlace(kind, datacenter.name)
                yield _Symptom(fault, kind, f"{noun} {node}", State.DEGRADED, part.problem, node)


def _of_links(home: str, links: Sequence[rows.Link]) -> Iterator[_Symptom]:
    for link in sorted(links, key=lambda link: link.source != home):
        if link.problem and link.state not in (State.UNKNOWN, State.OFFLINE):
            fault = link.problem.fault_place or FaultPlace(Component.DATACENTER, link.to)
            label = f"{link.source} → {link.to}"
            is_cut = link.state is State.FAILS and cuts_calls(fault)
            cut = f"{link.source}/{link.to}" if is_cut else ""
            yield _Symptom(fault, Component.LINK, label, link.state, link.problem, link=cut)


def _of_whole(datacenter: rows.MatrixDatacenter) -> Iterator[_Symptom]:
    """Yields the problems of its replication, and its own unless a part or a health check has the same."""
    name = datacenter.name
    view = datacenter.view
    problem = datacenter.problem
    for kind in datacenter.replication if view is Freshness.LIVE else ():
        if kind.problem:
            part: str = Component.REPLICATION if kind.state is State.FAILS else Component.DATACENTER
            fault = kind.problem.fault_place or FaultPlace(part, name)
            label = f"Replication in {name}"
            yield _Symptom(fault, Component.REPLICATION, label, kind.state, kind.problem)
    is_repeated = (
        problem
        and datacenter.state is State.DEGRADED
        and (not problem.fault_place or problem.part == HEALTH)
    )
    if problem and view not in (Freshness.PENDING, Freshness.OFFLINE) and not is_repeated:
        part = VIEW if view in {Freshness.DENIED, Freshness.LIMITED} else Component.DATACENTER
        fails_inside = view is Freshness.LIVE and datacenter.state is State.FAILS
        fault = problem.fault_place or FaultPlace(part, name)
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
            fault = problem.fault_place or FaultPlace(Component.GATEWAY, link.to)
            cut = f"{link.source}/{link.to}"
            yield _Symptom(fault, Component.LINK, "", State.DEGRADED, problem, link=cut)


def _title(fault: FaultPlace, symptoms: Sequence[_Symptom]) -> str:
    """Returns the most specific heading for a fault, given the symptoms of that fault itself."""
    kind, place = fault
    members = [symptom for symptom in symptoms if symptom.node and symptom.kind == kind]
    first = cause_named(symptoms[0].problem.cause)
    if any(symptom.problem.cause == routes.NO_LEADER.code for symptom in symptoms):
        return f"{place} has no leader"
    has_detour = any(symptom.problem.cause == routes.DETOUR.code for symptom in symptoms)
    if has_detour and kind == Component.LINK:
        return f"The link between {place} is broken"
    if first.is_planned:
        return "A gateway is in maintenance"
    if first.title and first.component == kind:
        return first.title.format(place)
    if len(members) > 1:
        return f"{len(members)} {kind.removesuffix('s')}s of {place} fail"
    if members:
        verb = "cannot be reached" if len(members[0].problem.suspects) > 1 else "fails"
        return f"{members[0].label} in {place} {verb}"
    return _TITLES.get(kind, "{} does not answer").format(place)


def _cause(
    fault: FaultPlace,
    symptoms: Sequence[_Symptom],
    severities: Sequence[Severity],
    datacenters: Collection[str],
) -> RootCause:
    """Members come first among the symptoms, and their own problems have the most precise remedies.

    `severities` are those of the findings that `federation status` shows for this cause.
    """
    place = fault.site
    own = [symptom for symptom in symptoms if symptom.fault == fault] or symptoms
    title = _title(fault, own)
    labels = dict.fromkeys(symptom.label for symptom in symptoms if symptom.label)
    links = sorted({symptom.link for symptom in symptoms} - {""})
    state = worst(symptom.state for symptom in symptoms)
    most_urgent = min((state.severity, *severities), key=lambda severity: severity.rank)
    ours = (symptom.problem for symptom in symptoms if symptom.kind == _OWN_FINDING)
    problem = replace(most_precise(own[0].problem, ours), severity=most_urgent)
    if place in datacenters:  # A probe names the datacenter that it has asked, or none.
        problem = replace(problem, datacenter=place)
    elif not problem.datacenter:
        places = (symptom.problem.datacenter for symptom in own)
        problem = replace(problem, datacenter=next(filter(None, places), ""))
    return RootCause(str(fault), title, state, problem, list(labels), links)
