"""Decides the circuit breakers and the passive health check of each backend of an API gateway.

All routes to a service share its cluster in Envoy, and so its limits. `route-policy` has the rate limits.

The lowest of the routes' `Limits` apply. A cluster for each route would multiply the connections.

See docs/design/calls.md.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from copy import replace

from proconsul.domain.mesh.config_entries.http_route import HTTPService
from proconsul.domain.mesh.config_entries.tcp_route import TCPRouteConfigEntry, TCPService
from proconsul.domain.mesh.config_entries.upstream_config import LIMITS, UpstreamLimits
from proconsul.domain.mesh.edge.binding import GatewayBinding, RouteEntry


def route_limits(binding: GatewayBinding) -> dict[str, UpstreamLimits]:
    """Returns what the attached routes set for their backends, without the gateway's `Defaults`.

    If routes differ, the lowest of each limit applies, and the check of the route with the first name.
    """
    routes = {
        (attachment.route.entry.KIND, attachment.route.entry.name): attachment.route.entry
        for bound in binding.listeners
        for attachment in bound.attachments
        if not attachment.route.problem
    }
    wanted = defaultdict(list)
    for route in sorted(routes.values(), key=lambda route: route.name):
        for service in _services(route):
            if service.limits:
                wanted[service.name].append(service.limits)
    return {name: _strictest(limits) for name, limits in wanted.items()}


def _services(route: RouteEntry) -> Iterator[HTTPService | TCPService]:
    if isinstance(route, TCPRouteConfigEntry):
        yield from route.services or ()
    else:
        yield from (service for rule in route.rules or () for service in rule.services or ())


def _strictest(limits: Sequence[UpstreamLimits]) -> UpstreamLimits:
    lowest = {
        name: min(filter(None, (getattr(row, name) for row in limits)), default=None)
        for name in LIMITS
    }
    return replace(next((row for row in limits if row.passive_health_check), limits[0]), **lowest)
