"""What the plaintext ports of an API gateway do with requests for the hosts of its TLS ports.

A redirect leads to the port of the TLS listener, with a preference for 443. Requests that are exempt from it,
and whose host has no plaintext route, follow the routes of port 443, or else of the lowest TLS port.
"""

from collections.abc import Mapping, Sequence

from envoy.config.route.v3.route_components_pb2 import (
    HeaderMatcher,
    RedirectAction,
    Route,
    RouteMatch,
    VirtualHost,
)
from envoy.config.route.v3.route_pb2 import RouteConfiguration

from proconsul.domain.mesh.edge.hostnames import most_specific, patterns_for
from proconsul.domain.mesh.edge.ports import HTTPS_PORT, UNREDIRECTED_PATH, redirect_of
from proconsul.mesh.envoy.routes import header_matcher, string_matcher


def add_offloaded(routes: RouteConfiguration, secure: RouteConfiguration, routed: set[str]) -> None:
    """Gives requests whose TLS a trusted proxy has ended the `secure` routes, with all their protection.

    Hosts that are `routed` on the plaintext port stay as they are. Other clients cannot set the header.
    """
    existing = {host.domains[0]: host for host in routes.virtual_hosts}
    for original in secure.virtual_hosts:
        domain = original.domains[0]
        if routed.isdisjoint(patterns_for(domain)):
            host = existing[domain] if domain in existing else routes.virtual_hosts.add()
            host.CopyFrom(original)
            for route in host.routes:
                route.match.headers.append(_was_secure())


def _was_secure(*, invert: bool = False) -> HeaderMatcher:
    return header_matcher("x-forwarded-proto", string_matcher(exact="https"), invert=invert)


def add_redirects(routes: RouteConfiguration, targets: Mapping[str, int]) -> None:
    """Adds the redirects of a `redirect_table` to the routes of a port, whose hosts have one domain each."""
    existing = {host.domains[0]: host for host in routes.virtual_hosts}
    # Envoy tries only one virtual host, so a new one needs the routes of the wider one that it hides.
    added: dict[tuple[int, str], list[str]] = {}
    for domain in sorted(targets.keys() - existing.keys()):
        if targets[domain] and domain and domain.isprintable():
            hidden = most_specific(existing, domain)
            added.setdefault((targets[domain], hidden), []).append(domain)
    for (port, hidden), domains in added.items():
        routes.virtual_hosts.append(existing.get(hidden, VirtualHost()))
        routes.virtual_hosts[-1].name = f"redirect~{port}~{hidden}"
        routes.virtual_hosts[-1].domains[:] = domains
    redirects = {port: _redirects(port) for port in set(targets.values()) - {0}}
    for host in routes.virtual_hosts if redirects else ():
        _prepend(host, redirects.get(redirect_of(targets, host.domains[0]), ()))


def _prepend(host: VirtualHost, first: Sequence[Route]) -> None:
    for position, route in enumerate(first):
        host.routes.insert(position, route)


def _redirects(port: int) -> list[Route]:
    """Status 308 keeps the method. If a trusted proxy has ended TLS, a redirect would loop."""
    conditions = [
        header_matcher(":path", string_matcher(prefix=UNREDIRECTED_PATH), invert=True),
        _was_secure(invert=True),
    ]
    action = RedirectAction(https_redirect=True, response_code="PERMANENT_REDIRECT")
    match = RouteMatch(prefix="/", headers=conditions)
    with_port = Route(match=match, redirect=action)
    with_port.redirect.port_redirect = port
    if port != HTTPS_PORT:
        return [with_port]
    # Envoy would spell out the default port. That is needed only to replace another one.
    with_port.match.headers.append(header_matcher(":authority", string_matcher(regex=".*:[0-9]+")))
    return [with_port, Route(match=match, redirect=action)]
