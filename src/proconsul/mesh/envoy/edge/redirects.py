"""Redirects requests from the plaintext ports of a gateway to HTTPS (ADR 71).

By default, only hosts without any plaintext route are redirected, for which Consul responds with 404.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from envoy.config.route.v3.route_components_pb2 import Route
from envoy.config.route.v3.route_pb2 import RouteConfiguration

from proconsul.domain.mesh.config_entries.gateway_policy import (
    REDIRECT_ALWAYS,
    REDIRECT_NEVER,
    GatewayPolicyConfigEntry,
)
from proconsul.domain.mesh.edge.binding import ANY_HOST
from proconsul.mesh.envoy.edge.certificates import covering_patterns
from proconsul.mesh.envoy.routes import header_matcher, string_matcher

HTTPS_PORT = 443
_CHALLENGE_PATH = "/.well-known/acme-challenge/"


def secure_ports(tables: Mapping[int, RouteConfiguration]) -> dict[str, int]:
    """Returns a port for each host in the routes of TLS ports: 443 if possible, and else the lowest."""
    ports: dict[str, int] = {}
    for port in sorted(tables, key=_preference):
        for domain in _routed_domains(tables[port]):
            ports.setdefault(domain, port)
    return ports


def add_redirects(
    table: RouteConfiguration, secure: Mapping[str, int], policy: GatewayPolicyConfigEntry
) -> None:
    """Adds the redirects to the routes of a plaintext port. `secure` is the result of `secure_ports`."""
    if policy.redirect_to_https == REDIRECT_NEVER:
        return
    if policy.redirect_to_https == REDIRECT_ALWAYS:
        port = min(secure.values(), key=_preference, default=HTTPS_PORT)
        prepend_routes(table, _redirects(policy.redirect_port or port))
        return
    routed = set(_routed_domains(table))
    existing = {domain: host for host in table.virtual_hosts for domain in host.domains}
    by_port: dict[int, list[str]] = {}
    for domain in sorted(secure.keys() | existing.keys()):
        patterns = list(covering_patterns(domain))
        port = next((secure[key] for key in patterns if key in secure), 0)
        if not port or routed.intersection(patterns):
            continue
        port = policy.redirect_port or port
        if domain in existing:
            existing[domain].routes.extend(_redirects(port))
        else:
            by_port.setdefault(port, []).append(domain)
    for port, domains in by_port.items():
        table.virtual_hosts.add(name=f"redirect~{port}", domains=domains, routes=_redirects(port))


def prepend_routes(table: RouteConfiguration, routes: Sequence[Route]) -> None:
    """Gives these routes precedence for every host, including those without other routes."""
    if routes and not any(ANY_HOST in host.domains for host in table.virtual_hosts):
        table.virtual_hosts.add(name="others", domains=[ANY_HOST])
    for host in table.virtual_hosts:
        for position, route in enumerate(routes):
            host.routes.insert(position, route)


def _preference(port: int) -> tuple[bool, int]:
    return port != HTTPS_PORT, port


def _routed_domains(table: RouteConfiguration) -> Iterable[str]:
    return (domain for host in table.virtual_hosts if host.routes for domain in host.domains)


def _redirects(port: int) -> list[Route]:
    """Status 308 keeps the method. If a trusted proxy has ended TLS, a redirect would loop."""
    conditions = [
        header_matcher(":path", string_matcher(prefix=_CHALLENGE_PATH), invert=True),
        header_matcher("x-forwarded-proto", string_matcher(exact="https"), invert=True),
    ]
    action = {"https_redirect": True, "response_code": "PERMANENT_REDIRECT"}
    match = {"prefix": "/", "headers": conditions}
    with_port = Route(match=match, redirect={**action, "port_redirect": port})
    if port != HTTPS_PORT:
        return [with_port]
    # Envoy would spell out the default port. That is needed only to replace another one.
    with_port.match.headers.append(header_matcher(":authority", string_matcher(regex=".*:[0-9]+")))
    return [with_port, Route(match=match, redirect=action)]
