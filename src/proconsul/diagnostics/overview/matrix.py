"""Composes the matrix from what each datacenter has reported. It does no I/O.

Only the source of a link can measure it. If a datacenter does not report, its outgoing links are therefore
unknown, and its servers and gateways are evaluated from outside, by the agent's own datacenter.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import replace

from msgspec import UNSET, Struct, UnsetType

from proconsul.diagnostics.overview import matrix_rows as rows
from proconsul.diagnostics.overview.causes import RootCause, root_causes
from proconsul.diagnostics.overview.findings import (
    Freshness,
    State,
    problem_of,
    worst,
)
from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.causes import requests
from proconsul.domain.diagnosis.findings import Component, FaultPlace, FindingRow
from proconsul.domain.diagnosis.route_cause import ProbeReach
from proconsul.domain.federation.remedies import investigate
from proconsul.domain.federation.topology import Topology
from proconsul.domain.operator.types import RaftServer, leader_of
from proconsul.federation.status.coverage import neighbours
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute
from proconsul.federation.status.reports import NO_PROBES, ProbeReport, ProbeSummary
from proconsul.rpc.dialer import DialStage
from proconsul.util.clock import rfc3339
from proconsul.util.defaults import STATUS_CONCURRENCY

OVERDUE_S = 5.0
"""If the route is cut, an older report counts as outdated, even before the next request has failed."""
PENDING = FindingRow.of(requests.PENDING.found())


class Observation(Struct, frozen=True):
    """The latest data about one datacenter. `problem` is None exactly if the view is live."""

    view: Freshness = Freshness.PENDING
    problem: FindingRow | None = PENDING
    probe_report: ProbeReport | None = None
    peers: list[RaftServer] = []
    seen_at: float = 0.0
    """When the data arrived, in Unix seconds; 0 if there are none."""
    last_seen: float = 0.0
    """When it last responded to a server of the agent's datacenter, in Unix seconds; 0 if that is unknown."""

    def towards(self, datacenter: str) -> ProbedRoute | None:
        return self.probe_report.towards(datacenter) if self.probe_report else None


class Matrix(Struct, frozen=True):
    primary: str
    state: State
    datacenters: list[rows.MatrixDatacenter]
    links: list[rows.Link]
    causes: list[RootCause]
    fingerprint: int
    """A hash of everything whose change ends a blocking query."""
    relays: tuple[str, ...] = ()
    spokes: tuple[str, ...] = ()
    branches: tuple[str, ...] = ()
    outbound_only: tuple[str, ...] = ()
    often_offline: tuple[str, ...] = ()


class MatrixReport(ReportRecord, frozen=True):
    """The response of the HTTP API. `omitted` counts the datacenters above the limit."""

    datacenter: str
    primary_datacenter: str
    state: State
    omitted: int
    datacenters: list[rows.MatrixDatacenter]
    links: list[rows.Link]
    causes: Sequence[RootCause] = ()
    relays: tuple[str, ...] | UnsetType = UNSET
    spokes: tuple[str, ...] | UnsetType = UNSET
    branches: tuple[str, ...] | UnsetType = UNSET
    outbound_only: tuple[str, ...] | UnsetType = UNSET
    often_offline: tuple[str, ...] | UnsetType = UNSET


