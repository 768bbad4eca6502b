"""The JSON of the matrix, and the states of single servers, gateways, links and kinds of replication."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import UNSET, UnsetType, field
from msgspec.structs import replace

from proconsul.diagnostics.overview.findings import Freshness, State, problem_of
from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.causes import health, maintenance, routes
from proconsul.domain.diagnosis.causes.replication import NOT_LEADER
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.diagnosis.replication_errors import diagnose_replication, token_hint
from proconsul.domain.diagnosis.route_cause import ProbeReach
from proconsul.federation.status.reports import DatacenterProbe, RegisteredGateway, ReplicaProgress

Evaluation = tuple[State, FindingRow | None]
WORKS: Evaluation = (State.WORKS, None)


class MatrixRow(ReportRecord, frozen=True):
    """`problem` is None exactly if the state is `works`."""

    state: State
    problem: FindingRow | None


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


class MatrixDatacenter(MatrixRow, frozen=True):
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


def round_trip_ms(probe: DatacenterProbe) -> float | None:
    """Returns the fastest call. The others may have waited behind the handshakes of the same probe report."""
    times = [row.round_trip_ms for row in (probe, *probe.servers) if row.round_trip_ms is not None]
    return min(times, default=None)


def evaluate_link(probe: DatacenterProbe) -> Evaluation:
    """Evaluates the route from one datacenter to another."""
    if probe.offline:
        return State.OFFLINE, problem_of(probe)
    if faults := probe.outbound_faults():
        return State.FAILS, problem_of(faults[0])
    if probe.detour:
        return State.DEGRADED, problem_of(probe.detour)
    for part in (*(() if probe.is_direct else probe.local_gateways()), *probe.servers):
        if not part.reachable:
            return State.DEGRADED, problem_of(part)
    return WORKS


def servers(probe: DatacenterProbe, leader: str, *, from_inside: bool) -> list[MatrixServer]:
    """Evaluates the servers of a datacenter. A server behind a broken route may well be running."""
    rows = []
    for server in sorted(probe.servers, key=lambda server: server.node):
        state = State.FAILS if from_inside or server.reach is ProbeReach.SERVER else State.UNKNOWN
        evaluation = WORKS if server.reachable else (state, problem_of(server))
        rows.append(MatrixServer(*evaluation, server.node, server.address, server.node == leader))
    return rows


def own_gateways(
    probe: DatacenterProbe, registered: Sequence[RegisteredGateway]
) -> list[MatrixGateway]:
    """Evaluates gateways by the probes of their own datacenter, which notice a failure before the checks
    do."""
    failed = {row.address: problem_of(row) for row in probe.local_gateways() if not row.reachable}
    rows = [
        gateway_row(gateway, (State.FAILS, failed[gateway.address]))
        if gateway.address in failed
        else gateway_row(gateway, _checked(gateway, probe))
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
    if not probe.is_cut or probe.reach is ProbeReach.SERVER:
        return [gateway_row(gateway, _checked(gateway, probe)) for gateway in registered]
    are_gone = probe.cause in (*routes.SILENCES, routes.SITE_SILENT.code)
    evaluation = (State.FAILS if are_gone else State.UNKNOWN, problem_of(probe))
    last = [RegisteredGateway("", "", row.address, row.address) for row in probe.remote_gateways]
    return [gateway_row(gateway, evaluation) for gateway in registered or last]


def _checked(gateway: RegisteredGateway, probe: DatacenterProbe) -> Evaluation:
    if not gateway.failing_check:
        return WORKS
    for warning in probe.warnings:
        finding = warning.finding(probe.datacenter)
        if finding.cause in maintenance.PLANNED and finding.node == gateway.node:
            return State.FAILS, problem_of(warning)
    reason = f"A check of the gateway on {gateway.node} is critical. {gateway.failing_check}"
    return State.FAILS, FindingRow.of(health.GATEWAY_UNHEALTHY.found(reason))


def gateway_row(gateway: RegisteredGateway, evaluation: Evaluation) -> MatrixGateway:
    """Returns the row of a registered gateway."""
    return MatrixGateway(
        *evaluation, gateway.node, gateway.service_id, gateway.address, gateway.wan_address
    )


def replication(
    replica: ReplicaProgress, datacenter: str, to_primary: DatacenterProbe | None
) -> MatrixReplication:
    """Evaluates one kind. Its blocking query may not have noticed yet that the primary is cut off."""
    known = (replica.kind, replica.index, replica.last_success)
    error = replica.last_error
    if not replica.running:
        problem = FindingRow.of(NOT_LEADER.found())
        return MatrixReplication(State.UNKNOWN, problem, *known)
    if to_primary is not None and to_primary.is_cut:
        return MatrixReplication(State.FAILS, problem_of(to_primary), *known)
    if error:
        reason = f"The replication of {replica.kind} fails: {error}{token_hint(error)}"
        finding = replace(diagnose_replication(error, datacenter), reason=reason)
        return MatrixReplication(State.FAILS, FindingRow.of(finding), *known)
    return MatrixReplication(State.WORKS, None, *known, replica.lag_rows, replica.lag_indexes)
