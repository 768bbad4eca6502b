"""The JSON of the matrix, and the states of single servers, gateways, links and kinds of replication."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import UNSET, UnsetType, field

from proconsul.diagnostics.overview.findings import Freshness, Problem, State
from proconsul.domain.base import ReportRecord
from proconsul.domain.federation.remedies import (
    remedy_text,
)
from proconsul.federation.status.failures import Cause
from proconsul.federation.status.reports import DatacenterProbe, RegisteredGateway, ReplicaProgress
from proconsul.server.replication.replicator import remedy_for, token_hint

Finding = tuple[State, Problem | None]
WORKS: Finding = (State.WORKS, None)
_BEHIND_THE_GATEWAY = {Cause.REMOTE_SERVERS_UNREACHABLE.value, Cause.SERVER_DOWN.value}
_OF_THE_SERVER = {Cause.SERVER_UNREACHABLE.value, Cause.MISSING_NAME.value, *_BEHIND_THE_GATEWAY}


class MatrixRow(ReportRecord, frozen=True):
    """`problem` is None exactly if the state is `works`."""

    state: State
    problem: Problem | None


class MatrixServer(MatrixRow, frozen=True):
    node: str
    address: str
    leader: bool


class MatrixGateway(MatrixRow, frozen=True):
    node: str
    id: str = field(name="ID")
    address: str
    wan_address: str = field(name="WANAddress")


class MatrixReplication(MatrixRow, frozen=True):
    kind: str
    index: int
    last_success: str | None
    lag_rows: int | None = None
    lag_indexes: int | None = None


class Link(MatrixRow, frozen=True):
    source: str = field(name="From")
    to: str
    round_trip_ms: float | None = field(default=None, name="RoundTripMS")
    last_state: State | None = None
    via: str | UnsetType = UNSET
    """The relay in use."""


class Datacenter(MatrixRow, frozen=True):
    name: str
    view: Freshness
    seen_from: str
    seen_at: str | None
    age_seconds: int | None
    leader: str
    servers: list[MatrixServer]
    gateways: list[MatrixGateway]
    replication: list[MatrixReplication]
    last_seen: str | None = None
    last_seen_seconds: int | None = None
    has_peers: bool = False


def is_cut(probe: DatacenterProbe) -> bool:
    """Returns True if calls do not arrive. A refusal or a lack of a leader is a response."""
    return not probe.reachable and probe.cause not in {Cause.ACL.value, Cause.NO_LEADER.value}


def round_trip_ms(probe: DatacenterProbe) -> float | None:
    """Returns the fastest call. The others may have waited behind the handshakes of the same probe report."""
    times = [row.round_trip_ms for row in (probe, *probe.servers) if row.round_trip_ms is not None]
    return min(times, default=None)


def link_finding(probe: DatacenterProbe) -> Finding:
    """Evaluates the route from one datacenter to another."""
    if faults := probe.outbound_faults():
        return State.FAILS, Problem.of(faults[0])
    if probe.detour:
        return State.DEGRADED, Problem.of(probe.detour)
    for part in (*(() if probe.is_direct else probe.local_gateways()), *probe.servers):
        if not part.reachable:
            return State.DEGRADED, Problem.of(part)
    return WORKS


def servers(probe: DatacenterProbe, leader: str, *, from_inside: bool) -> list[MatrixServer]:
    """Evaluates the servers of a datacenter. A server behind a broken route may well be running."""
    rows = []
    for server in sorted(probe.servers, key=lambda server: server.node):
        state = State.FAILS if from_inside or server.cause in _OF_THE_SERVER else State.UNKNOWN
        finding = WORKS if server.reachable else (state, Problem.of(server))
        rows.append(MatrixServer(*finding, server.node, server.address, server.node == leader))
    return rows


def own_gateways(
    probe: DatacenterProbe, registered: Sequence[RegisteredGateway]
) -> list[MatrixGateway]:
    """Evaluates gateways by the probes of their own datacenter, which notice a failure before the checks
    do."""
    failed = {row.address: Problem.of(row) for row in probe.local_gateways() if not row.reachable}
    rows = [
        gateway_row(gateway, (State.FAILS, failed[gateway.address]))
        if gateway.address in failed
        else gateway_row(gateway, _checked(gateway))
        for gateway in registered
    ]
    gone = sorted(failed.keys() - {gateway.address for gateway in registered})
    return rows + [
        MatrixGateway(State.FAILS, failed[address], "", "", address, "") for address in gone
    ]


def far_gateways(
    probe: DatacenterProbe, registered: Sequence[RegisteredGateway]
) -> list[MatrixGateway]:
    """Evaluates the gateways of a datacenter that does not report, by the route that leads through them."""
    if not is_cut(probe) or probe.cause in _BEHIND_THE_GATEWAY:
        return [gateway_row(gateway, _checked(gateway)) for gateway in registered]
    are_gone = probe.cause == Cause.REMOTE_GATEWAY_UNREACHABLE.value
    finding = (State.FAILS if are_gone else State.UNKNOWN, Problem.of(probe))
    last = [RegisteredGateway("", "", row.address, row.address) for row in probe.remote_gateways]
    return [gateway_row(gateway, finding) for gateway in registered or last]


def _checked(gateway: RegisteredGateway) -> Finding:
    if not gateway.failing_check:
        return WORKS
    reason = f"A check of the gateway on {gateway.node} is critical. {gateway.failing_check}"
    return State.FAILS, Problem(
        "unhealthy", reason, "Start its Envoy and its agent, or deregister it."
    )


def gateway_row(gateway: RegisteredGateway, finding: Finding) -> MatrixGateway:
    """Returns the row of a registered gateway."""
    return MatrixGateway(
        *finding, gateway.node, gateway.service_id, gateway.address, gateway.wan_address
    )


def replication(replica: ReplicaProgress, to_primary: DatacenterProbe | None) -> MatrixReplication:
    """Evaluates one kind. Its blocking query may not have noticed yet that the primary is cut off."""
    known = (replica.kind, replica.index, replica.last_success)
    error = replica.last_error
    if not replica.running:
        reason = "Only the leader replicates, and no leader has reported."
        problem = Problem("not-leader", reason, "Check that there is a leader that runs proconsul.")
        return MatrixReplication(State.UNKNOWN, problem, *known)
    if to_primary is not None and is_cut(to_primary):
        return MatrixReplication(State.FAILS, Problem.of(to_primary), *known)
    if error:
        reason = f"The replication of {replica.kind} fails: {error}{token_hint(error)}"
        advice = remedy_text(remedy_for(error))
        remedy = f"{advice[0].upper()}{advice[1:]}."
        return MatrixReplication(State.FAILS, Problem("replication", reason, remedy), *known)
    return MatrixReplication(State.WORKS, None, *known, replica.lag_rows, replica.lag_indexes)
