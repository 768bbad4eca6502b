"""Finds the faults of gateways, routes and policies. It evaluates no backend, and does no I/O."""

from collections.abc import Iterable, Iterator

from proconsul.domain.catalog.types import INGRESS_GATEWAY
from proconsul.domain.diagnosis.causes import edge as causes
from proconsul.domain.diagnosis.edge_summary import EdgeFault
from proconsul.domain.diagnosis.findings import Cause
from proconsul.domain.mesh.config_entries.api_gateway import API_GATEWAY
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.config_entries.http_route import HTTP_ROUTE
from proconsul.domain.mesh.config_entries.route_policy import RoutePolicyConfigEntry
from proconsul.domain.mesh.config_entries.status import StatusCondition
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.edge.binding import (
    CheckedRoute,
    GatewayBinding,
    ListenerBinding,
    backends_of,
)
from proconsul.domain.mesh.edge.conditions import BOUND, is_failure, route_conditions
from proconsul.domain.mesh.edge.open_paths import open_paths
from proconsul.domain.mesh.edge.precedence import candidates_of
from proconsul.domain.mesh.edge.protection import blocked_routes
from proconsul.mesh.edge.inspection.certificates import certificate_faults
from proconsul.mesh.edge.inspection.state import BoundEdge, declared_hosts
from proconsul.util.listing import some_names


def all_faults(state: BoundEdge) -> list[EdgeFault]:
    """Returns each fault once. A gateway without instances is none, since it may run elsewhere."""
    faults = [*instance_faults(state), *certificate_faults(state)]
    for binding in state.bindings.values():
        faults += _listener_faults(binding)
        faults += _unauthorized_routes(state, binding)
        blocked = blocked_routes(binding.listeners, ChainEntries.of(state.find), state.datacenter)
        faults += (entry_fault(causes.BACKEND_ROUTING, entry, reason) for entry, reason in blocked)
        opened = open_paths(binding.listeners, state.limited_routes())
        faults += (entry_fault(causes.OPEN_PATH, row.route, row.predicate) for row in opened)
    for route in state.routes:
        faults += route_faults(state, route)
    faults += _unused_policies(state)
    return list(dict.fromkeys(faults))


def instance_faults(state: BoundEdge) -> Iterator[EdgeFault]:
    """Yields the only faults that do not follow from the replicated entries."""
    for name, instances in state.instances.items():
        if failing := [row.node.node for row in instances if row.is_critical]:
            cause = causes.DOWN if len(failing) == len(instances) else causes.DEGRADED
            reason = f"the API gateway {name} fails its checks on {some_names(failing)} in {state.datacenter}"
            yield EdgeFault.of(cause, API_GATEWAY, name, reason)
        unchecked = [
            row.node.node
            for row in instances
            if not any(check.service_id for check in row.checks or ())
        ]
        if unchecked:
            reason = f"the API gateway {name} has no check on {some_names(unchecked)} in {state.datacenter}"
            yield EdgeFault.of(causes.UNCHECKED, API_GATEWAY, name, reason)


def route_faults(state: BoundEdge, route: CheckedRoute) -> Iterator[EdgeFault]:
    """Yields why a route is not accepted, or else why it is not bound."""
    entry = route.entry
    if route.problem:  # Its text may quote the value of a match or a header.
        yield entry_fault(causes.INVALID_ROUTE, entry, "is invalid")
    elif not backends_of(entry):
        yield entry_fault(causes.INVALID_ROUTE, entry, "has no backend")
    elif route.invalid_backends:
        yield protocol_fault(entry, route.invalid_backends)
    elif route.conflicts:
        yield entry_fault(causes.BACKEND_ROUTING, entry, route.conflicts[0].describe())
    elif route.missing_jwt_providers:
        yield provider_fault(entry, route.missing_jwt_providers)
    elif not entry.parents:
        yield entry_fault(causes.UNBOUND, entry, "names no gateway")
    else:
        for condition in route_conditions(route, state.gateways):
            if condition.type == BOUND and is_failure(condition):
                reason = f"is not bound to {parent_of(condition)}: {condition.message}"
                yield entry_fault(causes.UNBOUND, entry, reason)


