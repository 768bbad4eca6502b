"""Builds what a leader stores about API gateways: statuses and `bound-api-gateway` (docs/design/calls.md).

Each builder returns the stored entry itself if that says the same in any order. A leader of ours
therefore rewrites nothing that is already true, even if Consul wrote it.

A bound entry lists no routes for a listener that lacks its certificate or needs JWTs, because Consul's agents
would serve it regardless.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from copy import replace

from proconsul.domain.base import NIL, raw_time
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.mesh.config_entries.api_gateway import (
    BOUND_API_GATEWAY,
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
    BoundAPIGatewayListener,
    RoutesByService,
)
from proconsul.domain.mesh.config_entries.jwt_provider import JWT_PROVIDER
from proconsul.domain.mesh.config_entries.resolve import Find
from proconsul.domain.mesh.config_entries.status import (
    ControlledEntry,
    EntryStatus,
    ResourceReference,
    StatusCondition,
)
from proconsul.domain.mesh.discovery_chain.graph import ChainError, Graph
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.edge.binding import (
    CheckedRoute,
    GatewayBinding,
    ListenerBinding,
    Referents,
    RouteEntry,
    backends_of,
)
from proconsul.domain.mesh.edge.routers import RouterConditions


def route_referents(route: RouteEntry, find: Find, datacenter: str) -> Referents:
    """Looks up the protocols and routers of a route's backends, and its JWT providers."""
    protocols = {}
    routers = {}
    entries = ChainEntries.of(find)
    for backend in backends_of(route):
        graph = Graph(backend, datacenter, entries)
        with suppress(ChainError):
            graph.assemble()
            protocols[backend] = graph.protocol
        if router := entries.router(backend):
            routers[backend] = RouterConditions.of(router)
    providers = _existing_providers(route.jwt_providers(), find)
    return Referents(protocols, jwt_providers=providers, routers=routers)


def gateway_referents(gateway: APIGatewayConfigEntry, find: Find) -> Referents:
    """Looks up the certificates and the JWT providers of a gateway's listeners."""
    listeners = gateway.listeners or ()
    certificates = {
        (reference.kind, reference.name)
        for listener in listeners
        for reference in listener.tls.certificates or ()
        if find(reference.kind, reference.name)
    }
    return Referents({}, certificates, _existing_providers(gateway.jwt_providers(), find))


def _existing_providers(names: Iterable[str], find: Find) -> set[str]:
    return {provider.name for name in names if (provider := find(JWT_PROVIDER, name))}


def with_conditions(
    entry: ControlledEntry, conditions: Sequence[StatusCondition], now_ns: int
) -> ControlledEntry:
    """Returns the entry with these conditions. Each keeps its time unless its status has changed."""
    stored = entry.status.conditions or ()
    if Counter(map(_statement, stored)) == Counter(map(_statement, conditions)):
        return entry
    times = {
        (old.type, old.resource, old.status): old.raw_last_transition_time
        for old in stored
        if old.raw_last_transition_time != NIL
    }
    now = raw_time(now_ns)
    timed = [
        replace(new, raw_last_transition_time=times.get((new.type, new.resource, new.status), now))
        for new in conditions
    ]
    return replace(entry, status=EntryStatus(timed))


def _statement(condition: StatusCondition) -> tuple[object, ...]:
    return condition.type, condition.resource, condition.status, condition.reason, condition.message


def bound_entry(
    binding: GatewayBinding,
    stored: BoundAPIGatewayConfigEntry | None,
    is_unsafe: Callable[[ControlledEntry], bool],
) -> BoundAPIGatewayConfigEntry:
    """Returns the entry from which Consul's agents configure a gateway, with the stored index.

    A listener gets no routes if `is_unsafe` holds for its gateway or for one of its routes.
    """
    listeners = []
    routes: dict[ResourceReference, CheckedRoute] = {}
    for bound in binding.listeners:
        working = _working_routes(bound)
        routes |= working
        entries = (
            replace(binding.gateway, listeners=[bound.listener]),
            *(attachment.route.entry for attachment in bound.attachments),
        )
        shown = [] if bound.lacks_certificate or any(map(is_unsafe, entries)) else list(working)
        listeners.append(
            BoundAPIGatewayListener(
                bound.listener.name, shown or None, list(bound.certificates) or None
            )
        )
    services: RoutesByService = {}
    for reference, route in routes.items():
        for backend in route.valid_backends:
            services.setdefault(ServiceName(backend), []).append(reference)
    wanted = BoundAPIGatewayConfigEntry(
        kind=BOUND_API_GATEWAY,
        name=binding.gateway.name,
        listeners=listeners,
        services=services,
        modify_index=stored.modify_index if stored else 0,
    )
    return stored if stored and _unordered(stored) == _unordered(wanted) else wanted


def _working_routes(bound: ListenerBinding) -> dict[ResourceReference, CheckedRoute]:
    """The oldest route is first, because Consul's agents prefer the first of equal matches."""
    routes = [each.route for each in bound.attachments if each.route.valid_backends]
    routes.sort(key=lambda route: route.entry.create_index)
    return {ResourceReference(route.entry.KIND, route.entry.name): route for route in routes}


def _unordered(entry: BoundAPIGatewayConfigEntry) -> tuple[object, ...]:
    listeners = [
        (listener.name, set(listener.routes or ()), listener.certificates or [])
        for listener in entry.listeners or ()
    ]
    services = {service.name: set(routes) for service, routes in (entry.services or {}).items()}
    return entry.name, listeners, services
