"""Gives a published path the JWT and the rate limit of the nearest wider path (docs/design/calls.md).

The gateway applies only the rule that takes a request, as the Gateway API demands. So the command copies
both settings, and notes in the route's metadata which of them are inherited or were turned off.
"""

from collections.abc import Iterator
from copy import replace

from proconsul.domain.mesh.config_entries import http_route as r
from proconsul.domain.mesh.config_entries.route_policy import RoutePolicyConfigEntry
from proconsul.domain.mesh.edge.hostnames import ANY_HOST, patterns_for
from proconsul.domain.mesh.edge.open_paths import AUTHORIZER, JWT, RATE_LIMIT, TURNED_OFF
from proconsul.domain.mesh.edge.paths import normalize_path
from proconsul.domain.mesh.spellings import fold_path
from proconsul.publishing.changes import StoredEntries, foreign_entry
from proconsul.publishing.listeners import HTTPS, edge_gateway
from proconsul.publishing.routes import (
    INHERITED,
    RouteOptions,
    SiteRoute,
    edge_routes,
    generated_routes,
    is_unedited,
)


def is_within(path: str, prefix: str) -> bool:
    """Returns True if an application may take the path for the prefix, or for one below it."""
    return fold_path(f"{path}/").startswith(fold_path(f"{prefix}/"))


def narrower_routes(route: SiteRoute, stored: StoredEntries) -> list[SiteRoute]:
    """Returns the other generated routes below a route's path at its host, the widest first."""
    found = (
        other
        for other in generated_routes(stored)
        if other.host == route.host and other.name != route.name
        if is_within(other.path, route.path)
    )
    return sorted(found, key=lambda other: other.path.lower())


def with_protection(
    route: SiteRoute, options: RouteOptions, stored: StoredEntries
) -> tuple[SiteRoute, RouteOptions]:
    """Returns the route with its JWT, and the options with its rate limit. Raises `CommandError`.

    A setting is given in `options`, was given earlier, or is inherited. Only the first can remove one.
    """
    _check_authorizer(route, stored)
    if (providers := options.jwt_providers) is not None:
        route = route._replace(jwt_providers=providers, jwt_origin="" if providers else TURNED_OFF)
    elif _inherits(route.jwt_origin, bool(route.jwt_providers)) and (
        providers := _wider_providers(route, stored)
    ):
        route = route._replace(jwt_providers=providers, jwt_origin=INHERITED)

    if options.rate_limit is not None:
        return route._replace(limit_origin="" if options.rate_limit[0] else TURNED_OFF), options
    policy = stored.get(RoutePolicyConfigEntry, route.name)
    if policy and not is_unedited(policy):
        return route, options
    has_limit = bool(policy and policy.rate_limit)
    if _inherits(route.limit_origin, has_limit) and (limit := _wider_limit(route, stored)):
        return route._replace(limit_origin=INHERITED), replace(options, rate_limit=limit)
    return route, options


def _check_authorizer(route: SiteRoute, stored: StoredEntries) -> None:
    """Refuses a new path that would skip the authorizer which a wider rule demands."""
    switch = edge_gateway(stored).ext_authz
    if not switch or switch.enabled or stored.get(r.HTTPRouteConfigEntry, route.name):
        return
    for entry, rule in _wider_rules(route, AUTHORIZER, stored):
        if rule.authorization():
            raise foreign_entry(
                entry, f"{route.url} cannot inherit its ExtAuthz. Add a rule for that path there"
            )


def _inherits(origin: str, has_value: bool) -> bool:
    return origin == INHERITED or not (origin or has_value)


def _wider_providers(route: SiteRoute, stored: StoredEntries) -> list[str]:
    for entry, rule in _wider_rules(route, JWT, stored):
        if rule.filters.jwt and (providers := rule.filters.jwt.providers):
            if any(provider.verify_claims for provider in providers):
                raise foreign_entry(
                    entry,
                    f"{route.url} cannot inherit its claims. Add a rule for that path there, or"
                    " publish the path with its own -jwt-provider",
                )
            return [provider.name for provider in providers]
    return []


def _wider_limit(route: SiteRoute, stored: StoredEntries) -> tuple[int, int] | None:
    for entry, _ in _wider_rules(route, RATE_LIMIT, stored):
        policy = stored.get(RoutePolicyConfigEntry, entry.name)
        if policy and (limit := policy.rate_limit):
            return limit.requests_per_client or limit.requests, limit.interval_s
    return None


def _wider_rules(
    route: SiteRoute, setting: str, stored: StoredEntries
) -> Iterator[tuple[r.HTTPRouteConfigEntry, r.HTTPRouteRule]]:
    """Yields the rules that would take the route's requests, up to one on which an operator has decided."""
    is_new = stored.get(r.HTTPRouteConfigEntry, route.name) is None
    # A wildcard that is protected later must not close the sites that have routes of their own.
    for host in patterns_for(route.host) if is_new else [route.host]:
        found = [
            (entry, rule, match)
            for entry in edge_routes(stored)
            if entry.name != route.name and _serves(entry, host)
            for rule in entry.rules or ()
            for match in rule.matches or [r.HTTPMatch()]
            if normalize_path(match.path).match == "prefix"
            if is_within(route.path, match.path.value)
        ]
        for entry, rule, match in sorted(found, key=lambda row: _rank(row[2])):
            yield entry, rule
            is_turned_off = (entry.meta or {}).get(setting) == TURNED_OFF
            if is_turned_off or not (SiteRoute.of(entry) or _has_conditions(match)):
                return


def _serves(entry: r.HTTPRouteConfigEntry, host: str) -> bool:
    has_https = any(parent.section_name in ("", HTTPS) for parent in entry.parents or ())
    return has_https and host in map(str.lower, entry.hostnames or [ANY_HOST])


def _rank(match: r.HTTPMatch) -> tuple[int, bool]:
    return -len(match.path.value.rstrip("/")), not _has_conditions(match)


def _has_conditions(match: r.HTTPMatch) -> bool:
    return bool(match.method or match.headers or match.query)
