"""Leaves out routes that Envoy would reject.

Consul stores any text as a regular expression or as the name of a header. For a wrong one, Envoy rejects all
routes of a listener. On an ingress gateway, these are the routes of all services on a port.
"""

import logging
from copy import replace

from proconsul.domain.golang.regexp import RegexpError, check_for_envoy
from proconsul.domain.mesh.config_entries.kinds import ServiceRoute, ServiceRouteHTTPMatch
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.proxycfg")

PARAMETER_BYTES_MAX = 1024
"""Envoy's limit for the name of a query parameter."""


def usable_chain(
    chain: CompiledDiscoveryChain, *, shares_routes: bool = False
) -> CompiledDiscoveryChain:
    """Returns the chain without routes that Envoy would reject.

    With `shares_routes`, a rejection would hit other services, so routes that we cannot check go, too.
    """
    nodes = chain.nodes or {}
    usable = []
    router = nodes[chain.start_node]
    for route in router.routes or ():
        if route.definition and (problem := route_problem(route.definition, shares_routes)):
            name = chain.service_name
            log.error("a route is left out, so correct the service-router of %s: %s", name, problem)
        else:
            usable.append(route)
    return replace(chain, nodes={**nodes, chain.start_node: replace(router, routes=usable)})


def route_problem(route: ServiceRoute, shares_routes: bool) -> Refusal | None:
    """Returns what is wrong with a route, or None."""
    match = (route.match and route.match.http) or ServiceRouteHTTPMatch()
    if route.destination and not route.destination.prefix_rewrite.isprintable():
        return Refusal(f"PrefixRewrite {route.destination.prefix_rewrite!r} is not a path")
    expressions = [match.path_regex, "|".join(match.methods or ())]
    for parameter in match.query_param or ():
        if len(parameter.name.encode(errors="replace")) > PARAMETER_BYTES_MAX:
            return Refusal(f"the name of a QueryParam has more than {PARAMETER_BYTES_MAX} bytes")
        expressions.append(parameter.regex)
    for header in match.header or ():
        if not header.name.isprintable():
            return Refusal(f"{header.name!r} is not the name of a header")
        expressions.append(header.regex)
    for expression in filter(None, expressions):
        try:
            check_for_envoy(expression)
        except RegexpError as error:
            # Envoy takes larger expressions than we do.
            if shares_routes or not error.may_be_valid:
                return Refusal(str(error))
    return None
