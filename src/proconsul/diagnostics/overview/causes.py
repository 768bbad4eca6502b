"""Groups the problems of the matrix by their cause. There is no I/O here.

Each server names the fault behind its failed probes (`federation.status.blame`). This module joins the faults
that only the whole matrix shows to be the same, as Alertmanager's inhibition rules do for alerts.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from typing import NamedTuple

from msgspec import field

from proconsul.diagnostics.overview import matrix_rows as rows
from proconsul.diagnostics.overview.findings import Freshness, Problem, State, worst
from proconsul.domain.base import ReportRecord
from proconsul.federation.status import blame
from proconsul.federation.status.failures import Cause
from proconsul.federation.status.health.findings import Finding

_LINK = blame.LINK
_VIEW = "view"
_FOLLOW_A_CUT = {
    f"{blame.HEALTH}/{finding}"
    for finding in (
        Finding.GATEWAYS_DIFFER,
        Finding.ROOTS_DIFFER,
        Finding.RELAYS_DIFFER,
        Finding.GOSSIP_KEY,
        Finding.UNCHECKED,
        Finding.MACHINE_LOCKED_OUT,
    )
}
_TITLES = {
    blame.GATEWAY: "The route through a gateway of {} fails",
    blame.SERVERS: "Servers of {} do not answer",
    blame.CERTIFICATE: "A certificate of {} is refused",
    blame.REPLICATION: "{} cannot replicate",
    blame.GOSSIP_KEY: "The gossip keys differ",
    blame.CLOCK: "The clocks differ",
    blame.HEALTH: "A health check fails: {}",
    _LINK: "{} do not reach each other",
    _VIEW: "{} does not report",
}


class RootCause(ReportRecord, frozen=True):
    """One fault. `links` are the routes that it cuts, as `from/to`; `dc/dc` if a datacenter fails inside."""

    id: str = field(name="ID")
    title: str
    state: State
    problem: Problem
    symptoms: list[str]
    links: list[str]


class _Symptom(NamedTuple):
    fault: str
    kind: str
    label: str
    state: State
    problem: Problem
    node: str = ""
    link: str = ""


def root_causes(
    home: str, primary: str, datacenters: Sequence[rows.Datacenter], links: Sequence[rows.Link]
) -> list[RootCause]:
    """Returns the causes, the most urgent first. `home` is the datacenter of the agent."""
    symptoms = [symptom for datacenter in datacenters for symptom in _of_members(datacenter)]
    for link in sorted(links, key=lambda link: link.source != home):
        if link.problem and link.state is not State.UNKNOWN:
            fault = link.problem.fault or f"{blame.DATACENTER}/{link.to}"
            label = f"{link.source} → {link.to}"
            cut = f"{link.source}/{link.to}"
            cut = cut if link.state is State.FAILS and blame.cuts_calls(fault) else ""
            symptoms.append(_Symptom(fault, _LINK, label, link.state, link.problem, link=cut))
    symptoms += (symptom for datacenter in datacenters for symptom in _of_whole(datacenter))
    symptoms += _of_mesh(datacenters, links)
    parents: dict[str, str] = {}

    def root(fault: str) -> str:
        while fault in parents:
            fault = parents[fault]
        return fault

    for effect, cause in _consequences(home, primary, datacenters, symptoms):
        if effect not in parents and root(cause) != effect:
            parents[effect] = cause
    groups: dict[str, list[_Symptom]] = {}
    for symptom in symptoms:
        groups.setdefault(root(symptom.fault), []).append(symptom)
    causes = [_cause(fault, group) for fault, group in sorted(groups.items())]
    return sorted(causes, key=lambda cause: -list(State).index(cause.state))


def _of_members(datacenter: rows.Datacenter) -> Iterator[_Symptom]:
    members: list[tuple[str, str, Sequence[rows.MatrixServer | rows.MatrixGateway]]] = [
        (blame.SERVERS, "Server", datacenter.servers),
        (blame.GATEWAY, "Gateway", datacenter.gateways),
    ]
    for kind, noun, parts in members:
        for part in parts:
            if part.problem and part.state is State.FAILS:
                node = part.node or part.address
                fault = part.problem.fault or f"{kind}/{datacenter.name}"
                yield _Symptom(fault, kind, f"{noun} {node}", State.DEGRADED, part.problem, node)


def _of_whole(datacenter: rows.Datacenter) -> Iterator[_Symptom]:
    """Yields the problems of its replication, and its own unless that repeats the problem of a part."""
    name = datacenter.name
    view = datacenter.view
    problem = datacenter.problem
    for kind in datacenter.replication if view is Freshness.LIVE else ():
        if kind.problem:
            part = blame.REPLICATION if kind.state is State.FAILS else blame.DATACENTER
            fault = kind.problem.fault or f"{part}/{name}"
            label = f"Replication in {name}"
            yield _Symptom(fault, blame.REPLICATION, label, kind.state, kind.problem)
    is_repeated = problem and datacenter.state is State.DEGRADED and not problem.fault
    if problem and view is not Freshness.PENDING and not is_repeated:
        part = _VIEW if view in {Freshness.DENIED, Freshness.LIMITED} else blame.DATACENTER
        fails_inside = view is Freshness.LIVE and datacenter.state is State.FAILS
        fault = problem.fault or f"{part}/{name}"
        cut = f"{name}/{name}" if fails_inside else ""
        yield _Symptom(fault, blame.DATACENTER, "", datacenter.state, problem, link=cut)


def _of_mesh(
    datacenters: Sequence[rows.Datacenter], links: Sequence[rows.Link]
) -> Iterator[_Symptom]:
    """Without any gateway, the mesh loses its routes into a datacenter even if servers dial it directly."""
    problems = {
        datacenter.name: datacenter.gateways[0].problem
        for datacenter in datacenters
        if {gateway.state for gateway in datacenter.gateways} == {State.FAILS}
    }
    for link in links:
        if link.state is State.WORKS and (problem := problems.get(link.to)):
            fault = problem.fault or f"{blame.GATEWAY}/{link.to}"
            cut = f"{link.source}/{link.to}"
            yield _Symptom(fault, _LINK, "", State.DEGRADED, problem, link=cut)


def _consequences(
    home: str, primary: str, datacenters: Sequence[rows.Datacenter], symptoms: Sequence[_Symptom]
) -> Iterator[tuple[str, str]]:
    """Yields pairs of a fault and the fault that explains it. The first explanation counts."""
    cuts = {symptom.link: symptom.fault for symptom in symptoms if symptom.link}
    keys = f"{blame.GOSSIP_KEY}/"
    unrouted = Cause.GATEWAY_ROUTES_NOTHING.value
    without_servers = {symptom.fault for symptom in symptoms if symptom.problem.cause == unrouted}
    nodes: dict[str, set[str]] = {}
    for symptom in symptoms:
        nodes.setdefault(symptom.fault, set()).update(filter(None, [symptom.node]))
    for datacenter in datacenters:
        name = datacenter.name
        parts = blame.DATACENTER, blame.GATEWAY, blame.SERVERS, blame.CERTIFICATE
        vague, gateway, servers, certificate = (f"{part}/{name}" for part in parts)
        known = [fault for fault in (gateway, servers, certificate) if fault in nodes]
        if nodes.get(gateway) and nodes[gateway] <= nodes.get(servers, set()):
            yield gateway, servers  # they share a machine
        elif gateway in without_servers and servers in nodes:
            yield (gateway, servers) if nodes[servers] else (servers, gateway)
        if cut := cuts.get(f"{home}/{name}") or (keys if keys in nodes else ""):
            yield from ((vague, cut), (f"{_VIEW}/{name}", cut))
        outgoing = (cuts.get(f"{name}/{other.name}") for other in datacenters)
        yield from ((vague, cause) for cause in (*known, *outgoing) if cause)
        if cut := cuts.get(f"{name}/{primary}") or cuts.get(f"{name}/{name}", ""):
            yield f"{blame.REPLICATION}/{name}", cut
    if keys in nodes:
        yield f"{blame.HEALTH}/{Finding.GOSSIP_KEY}", keys
    findings = [fault for fault in nodes if fault in _FOLLOW_A_CUT]
    yield from product(findings, cuts.values())
    yield from _mutual_blame(cuts, nodes)


def _mutual_blame(cuts: dict[str, str], nodes: dict[str, set[str]]) -> Iterator[tuple[str, str]]:
    """If two datacenters blame each other, the one with a failed member is at fault, or else the network."""
    for link, fault in cuts.items():
        source, _, to = link.partition("/")
        back = cuts.get(f"{to}/{source}", "")
        blame_each_other = fault.endswith(f"/{to}") and back.endswith(f"/{source}")
        if source != to and blame_each_other and not nodes[fault]:
            yield fault, back if nodes[back] else blame.link(source, to)


def _cause(fault: str, symptoms: Sequence[_Symptom]) -> RootCause:
    """Members come first among the symptoms, and their own problems have the most precise remedies."""
    kind, _, place = fault.partition("/")
    own = [symptom for symptom in symptoms if symptom.fault == fault] or symptoms
    members = [symptom for symptom in own if symptom.node and symptom.kind == kind]
    title = _TITLES.get(kind, "{} does not answer").format(place)
    if any(symptom.problem.cause == Cause.NO_LEADER.value for symptom in own):
        title = f"{place} has no leader"
    elif kind == _LINK and any(symptom.problem.cause == Cause.DETOUR.value for symptom in own):
        title = f"The link between {place} is broken"
    elif len(members) > 1:
        title = f"{len(members)} {kind.removesuffix('s')}s of {place} fail"
    elif members:
        verb = "cannot be reached" if len(members[0].problem.suspects) > 1 else "fails"
        title = f"{members[0].label} in {place} {verb}"
    labels = dict.fromkeys(symptom.label for symptom in symptoms if symptom.label)
    links = sorted({symptom.link for symptom in symptoms} - {""})
    state = worst(symptom.state for symptom in symptoms)
    return RootCause(fault, title, state, own[0].problem, list(labels), links)