def parent_of(condition: StatusCondition) -> str:
    """Returns "gateway" or "gateway/listener", or "" for a condition of the whole route."""
    parent = condition.resource
    return "/".join(filter(None, (parent.name, parent.section_name))) if parent else ""


def entry_fault(cause: Cause, entry: ConfigEntry, predicate: str) -> EdgeFault:
    """Returns a fault whose reason has the entry as its subject."""
    return EdgeFault.of(cause, entry.KIND, entry.name, f"the {entry.KIND} {entry.name} {predicate}")


def protocol_fault(route: ConfigEntry, backends: Iterable[str]) -> EdgeFault:
    reason = f"does not suit the protocol of {some_names(sorted(backends))}"
    return entry_fault(causes.BACKEND_PROTOCOL, route, reason)


def provider_fault(entry: ConfigEntry, providers: Iterable[str]) -> EdgeFault:
    reason = f"names the missing jwt-provider {some_names(sorted(providers))}"
    return entry_fault(causes.NO_JWT_PROVIDER, entry, reason)


def authorizer_fault(route: ConfigEntry, gateway: str) -> EdgeFault:
    reason = f"gets 403 for ExtAuthz, because the API gateway {gateway} has no authorizer"
    return entry_fault(causes.NO_AUTHORIZER, route, reason)


def _unauthorized_routes(state: BoundEdge, binding: GatewayBinding) -> Iterator[EdgeFault]:
    gateway = binding.gateway.name
    routes = (attachment.route for bound in binding.listeners for attachment in bound.attachments)
    demanding = [route.entry for route in routes if True in route.authorizations]
    if demanding and not state.has_authorizer(gateway):
        yield from (authorizer_fault(route, gateway) for route in demanding)


def _listener_faults(binding: GatewayBinding) -> Iterator[EdgeFault]:
    for bound in binding.listeners:
        if bound.is_conflicted:
            names = some_names([attachment.route.entry.name for attachment in bound.attachments])
            reason = f"has several routes on the TCP listener {bound.listener.name}: {names}"
            yield entry_fault(causes.CONFLICT, binding.gateway, reason)
        if bound.missing_jwt_providers:
            yield provider_fault(binding.gateway, bound.missing_jwt_providers)
        yield from _shadowed_routes(bound)


def _shadowed_routes(bound: ListenerBinding) -> Iterator[EdgeFault]:
    """Compares only equal hostnames and matches. Any other overlap is decided by specificity."""
    routes = [attachment.route for attachment in bound.attachments]
    owners: dict[tuple[str, str], str] = {}
    for route in sorted(routes, key=lambda route: route.entry.create_index):
        entry = route.entry
        for candidate in candidates_of(bound.listener, route):
            for host in declared_hosts(route) or [bound.listener.hostname.lower()]:
                owner = owners.setdefault((host, repr(candidate.match)), entry.name)
                if owner != entry.name:
                    reason = f"has the same host and match as {owner}, which gets the requests"
                    yield entry_fault(causes.SHADOWED, entry, reason)


def _unused_policies(state: BoundEdge) -> Iterator[EdgeFault]:
    targets: dict[type[ConfigEntry], tuple[str, ...]] = {
        RoutePolicyConfigEntry: (HTTP_ROUTE,),
        GatewayPolicyConfigEntry: (API_GATEWAY, INGRESS_GATEWAY),
    }
    for policy_type, kinds in targets.items():
        for policy in state.all(policy_type):
            if not any(state.find(kind, policy.name) for kind in kinds):
                reason = f"has no effect, because there is no {' or '.join(kinds)} of that name"
                yield entry_fault(causes.UNUSED_POLICY, policy, reason)