def compose(home: str, observations: Mapping[str, Observation], now: float) -> Matrix:
    """Returns the matrix. `observations` includes `home`, and `now` is in Unix seconds."""
    names = sorted(observations)
    own = observations[home]
    outside = own if own.view is Freshness.LIVE else Observation()
    status = own.probe_report or NO_PROBES
    away = {
        name: problem_of(route.failure)
        for name, route in status.routes.items()
        if route.offline and route.failure
    }
    datacenters = []
    links = []
    hashes = []
    states: set[State] = set()
    for name in names:
        observation = observations[name]
        probe = outside.towards(name)
        is_overdue = (
            observation.view is not Freshness.DENIED and now - observation.seen_at > OVERDUE_S
        )
        if name in away:
            observation = Observation(
                Freshness.OFFLINE, away[name], last_seen=observation.last_seen
            )
        elif name != home and is_overdue and probe and probe.failure and probe.is_cut:
            observation = replace(
                observation, view=Freshness.UNREACHABLE, problem=problem_of(probe.failure)
            )
        datacenter = _datacenter(name, observation, outside, now)
        outgoing = [
            _link(name, to, observation, away.get(name) or away.get(to))
            for to in sorted(_targets(name, home, observations, status) - {name})
        ]
        if name != home and name in status.branches:
            outgoing = [_link_of_branch(link, outside) for link in outgoing]
        datacenters.append(datacenter)
        links += outgoing
        states.update(row.state for row in (datacenter, *outgoing))
        hashes.append(hash(tuple(_watched_fields(datacenter, outgoing))))
    primary = status.primary_datacenter
    topology = (
        status.relays,
        status.spokes,
        status.branches,
        status.outbound_only,
        status.often_offline,
    )
    reported = status.shown() if own.view is Freshness.LIVE else {}
    causes = root_causes(
        home, primary, datacenters, links, reported=reported, branches=status.branches
    )
    hashes.append(hash(frozenset((row.id, row.state, row.problem.severity) for row in causes)))
    return Matrix(
        primary, worst(states), datacenters, links, causes, hash((*hashes, topology)), *topology
    )


def _targets(
    source: str, home: str, observations: Mapping[str, Observation], status: ProbeSummary
) -> set[str]:
    """Returns the ends of the routes that `source` probes, as `Coverage` selects them."""
    names = observations.keys()
    if source in status.branches:
        return {status.primary_datacenter, *status.relays} & names
    if source == home:
        return set(names)
    if home in status.branches:
        return set()
    report = observations[source].probe_report
    probed = {row.datacenter for row in report.datacenters} & names if report else set()
    if not status.datacenters and len(names) > STATUS_CONCURRENCY:
        return probed  # The topology is not known yet, and all pairs would be too many.
    topology = Topology(relays=status.relays, spokes=status.spokes)
    return probed | neighbours(topology, source, status.primary_datacenter, names)


def _link_of_branch(link: rows.Link, outside: Observation) -> rows.Link:
    """Blames a failed link on the branch that reports it, unless our own probe of the other end fails."""
    if link.problem is None or link.state in (State.UNKNOWN, State.OFFLINE):
        return link
    probe = outside.towards(link.to)
    if probe and (own := rows.evaluate_link(probe))[0] is link.state:
        return replace(link, problem=own[1])
    return replace(
        link, problem=link.problem.with_fault(FaultPlace(Component.DATACENTER, link.source))
    )


def _link(source: str, to: str, observation: Observation, absence: FindingRow | None) -> rows.Link:
    if absence:
        return rows.Link(State.OFFLINE, absence, source, to)
    probe = observation.towards(to)
    round_trip_ms = rows.round_trip_ms(probe) if probe else None
    if observation.view is not Freshness.LIVE:
        last = rows.evaluate_link(probe)[0] if probe else None
        return rows.Link(State.UNKNOWN, observation.problem, source, to, round_trip_ms, last)
    if probe is None:
        return rows.Link(State.FAILS, not_known(source, to), source, to)
    return rows.Link(*rows.evaluate_link(probe), source, to, round_trip_ms, via=probe.via or UNSET)


def not_known(source: str, to: str) -> FindingRow:
    """Returns the problem of a datacenter that is missing in the probe report of `source`."""
    reason = f"{source} knows no datacenter {to}."
    remedy = investigate(
        "look at `proconsul members -wan` in {source}, and at its replication", source=source
    )
    problem = FindingRow.of(requests.NO_SUCH_DATACENTER.found(reason, remedy=remedy))
    return replace(problem, hop=DialStage.UNKNOWN_DATACENTER.value)


