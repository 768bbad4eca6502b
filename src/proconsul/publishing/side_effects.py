"""Finds what a plan would do beyond its purpose: the routes that fail, and what opens.

See docs/design/calls.md.
"""

from collections.abc import Collection, Container, Iterator, Sequence

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.intention_permissions import provider_names
from proconsul.domain.mesh.config_entries.route_policy import RoutePolicyConfigEntry
from proconsul.domain.mesh.edge.binding import (
    Referents,
    RouteEntry,
    backends_of,
    bind_checked,
    check_route,
)
from proconsul.domain.mesh.edge.derived import route_referents
from proconsul.domain.mesh.edge.hostnames import patterns_for
from proconsul.domain.mesh.edge.open_paths import TURNED_OFF, open_paths
from proconsul.domain.mesh.edge.precedence import (
    EdgeRequest,
    RouteTable,
    find_candidate,
    route_table,
)
from proconsul.domain.mesh.edge.protection import blocked_routes
from proconsul.domain.mesh.edge.published import chosen_services
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.publishing import listeners, routes
from proconsul.publishing.backends import SiteBackend
from proconsul.publishing.changes import IntentionChange, PlannedWrite, StoredEntries
from proconsul.publishing.inheritance import is_within
from proconsul.publishing.routes import SiteRoute
from proconsul.util.gocase import go_lower

_ANY_DATACENTER = "any"
"""The services in a chain are the same in all datacenters."""


def side_effects(writes: Sequence[PlannedWrite], stored: StoredEntries) -> list[str]:
    """Describes the routes that would begin to fail, and the paths that would open. Raises `ApiError`."""
    planned = stored.after(writes)
    before = _generated(stored)
    known = set(_faults(stored, before))
    # The path of a deleted route still counts, because a wider route may take its requests.
    faults = set(_faults(planned, before | _generated(planned))) - known
    faults.update(_further_services(stored, planned))
    faults.update(
        f"the resolver, router or splitter of {write.widened_for} makes further paths of"
        f" {write.service} public"
        for write in writes
        if isinstance(write, IntentionChange) and write.widened_for
    )
    return sorted(faults)


def services_losing_visitors(writes: Sequence[PlannedWrite], stored: StoredEntries) -> list[str]:
    """Returns the services whose open streams a plan forbids: their route ends, or demands another JWT."""
    before = _generated(stored)
    after = _generated(stored.after(writes))
    losing = [route for name, route in before.items() if name not in after]
    for route in (row for row in after.values() if row.jwt_providers):
        former = before.get(route.name) or _nearest_wider(route, before.values())
        if former and not set() < set(former.jwt_providers) <= set(route.jwt_providers):
            losing.append(former)
    names = {name for route in losing for name in (route.backend, *route.behind)}
    return sorted({SiteBackend.named(name, stored).service for name in names})


def _nearest_wider(route: SiteRoute, others: Collection[SiteRoute]) -> SiteRoute | None:
    """Returns the route that has taken the requests of a new one."""
    for host in patterns_for(route.host):
        if wider := [row for row in others if row.host == host and is_within(route.path, row.path)]:
            return max(wider, key=lambda row: len(row.path))
    return None


def open_path_warnings(stored: StoredEntries, names: Container[str]) -> list[str]:
    """Describes the narrower paths without protection, if one of the two routes has one of these names.

    Raises `ApiError`.
    """
    limited = {row.name for row in stored.all(RoutePolicyConfigEntry) if row.rate_limit}
    checked = [
        check_route(entry, Referents(dict.fromkeys(backends_of(entry), "http")))
        for entry in stored.all(kinds.HTTPRouteConfigEntry)
    ]
    warnings = {
        f"the {row.route.KIND} {row.route.name} {row.predicate}"
        for gateway in stored.all(kinds.APIGatewayConfigEntry)
        for row in open_paths(bind_checked(gateway, checked, Referents({})).listeners, limited)
        if row.route.name in names or row.wider in names
    }
    return sorted(warnings)


