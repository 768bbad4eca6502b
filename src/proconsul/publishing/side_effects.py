"""Finds what a plan would do to the edge's routes with a JWT, and to their neighbors (ADR 73)."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence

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
from proconsul.domain.mesh.edge.open_paths import TURNED_OFF, open_paths
from proconsul.domain.mesh.edge.precedence import (
    EdgeRequest,
    RouteTable,
    find_candidate,
    route_table,
)
from proconsul.domain.mesh.edge.protection import blocked_routes
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.publishing import listeners, routes
from proconsul.publishing.backends import SiteBackend
from proconsul.publishing.changes import IntentionChange, PlannedWrite, StoredEntries
from proconsul.publishing.inheritance import is_within
from proconsul.publishing.routes import SiteRoute

_ANY_DATACENTER = "any"
"""The services in a chain are the same in all datacenters."""


def side_effects(writes: Sequence[PlannedWrite], stored: StoredEntries) -> list[str]:
    """Describes the routes that would begin to fail, and the paths that would open. Raises `ApiError`."""
    planned = stored.after(writes)
    before = _generated(stored)
    known = set(_faults(stored, before))
    # The path of a deleted route still counts, because a wider route may take its requests.
    faults = set(_faults(planned, before | _generated(planned))) - known
    faults.update(
        f"the resolver, router or splitter of {write.widened_for} makes further paths of"
        f" {write.service} public"
        for write in writes
        if isinstance(write, IntentionChange) and write.widened_for
    )
    return sorted(faults)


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


def _faults(stored: StoredEntries, generated: dict[str, SiteRoute]) -> Iterator[str]:
    gateway = listeners.edge_gateway(stored)
    entries: list[RouteEntry] = [
        *routes.edge_routes(stored),
        *stored.all(kinds.TCPRouteConfigEntry),
    ]
    protected = [route for route in generated.values() if route.jwt_providers]
    rules = (rule for entry in routes.edge_routes(stored) for rule in entry.rules or ())
    has_switch = gateway.ext_authz or any(rule.filters.ext_authz for rule in rules)
    if not (protected or has_switch or any(entry.jwt_providers() for entry in (gateway, *entries))):
        return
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
            if not any(row.name == own.service for row in services):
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
