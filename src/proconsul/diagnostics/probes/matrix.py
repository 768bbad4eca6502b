"""Composes the matrix from what each datacenter has reported. It does no I/O.

Only the source of a link can measure it. If a datacenter does not report, its outgoing links are therefore
unknown, and its servers and gateways are judged from outside, by the agent's own datacenter.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from proconsul.diagnostics.probes import matrix_rows as rows
from proconsul.diagnostics.probes.findings import NO_SUCH_DATACENTER, Problem, State, View, worst
from proconsul.diagnostics.probes.questions import leader_of
from proconsul.domain.operator import RaftServer
from proconsul.federation.reports import DatacenterProbe, Survey
from proconsul.federation.status_causes import Cause
from proconsul.federation.status_rows import rfc3339

OVERDUE_S = 5.0
"""If the route is cut, an older report counts as outdated, even before the next question has failed."""
PENDING = Problem("pending", "The datacenter has been asked, and has not answered yet.")
_NEAR_CAUSES = {
    Cause.NO_GATEWAY.value,
    Cause.GATEWAY_REFUSED.value,
    Cause.GATEWAY_SILENT.value,
    Cause.GATEWAY_ROUTES_NOTHING.value,
}
"""The route fails at its first gateway, which says nothing about the datacenter at its end."""


class Sighting(Struct, frozen=True):
    """The latest data about one datacenter. `problem` is None exactly if the view is live."""

    view: View = View.PENDING
    problem: Problem | None = PENDING
    survey: Survey | None = None
    peers: list[RaftServer] = []
    seen_at: float = 0.0
    """When the data arrived, in Unix seconds; 0 if there are none."""

    def towards(self, datacenter: str) -> DatacenterProbe | None:
        return self.survey.status.towards(datacenter) if self.survey else None


class Matrix(Struct, frozen=True):
    primary: str
    state: State
    datacenters: list[rows.Datacenter]
    links: list[rows.Link]
    fingerprint: int
    """A hash of everything whose change ends a blocking query."""


def compose(home: str, sightings: Mapping[str, Sighting], now: float) -> Matrix:
    """Returns the matrix. `sightings` includes `home`, and `now` is in Unix seconds."""
    names, own = sorted(sightings), sightings[home]
    outside = own if own.view is View.LIVE else Sighting()
    datacenters, links, hashes, states = [], [], [], set[State]()
    for name in names:
        sighting, probe = sightings[name], outside.towards(name)
        is_overdue = sighting.view is not View.DENIED and now - sighting.seen_at > OVERDUE_S
        if name != home and is_overdue and probe and rows.is_cut(probe):
            sighting = replace(sighting, view=View.UNREACHABLE, problem=Problem.of(probe))
        datacenter = _datacenter(name, sighting, outside, now)
        outgoing = [_link(name, to, sighting) for to in names if to != name]
        datacenters.append(datacenter)
        links += outgoing
        states.update(row.state for row in (datacenter, *outgoing))
        hashes.append(hash(tuple(_watched_fields(datacenter, outgoing))))
    primary = own.survey.status.primary_datacenter if own.survey else ""
    return Matrix(primary, worst(states), datacenters, links, hash(tuple(hashes)))


def _link(source: str, to: str, sighting: Sighting) -> rows.Link:
    probe = sighting.towards(to)
    round_trip_ms = rows.round_trip_ms(probe) if probe else None
    if sighting.view is not View.LIVE:
        last = rows.link_finding(probe)[0] if probe else None
        return rows.Link(State.UNKNOWN, sighting.problem, source, to, round_trip_ms, last)
    if probe is None:
        return rows.Link(State.FAILS, not_known(source, to), source, to)
    return rows.Link(*rows.link_finding(probe), source, to, round_trip_ms)


def not_known(source: str, to: str) -> Problem:
    """Returns the problem of a datacenter that is missing in the survey of `source`."""
    reason = f"{source} knows no datacenter {to}."
    remedy = f"Look at `proconsul members -wan` in {source}, and at its replication."
    return Problem(NO_SUCH_DATACENTER, reason, remedy, "unknown datacenter")


def _datacenter(name: str, sighting: Sighting, outside: Sighting, now: float) -> rows.Datacenter:
    is_live, survey = sighting.view is View.LIVE, sighting.survey
    observer = sighting if is_live else outside
    probe, leader = observer.towards(name), leader_of(sighting.peers)
    if probe and observer.survey:
        servers = rows.servers(probe, leader, from_inside=is_live)
        judge = rows.own_gateways if is_live else rows.far_gateways
        gateways = judge(probe, observer.survey.gateways.get(name, ()))
    else:
        servers, gateways = _unobserved(name, sighting)
    replication = _replication(sighting)
    return rows.Datacenter(
        *_finding(sighting, probe, (*servers, *gateways, *replication)),
        name=name,
        view=sighting.view,
        seen_from=survey.status.node if survey else "",
        seen_at=rfc3339(sighting.seen_at),
        age_seconds=max(0, int(now - sighting.seen_at)) if sighting.seen_at else None,
        leader=leader,
        servers=servers,
        gateways=gateways,
        replication=replication,
    )


def _unobserved(name: str, sighting: Sighting) -> tuple[list[rows.Server], list[rows.Gateway]]:
    """Returns the last known members of a datacenter that no server probes for us."""
    unknown = (State.UNKNOWN, sighting.problem)
    registered = sighting.survey.gateways.get(name, []) if sighting.survey else []
    return (
        [rows.Server(*unknown, peer.node, peer.address, peer.leader) for peer in sighting.peers],
        [rows.gateway_row(gateway, unknown) for gateway in registered],
    )


def _replication(sighting: Sighting) -> list[rows.Replication]:
    if sighting.survey is None:
        return []
    to_primary = sighting.towards(sighting.survey.status.primary_datacenter)
    kinds = [rows.replication(replica, to_primary) for replica in sighting.survey.replicas]
    if sighting.view is View.LIVE:
        return kinds
    return [
        rows.Replication(State.UNKNOWN, sighting.problem, row.kind, row.index, row.last_success)
        for row in kinds
    ]


def _finding(
    sighting: Sighting, probe: DatacenterProbe | None, parts: Sequence[rows.Row]
) -> rows.Finding:
    if probe and not probe.reachable:
        return State.UNKNOWN if probe.cause in _NEAR_CAUSES else State.FAILS, Problem.of(probe)
    if failed := next((part for part in parts if part.state is State.FAILS), None):
        return State.DEGRADED, failed.problem
    if probe and sighting.view in {View.LIVE, View.LIMITED}:
        return rows.WORKS
    is_lost = sighting.view is View.UNREACHABLE and probe is None
    return State.FAILS if is_lost else State.UNKNOWN, sighting.problem


def _watched_fields(datacenter: rows.Datacenter, links: Sequence[rows.Link]) -> Iterator[object]:
    """Leaves out times, and reasons, which may contain times or the ports of single connections."""
    members: list[rows.Server | rows.Gateway] = [*datacenter.servers, *datacenter.gateways]
    yield datacenter.name, datacenter.view, datacenter.leader
    ((member.node, member.address) for member in members)
    ((kind.lag_rows, kind.lag_indexes) for kind in datacenter.replication)
    for row in (datacenter, *members, *datacenter.replication, *links):
        yield row.state, row.problem and row.problem.cause