def _datacenter(
    name: str, observation: Observation, outside: Observation, now: float
) -> rows.MatrixDatacenter:
    is_live = observation.view is Freshness.LIVE
    probe_report = observation.probe_report
    observer = observation if is_live else outside
    probe = observer.towards(name)
    leader = leader_of(observation.peers)
    if probe and observer.probe_report and not probe.offline:
        servers = rows.servers(probe, leader, from_inside=is_live)
        evaluate = rows.own_gateways if is_live else rows.far_gateways
        gateways = evaluate(probe, observer.probe_report.gateways.get(name, ()))
    else:
        servers, gateways = _unobserved(name, observation)
    replication = _replication(name, observation)
    last_seen = observation.last_seen
    return rows.MatrixDatacenter(
        *_evaluate(observation, probe, (*servers, *gateways, *replication), outside.towards(name)),
        name=name,
        view=observation.view,
        seen_from=probe_report.node if probe_report else "",
        seen_at=rfc3339(observation.seen_at),
        age_seconds=max(0, int(now - observation.seen_at)) if observation.seen_at else None,
        leader=leader,
        servers=servers,
        gateways=gateways,
        replication=replication,
        last_seen=rfc3339(last_seen),
        last_seen_seconds=max(0, int(now - last_seen)) if last_seen else None,
        has_peers=bool(probe and probe.has_peers),
    )


def _unobserved(
    name: str, observation: Observation
) -> tuple[list[rows.MatrixServer], list[rows.MatrixGateway]]:
    """Returns the last known members of a datacenter that no server probes for us."""
    unknown = (State.UNKNOWN, observation.problem)
    registered = observation.probe_report.gateways.get(name, []) if observation.probe_report else []
    return (
        [
            rows.MatrixServer(*unknown, peer.node, peer.address, peer.leader)
            for peer in observation.peers
        ],
        [rows.gateway_row(gateway, unknown) for gateway in registered],
    )


def _replication(name: str, observation: Observation) -> list[rows.MatrixReplication]:
    if observation.probe_report is None:
        return []
    to_primary = observation.towards(observation.probe_report.primary_datacenter)
    kinds = [
        rows.replication(replica, name, to_primary) for replica in observation.probe_report.replicas
    ]
    if observation.view is Freshness.LIVE:
        return kinds
    return [
        rows.MatrixReplication(
            State.UNKNOWN, observation.problem, row.kind, row.index, row.last_success
        )
        for row in kinds
    ]


def _evaluate(
    observation: Observation,
    probe: ProbedRoute | None,
    parts: Sequence[rows.MatrixRow],
    outside: ProbedRoute | None,
) -> rows.Evaluation:
    """`outside` is our datacenter's probe, which has also compared the beliefs of both."""
    if observation.view is Freshness.OFFLINE:
        return State.OFFLINE, observation.problem
    if probe and probe.failure:
        is_near = probe.failure.reach is ProbeReach.FIRST_GATEWAY
        return State.UNKNOWN if is_near else State.FAILS, problem_of(probe.failure)
    if failed := next((part for part in parts if part.state is State.FAILS), None):
        return State.DEGRADED, failed.problem
    if observation.view is Freshness.LIVE and observation.probe_report:
        status = observation.probe_report
        for row in status.routes.values():
            if row is not probe and row.datacenter in status.branches:
                continue  # Only that branch claims that it cannot reach this datacenter.
            if own := row.problems if row is probe else row.found_by(FoundBy.RETURN_ROUTE):
                return State.DEGRADED, problem_of(own[0])
    if outside and outside.health_faults:
        return State.DEGRADED, problem_of(outside.health_faults[0])
    if probe and observation.view in {Freshness.LIVE, Freshness.LIMITED}:
        return rows.WORKS
    is_lost = observation.view is Freshness.UNREACHABLE and probe is None
    return State.FAILS if is_lost else State.UNKNOWN, observation.problem


def _watched_fields(
    datacenter: rows.MatrixDatacenter, links: Sequence[rows.Link]
) -> Iterator[object]:
    """Leaves out times, and reasons, which may contain times or the ports of single connections."""
    members: list[rows.MatrixServer | rows.MatrixGateway] = [
        *datacenter.servers,
        *datacenter.gateways,
    ]
    yield datacenter.name, datacenter.view, datacenter.leader, datacenter.has_peers
    yield from ((member.node, member.address) for member in members)
    yield from ((kind.lag_rows, kind.lag_indexes) for kind in datacenter.replication)
    yield from (link.via for link in links)
    for row in (datacenter, *members, *datacenter.replication, *links):
        yield row.state, row.problem and row.problem.cause