def _generated(stored: StoredEntries) -> dict[str, SiteRoute]:
    return {route.name: route for route in routes.generated_routes(stored)}


def _further_services(stored: StoredEntries, planned: StoredEntries) -> Iterator[str]:
    """Finds the services that the routing of a published service has gained.

    Its owner writes that routing, so renewing a certificate or adding a host must not publish them.
    """
    by_service: dict[str, dict[str, set[str]]] = {}
    for route in routes.generated_routes(stored):
        service = SiteBackend.named(route.backend, stored).service
        by_service.setdefault(service, {})[route.name] = route.listed
    for route in routes.generated_routes(planned):
        service = SiteBackend.named(route.backend, planned).service
        if lists := by_service.get(service):
            known = lists.get(route.name) or set.union(*lists.values())
            for name in route.listed - known - {route.backend, service}:
                yield f"visitors of {route.url} also reach {name}, by the routing of {service}"


def _faults(stored: StoredEntries, generated: dict[str, SiteRoute]) -> Iterator[str]:
    gateway = listeners.edge_gateway(stored)
    entries: list[RouteEntry] = [
        *routes.edge_routes(stored),
        *stored.all(kinds.TCPRouteConfigEntry),
    ]
    protected = [route for route in generated.values() if route.jwt_providers]
    checked = (
        check_route(entry, route_referents(entry, stored.find, _ANY_DATACENTER))
        for entry in entries
    )
    bound = bind_checked(gateway, checked, Referents({})).listeners
    for entry, predicate in blocked_routes(bound, stored.chain, _ANY_DATACENTER):
        yield f"the {entry.KIND} {entry.name} {predicate}"
    table = route_table(row for row in bound if row.listener.name == listeners.HTTPS)
    present = routes.generated_routes(stored)
    for route in protected:
        yield from _ways_around(route, table, stored)
        yield from _open_parts(route, present, stored)


def _open_parts(
    route: SiteRoute, others: Sequence[SiteRoute], stored: StoredEntries
) -> Iterator[str]:
    """Finds narrower paths of the same service that are open at any host, unless that was asked for."""
    own = SiteBackend.named(route.backend, stored)
    opened = [
        row for row in others if row.jwt_origin == TURNED_OFF and is_within(row.path, route.path)
    ]
    for other in others:
        if other.jwt_providers or not is_within(other.path, route.path):
            continue
        if not any(row.host == other.host and is_within(other.path, row.path) for row in opened):
            backend = SiteBackend.named(other.backend, stored)
            if backend.service == own.service and _may_overlap(
                own.datacenter, {backend.datacenter}
            ):
                yield f"{other.url} reaches {own.service} without a JWT, by the http-route {other.name}"


def _ways_around(route: SiteRoute, table: RouteTable, stored: StoredEntries) -> Iterator[str]:
    """Finds the hosts that serve the route's path openly, and other services' rules that name its own."""
    own = SiteBackend.named(route.backend, stored)
    for host, candidates in table.items():
        taker = find_candidate(table, EdgeRequest(host, route.path))
        for candidate in candidates:
            services = candidate.rule.services or ()
            if go_lower(own.service) not in chosen_services(candidate):
                continue
            called = (SiteBackend.named(row.name, stored) for row in services if row.weight)
            places = {backend.datacenter for backend in called if backend.service == own.service}
            providers = provider_names(required_token(candidate.listener, candidate.rule))
            name = candidate.route.entry.name
            if not places and set(providers) != set(route.jwt_providers):
                yield f"the http-route {name} may lead to {own.service} without the JWT of {route.url}"
            elif candidate is taker and not providers and _may_overlap(own.datacenter, places):
                url = f"https://{host}{route.path}"
                yield f"{url} reaches {own.service} without a JWT, by the http-route {name}"


def _may_overlap(datacenter: str, others: set[str]) -> bool:
    """An empty name stands for any datacenter."""
    return not datacenter or not others.isdisjoint(("", datacenter))
