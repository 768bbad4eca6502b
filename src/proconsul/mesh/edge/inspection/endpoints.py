"""The RPC `Edge.Describe`, and the warnings about the edge in `federation status`."""

from copy import replace
from functools import partial

from proconsul.domain.catalog.types import API_GATEWAY
from proconsul.domain.diagnosis.edge_summary import (
    ConditionSummary,
    EdgeQuery,
    EdgeSummary,
    GatewaySummary,
    ListenerSummary,
    RouteSummary,
    UrlRequest,
)
from proconsul.domain.diagnosis.findings import Finding, Severity
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.edge.binding import CheckedRoute, ListenerBinding, backends_of
from proconsul.domain.mesh.edge.conditions import is_failure, route_conditions
from proconsul.domain.mesh.edge.ports import scheme_of
from proconsul.mesh.edge.inspection.faults import all_faults, instance_faults, parent_of
from proconsul.mesh.edge.inspection.state import (
    BoundEdge,
    called_backends,
    declared_hosts,
    hosts_of,
)
from proconsul.mesh.edge.inspection.tracing import trace_request
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.steps import run_to_completion


def edge_inspection(context: ServerContext) -> Subsystem:
    """Returns the subsystem. It has no loops, and writes nothing."""
    return Subsystem([Endpoint(methods.EDGE_DESCRIBE, Cost.ROWS, partial(_describe, context))])


async def edge_warnings(context: ServerContext) -> list[Finding]:
    """Returns the faults as warnings, since the federation works despite them.

    Only the primary reports on the entries, of which the others have copies.
    """
    if not context.store.config_entries.all(API_GATEWAY).value:
        return []
    is_primary = context.datacenter == context.config.identity.primary_datacenter
    state = await _read_state(context)
    faults = await compute(all_faults, state) if is_primary else instance_faults(state)
    return [
        replace(fault.finding(context.datacenter), severity=Severity.WARNING) for fault in faults
    ]


async def published_backends(context: ServerContext) -> list[tuple[str, str]]:
    """Returns each API gateway that runs in this datacenter, with each of its backends."""
    summary = await compute(_summarize, await _read_state(context), None)
    return [(row.name, name) for row in summary.gateways if row.instances for name in row.backends]


async def _describe(context: ServerContext, query: EdgeQuery, call: Call) -> EdgeSummary:
    if not call.authorizer.reads_whole_catalog():
        raise PermissionDeniedError("the token needs service:read and node:read on all names")
    return await compute(_summarize, await _read_state(context), query.request)


async def _read_state(context: ServerContext) -> BoundEdge:
    store = context.store
    entries = store.config_entries.all().value
    instances = run_to_completion(store.catalog.service_dump(API_GATEWAY)).value  # There are few.
    return await compute(BoundEdge, context.datacenter, entries, instances, context.unix_ns() / 1e9)


def _summarize(state: BoundEdge, request: UrlRequest | None) -> EdgeSummary:
    gateways = tuple(
        GatewaySummary(
            name=name,
            datacenter=state.datacenter,
            instances=len(instances),
            healthy=sum(not row.is_critical for row in instances),
            listeners=tuple(map(_summarize_listener, state.listeners(name))),
        )
        for name, instances in state.instances.items()
    )
    return EdgeSummary(
        gateways=gateways,
        routes=tuple(_summarize_route(state, route) for route in state.routes),
        certificates=tuple(state.certificates.values()),
        faults=tuple(all_faults(state)),
        traces=tuple(trace_request(state, name, request) for name in state.instances if request),
    )


def _summarize_listener(bound: ListenerBinding) -> ListenerSummary:
    listener = bound.listener
    routes = [attachment.route for attachment in bound.attachments]
    backends = {name for route in routes for name in called_backends(route) if bound.is_usable}
    return ListenerSummary(
        name=listener.name,
        port=listener.port,
        scheme=scheme_of(bound),
        hosts=tuple(hosts_of(bound)),
        routes=tuple(route.entry.name for route in routes),
        certificates=tuple(reference.name for reference in listener.tls.certificates or ()),
        backends=tuple(sorted(backends)),
    )


def _summarize_route(state: BoundEdge, route: CheckedRoute) -> RouteSummary:
    entry = route.entry
    return RouteSummary(
        kind=entry.KIND,
        name=entry.name,
        hosts=declared_hosts(route),
        backends=tuple(sorted(backends_of(entry))),
        conditions=tuple(
            ConditionSummary(row.type, row.reason, parent_of(row), is_met=not is_failure(row))
            for row in route_conditions(route, state.gateways)
        ),
    )
