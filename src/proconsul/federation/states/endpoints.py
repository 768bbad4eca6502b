"""`FederationState.*` (agent/consul/federation_state_endpoint.go)."""

from collections.abc import Sequence
from copy import replace

from proconsul.acl.filtering import AclFilter
from proconsul.domain import options as o
from proconsul.domain.base import ZERO_TIME, is_nil, raw_time
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.bounds import long_name
from proconsul.domain.federation import states as f
from proconsul.domain.federation.branch_gateways import state_for_branch
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.log.messages import MessageType
from proconsul.federation.states.anti_entropy import (
    FederationStateAntiEntropy,
    prune_forever,
    route_by_record,
)
from proconsul.federation.states.replication import FederationStates
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, read, refuse
from proconsul.server.routes import ServerRoutes
from proconsul.server.subsystem import Subsystem, Work
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps


class FederationStateEndpoints:
    """The lists of gateways of all datacenters."""

    def __init__(self, context: ServerContext, routes: ServerRoutes) -> None:
        self._context = context
        self._routes = routes
        self._scanner = Scanner(context)

    async def apply(self, request: f.FederationStateRequest, call: Call) -> bool:
        call.authorizer.require("operator:write")
        state = request.state
        if state is None or not state.datacenter:
            raise RequestError("invalid request: missing federation state datacenter")
        if request.op == f.FEDERATION_UPSERT:
            refuse(long_name(Datacenter=state.datacenter))
            if state.datacenter in self._context.membership.roles.removed:
                raise RequestError(f"{state.datacenter} was removed from the federation")
            if is_nil(state.raw_updated_at) or state.raw_updated_at == ZERO_TIME:
                state = replace(state, raw_updated_at=raw_time(self._context.unix_ns()))
                request = replace(request, state=state)
            _ = state.updated_at_ns  # raises if servers could not read it from the log
        elif request.op != f.FEDERATION_DELETE:
            raise RequestError(f"Invalid federation state operation: {request.op}")
        result = await self._context.apply(MessageType.FEDERATION_STATE, request)
        return result if isinstance(result, bool) else False

    async def get(self, request: f.FederationStateQuery, call: Call) -> f.FederationStateResponse:
        call.authorizer.require("operator:read")
        return await read(
            self._context,
            request,
            lambda: self._context.store.federation.get(request.datacenter),
            lambda row: f.FederationStateResponse(state=row),
            until_changed=True,
        )

    async def list(self, request: o.DCSpecificRequest, call: Call) -> f.IndexedFederationStates:
        call.authorizer.require("operator:read")

        def respond(states: Sequence[f.FederationState]) -> f.IndexedFederationStates:
            if call.branch:
                roles = self._context.membership.roles
                # The record brings it those of other branches, which need not be listed at each change.
                states = [
                    state_for_branch(state, call.branch, roles)
                    for state in states
                    if not roles.are_branches(call.branch, state.datacenter)
                ]
            return f.IndexedFederationStates(states=[*states])

        query = self._context.store.federation.all
        return await read(self._context, request, query, respond, until_changed=bool(call.branch))

    async def list_mesh_gateways(
        self, request: o.DCSpecificRequest, call: Call
    ) -> c.DatacenterIndexedCheckServiceNodes:
        def query(acl: AclFilter) -> Steps[QueryResult[c.DatacenterIndexedCheckServiceNodes]]:
            index, states, watch = self._context.store.federation.all()
            found: dict[str, list[c.CheckServiceNode] | None] = {}
            for state in states:
                rows = yield from acl.instances(state.mesh_gateways or [])
                if rows:
                    found[state.datacenter] = rows
            response = c.DatacenterIndexedCheckServiceNodes(datacenter_nodes=found)
            several = (name for name, rows in found.items() if len(f.exposed(rows or ())) > 1)
            if checked := tuple(name for name in several if not self._routes.runs_consul(name)):
                response = replace(response, checked=checked)
            metadata = self._context.store.metadata
            roles = metadata.get(ROLES)
            if roles.value and (topology := roles.value.topology).relays:
                here = self._context.datacenter
                hops = {
                    name: topology.next_hops(here, name)
                    for name in found
                    if topology.applies(here, name, runs_consul=self._routes.runs_consul(name))
                }
                response = replace(response, next_hops=hops, is_relay=here in topology.relays)
                if roles.value.reachability(here).outbound_only:
                    response = replace(response, tunnels_to=topology.relays)
            if roles.value and roles.value.reachabilities:
                response = _with_outbound_only(response, roles.value)
            if roles.value and (branches := roles.value.branches):
                response = replace(response, branches=tuple(sorted(branches)))
            if self._context.config.http_proxy_file:
                response = replace(response, is_behind_http_proxy=True)
            index = max(index, metadata.row(ROLES.key()).modify_index)
            return acl.result(index, response, watch.merged(metadata.watch(ROLES)))

        return await self._scanner.scan("ListMeshGateways", request, call, query)


def _with_outbound_only(
    response: c.DatacenterIndexedCheckServiceNodes, roles: Roles
) -> c.DatacenterIndexedCheckServiceNodes:
    """A removal ends the declaration before the state is deleted, so such gateways are left out."""
    gone = roles.removed.intersection(roles.reachabilities or ())
    nodes = {
        name: rows for name, rows in (response.datacenter_nodes or {}).items() if name not in gone
    }
    return replace(
        response, datacenter_nodes=nodes, outbound_only=tuple(sorted(roles.outbound_only))
    )


def federation_states(
    context: ServerContext,
    routes: ServerRoutes,
    publisher: FederationStateAntiEntropy,
    locator: GatewayLocator | None,
) -> Subsystem:
    """All of `FederationState`. The leader publishes its datacenter's gateways."""
    states = FederationStateEndpoints(context, routes)
    config = context.config
    replicator = FederationStates(context, publisher, locator).replicator()
    leader_routines: dict[str, Work] = {}
    primary_routines: dict[str, Work] = {}
    if config.federation_anti_entropy:
        leader_routines["federation-state-anti-entropy"] = publisher.run
        primary_routines["federation-state-pruning"] = lambda: prune_forever(context, routes)
        if config.federates_through_gateways:
            leader_routines["recorded-gateways"] = publisher.keep_recorded
            leader_routines["recorded-routes"] = lambda: route_by_record(context)
    endpoints = [
        Endpoint(methods.FEDERATION_STATE_APPLY, Cost.WRITE, states.apply),
        Endpoint(methods.FEDERATION_STATE_GET, Cost.POINT, states.get),
        Endpoint(methods.FEDERATION_STATE_LIST, Cost.ROWS, states.list),
        Endpoint(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, Cost.ROWS, states.list_mesh_gateways),
    ]
    return Subsystem(
        endpoints,
        leader_routines=leader_routines,
        primary_routines=primary_routines,
        secondary_routines={"federation-state-replication": replicator.run},
        replicators={"federation-states": replicator},
    )
