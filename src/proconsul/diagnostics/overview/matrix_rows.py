"""The JSON of the matrix, and the states of single servers, gateways, links and kinds of replication.

The lag of replication counts what has been fetched and not yet written. It is null unless replication works,
because the primary's changes are unknown then. `LastSuccess` may be minutes old while nothing changes.
"""

from collections.abc import Sequence
from copy import replace

from msgspec import UNSET, UnsetType, field

from proconsul.diagnostics.overview.findings import Freshness, State, problem_of
from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.causes.replication import NOT_LEADER
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.diagnosis.replication_errors import diagnose_replication, token_hint
from proconsul.domain.diagnosis.route_cause import ProbeReach
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute
from proconsul.federation.status.reports import RegisteredGateway, ReplicaProgress

type Evaluation = tuple[State, FindingRow | None]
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


def round_trip_ms(route: ProbedRoute) -> float | None:
    """Returns the fastest call. The others may have waited behind the handshakes of the same probe report."""
    times = (route.round_trip_ms, *(row.round_trip_ms for row in route.probes_of(FoundBy.SERVER)))
    return min((time for time in times if time is not None), default=None)


def evaluate_link(route: ProbedRoute) -> Evaluation:
    """Evaluates the route from one datacenter to another."""
    if faults := route.outbound_faults():
        return State.OFFLINE if route.offline else State.FAILS, problem_of(faults[0])
    members = *(() if route.is_direct else route.local_gateways()), *route.probes_of(FoundBy.SERVER)
    warning = route.detour or next(filter(None, map(route.failure_of, members)), None)
    return (State.DEGRADED, problem_of(warning)) if warning else WORKS


def servers(route: ProbedRoute, leader: str, *, from_inside: bool) -> list[MatrixServer]:
    """Evaluates the servers of a datacenter. A server behind a broken route may well be running."""
    rows = []
    for server in sorted(route.probes_of(FoundBy.SERVER), key=lambda server: server.node):
        evaluation = WORKS
        if failure := route.failure_of(server):
            is_known = from_inside or failure.reach is ProbeReach.SERVER
            evaluation = State.FAILS if is_known else State.UNKNOWN, problem_of(failure)
        rows.append(MatrixServer(*evaluation, server.node, server.address, server.node == leader))
    return rows


def own_gateways(
    route: ProbedRoute, registered: Sequence[RegisteredGateway]
) -> list[MatrixGateway]:
    """Evaluates gateways by the probes of their own datacenter, which notice a failure before the checks
    do."""
    failures = filter(None, map(route.failure_of, route.local_gateways()))
    failed = {row.target: problem_of(row) for row in failures}
    rows = [
        gateway_row(gateway, (State.FAILS, failed[gateway.address]))
        if gateway.address in failed
        else gateway_row(gateway, _checked(gateway, route))
        for gateway in registered
    ]
    gone = sorted(failed.keys() - {gateway.address for gateway in registered})
    return rows + [
        MatrixGateway(State.FAILS, failed[address], "", "", address, "") for address in gone
    ]


def far_gateways(
    route: ProbedRoute, registered: Sequence[RegisteredGateway]
) -> list[MatrixGateway]:
    """Evaluates the gateways of a datacenter that does not report, by the route that leads through them."""
    failure = route.failure
    if not failure or failure.reach in (ProbeReach.SERVER, ProbeReach.RESPONSE):
        return [gateway_row(gateway, _checked(gateway, route)) for gateway in registered]
    evaluation = (State.FAILS if failure.is_silence else State.UNKNOWN, problem_of(failure))
    asked = route.probes_of(FoundBy.REMOTE_GATEWAY)
    last = [RegisteredGateway("", "", row.address, row.address) for row in asked]
    return [gateway_row(gateway, evaluation) for gateway in registered or last]


def _checked(gateway: RegisteredGateway, route: ProbedRoute) -> Evaluation:
    if not gateway.failing_check:
        return WORKS
    if planned := route.maintenance_of(gateway.node):
        return State.FAILS, problem_of(planned)
    reason = f"A check of the gateway on {gateway.node} is critical. {gateway.failing_check}"
    return State.FAILS, FindingRow.of(health.GATEWAY_UNHEALTHY.found(reason))


def gateway_row(gateway: RegisteredGateway, evaluation: Evaluation) -> MatrixGateway:
    """Returns the row of a registered gateway."""
    return MatrixGateway(
        *evaluation, gateway.node, gateway.service_id, gateway.address, gateway.wan_address
    )


def replication(
    replica: ReplicaProgress, datacenter: str, to_primary: ProbedRoute | None
) -> MatrixReplication:
    """Evaluates one kind. Its blocking query may not have noticed yet that the primary is cut off."""
    known = (replica.kind, replica.index, replica.last_success)
    error = replica.last_error
    if not replica.running:
        problem = FindingRow.of(NOT_LEADER.found())
        return MatrixReplication(State.UNKNOWN, problem, *known)
    if to_primary and to_primary.failure and to_primary.is_cut:
        return MatrixReplication(State.FAILS, problem_of(to_primary.failure), *known)
    if error:
        reason = f"The replication of {replica.kind} fails: {error}{token_hint(error)}"
        finding = replace(diagnose_replication(error, datacenter), reason=reason)
        return MatrixReplication(State.FAILS, FindingRow.of(finding), *known)
    return MatrixReplication(State.WORKS, None, *known, replica.lag_rows, replica.lag_indexes)
