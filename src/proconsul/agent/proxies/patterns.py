"""Leaves out routes that Envoy would reject.

Consul stores any text as a regular expression or as the name of a header. For a wrong one, Envoy rejects all
routes of a listener. On an ingress gateway, these are the routes of all services on a port.
"""

from __future__ import annotations

import logging

from msgspec.structs import replace

from proconsul.domain.config_entries.kinds import ServiceRouteHTTPMatch
from proconsul.domain.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.regexps.regexps import RegexpError, regexp_in_steps
from proconsul.util.steps import Steps

log = logging.getLogger("proconsul.proxycfg")


def usable_chain(chain: CompiledDiscoveryChain) -> Steps[CompiledDiscoveryChain]:
    """Returns the chain without routes that have a wrong condition."""
    nodes, usable = chain.nodes or {}, []
    router = nodes[chain.start_node]
    if not router.routes:
        return chain
    for route in router.routes:
        match = route.definition and route.definition.match and route.definition.match.http
        if match and (problem := (yield from _problem(match))):
            name = chain.service_name
            log.error("a route is left out, so correct the service-router of %s: %s", name, problem)
        else:
            usable.append(route)
    return replace(chain, nodes={**nodes, chain.start_node: replace(router, routes=usable)})


def _problem(match: ServiceRouteHTTPMatch) -> Steps[str]:
    """Returns what is wrong with a condition, or ""."""
    expressions = [match.path_regex, "|".join(match.methods or ())]
    expressions += [parameter.regex for parameter in match.query_param or ()]
    for header in match.header or ():
        if not header.name.isprintable():
            return f"{header.name!r} is not the name of a header"
        expressions.append(header.regex)
    for expression in expressions:
        yield
        try:
            if expression:
                yield from regexp_in_steps(expression)
        except RegexpError as error:
            # Envoy takes larger expressions than we do, and knows the classes of Unicode's scripts.
            if "too large" not in str(error) and "`\\p{" not in str(error).lower():
                return str(error)
    return ""
