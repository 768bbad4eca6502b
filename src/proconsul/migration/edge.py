"""Finds the gateways and routes that would notice a migration (docs/design/calls.md)."""

from collections.abc import Callable, Iterable, Iterator
from typing import cast

from proconsul.compat.releases import consul_release
from proconsul.domain.catalog.types import ConnectProxyConfig
from proconsul.domain.consul_gateways import gateways_for_consul
from proconsul.domain.golang.regexp import RegexpError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.config_entries.http_route import HTTPRouteRule
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.types import ChainEntries, CompileRequest
from proconsul.domain.mesh.edge import ports
from proconsul.domain.mesh.edge.binding import (
    GatewayBinding,
    ListenerBinding,
    RouteEntry,
    backends_of,
    bind_checked,
    check_route,
    gateways_of,
    selects,
)
from proconsul.domain.mesh.edge.derived import gateway_referents, route_referents
from proconsul.domain.mesh.edge.precedence import candidates_of
from proconsul.mesh.envoy.edge.backends import ALL_REQUESTS, backend_routes
from proconsul.migration import detectors as d
from proconsul.migration import edge_routes
from proconsul.migration.detectors import Difference
from proconsul.migration.findings import PROCONSUL, Findings
from proconsul.util.gocase import go_lower

_ANY_DATACENTER = "dc1"
"""A snapshot does not name its datacenter, and protocols are the same in all."""
_SERVER_HEADER = ("envoy_server_header_name", "envoy_suppress_envoy_headers")
EDGE_KINDS = tuple(kind for kind, cls in c.ENTRY_TYPES.items() if issubclass(cls, c.EdgeEntry))


def check_remaining_agents(findings: Findings) -> None:
    """Adds the gateways on agents of Consul that would get no routes once the servers are ours."""
    tables = findings.store.tables
    if findings.consul_release is None or findings.is_by_snapshot:
        return
    replaced = {go_lower(row.name) for row in findings.members if row.version == PROCONSUL}
    gateways = {
        go_lower(service.service)
        for node, services in tables.services.items()
        for service in services.values()
        if service.kind == c.API_GATEWAY and node not in replaced
    }
    stored = list(tables.config_entries.values())
    reader = consul_release(*(row.version for row in findings.members if row.version != PROCONSUL))
    sent = gateways_for_consul(stored, stored, reads_files=True, reader=reader)
    for entry, as_sent in zip(stored, sent, strict=True):
        if entry.KIND == c.API_GATEWAY and as_sent != entry and go_lower(entry.name) in gateways:
            findings.obstacles.append(
                f"Our servers would give {_label(entry)} no routes while its agent runs Consul:"
                " replace the gateway's agents before the servers"
            )


def _label(entry: c.ConfigEntry) -> str:
    return f"{entry.KIND}/{entry.name}"


def _bindings(findings: Findings) -> Iterator[GatewayBinding]:
    entries = findings.store.config_entries
    stored = entries.all(c.HTTP_ROUTE).value + entries.all(c.TCP_ROUTE).value
    routes = [
        check_route(route, route_referents(route, entries.find, _ANY_DATACENTER))
        for route in cast("list[RouteEntry]", stored)
    ]
    for gateway in cast("list[c.APIGatewayConfigEntry]", entries.all(c.API_GATEWAY).value):
        yield bind_checked(gateway, routes, gateway_referents(gateway, entries.find))


def _on_listeners(find_names: Callable[[ListenerBinding], Iterable[str]]) -> d.Detector:
    return lambda findings: (
        f"{c.HTTP_ROUTE}/{name}"
        for binding in _bindings(findings)
        for bound in binding.listeners
        if bound.listener.route_protocol == "http"
        for name in find_names(bound)
    )


def _rules_where(is_affected: Callable[[HTTPRouteRule], bool]) -> d.Detector:
    return d.entries_where(c.HTTP_ROUTE, lambda route: any(map(is_affected, route.rules or ())))


def _routes_where(is_affected: Callable[[Findings, c.HTTPRouteConfigEntry], bool]) -> d.Detector:
    return lambda findings: (
        _label(route)
        for route in findings.store.config_entries.all(c.HTTP_ROUTE).value
        if is_affected(findings, cast("c.HTTPRouteConfigEntry", route))
    )


def _backends_with(*protocols: str) -> d.Detector:
    def is_affected(findings: Findings, route: c.HTTPRouteConfigEntry) -> bool:
        referents = route_referents(route, findings.store.config_entries.find, _ANY_DATACENTER)
        return any(protocol in protocols for protocol in referents.protocols.values())

    return _routes_where(is_affected)


def _has_router(findings: Findings, route: c.HTTPRouteConfigEntry) -> bool:
    entries = findings.store.config_entries
    return any(entries.find(c.SERVICE_ROUTER, name) for name in backends_of(route))


def _defeats_router(findings: Findings, route: c.HTTPRouteConfigEntry) -> bool:
    """Returns True if the builder of Envoy's routes cannot combine the route with a backend's router."""
    find = findings.store.config_entries.find
    checked = check_route(route, route_referents(route, find, _ANY_DATACENTER))
    chains = {
        name: compile_chain(
            CompileRequest(name, _ANY_DATACENTER, "consul", _ANY_DATACENTER), ChainEntries.of(find)
        )
        for name in checked.valid_backends
        if find(c.SERVICE_ROUTER, name)
    }
    try:
        for candidate in candidates_of(APIGatewayListener(), checked):
            for backend in candidate.rule.services or ():
                if backend.name in chains:
                    list(backend_routes(candidate, backend, chains[backend.name], ALL_REQUESTS))
    except ValueError, RegexpError:
        return True
    return False


def _has_tls_without_certificates(gateway: c.APIGatewayConfigEntry) -> bool:
    settings = (listener.tls for listener in gateway.effective_listeners())
    return any(tls.is_enabled and not (tls.certificates or tls.sds_source) for tls in settings)


def _has_several_certificates(gateway: c.APIGatewayConfigEntry) -> bool:
    return any(len(row.tls.certificates or ()) > 1 for row in gateway.listeners or ())


def _has_other_hostnames(findings: Findings, route: c.HTTPRouteConfigEntry) -> bool:
    entries = findings.store.config_entries
    gateways = (entries.of_type(c.APIGatewayConfigEntry, name).value for name in gateways_of(route))
    return any(
        edge_routes.has_other_hostnames(listener, route)
        for gateway in filter(None, gateways)
        for listener in gateway.listeners or ()
        if any(selects(parent, gateway.name, listener) for parent in route.parents or ())
    )


def _all_routes(bound: ListenerBinding) -> Iterator[str]:
    return (each.route.entry.name for each in bound.attachments)


def _routes_with_hostnames(bound: ListenerBinding) -> Iterator[str]:
    return (each.route.entry.name for each in bound.attachments if each.hostnames != ("*",))


def _routes_with_authorization(bound: ListenerBinding) -> Iterator[str]:
    routes = (each.route for each in bound.attachments)
    return (row.entry.name for row in routes if row.authorizations - {None})


def _failing_routes(bound: ListenerBinding) -> Iterator[str]:
    routes = (each.route for each in bound.attachments)
    return (row.entry.name for row in routes if row.invalid_backends or not row.valid_backends)


def _beside_missing_certificates(findings: Findings) -> Iterator[str]:
    for binding in _bindings(findings):
        if any(bound.missing_certificates for bound in binding.listeners):
            usable = (bound for bound in binding.listeners if bound.is_usable)
            yield from (_label(each.route.entry) for bound in usable for each in bound.attachments)


def _redirecting_gateways(findings: Findings) -> Iterator[str]:
    entries = findings.store.config_entries
    for binding in _bindings(findings):
        stored = entries.of_type(GatewayPolicyConfigEntry, binding.gateway.name).value
        policy = stored or GatewayPolicyConfigEntry()
        by_port = ports.listeners_by_port(binding)
        if any(any(ports.redirect_table(by_port, port, policy).values()) for port in by_port):
            yield _label(binding.gateway)


def _sets_server_header(proxy: c.ProxyConfigEntry | ConnectProxyConfig) -> bool:
    return any(
        value and key.lower() in _SERVER_HEADER for key, value in (proxy.config or {}).items()
    )


def _invalid_entries(findings: Findings) -> Iterator[str]:
    for kind in EDGE_KINDS:
        yield from d.entries_where(kind, lambda entry: any(entry.problems()))(findings)


EDGE_DIFFERENCES = (
    Difference("A route's prefix matches whole segments", _rules_where(edge_routes.has_prefix)),
    Difference(
        "Matches have the precedence of the Gateway API",
        _on_listeners(edge_routes.reordered_routes),
    ),
    Difference(
        "Only the first condition for a header or a parameter counts",
        _rules_where(edge_routes.repeats_a_name),
    ),
    Difference(
        "Hostnames match as in the Gateway API",
        d.either(_routes_where(_has_other_hostnames), _on_listeners(edge_routes.fallback_routes)),
    ),
    Difference("The port in a request's Host is ignored", _on_listeners(_routes_with_hostnames)),
    Difference(
        "A backend that is written with weight 0 gets no requests",
        _rules_where(edge_routes.may_have_no_weight),
    ),
    Difference("A rewrite replaces whole segments", _rules_where(edge_routes.rewrites_differently)),
    Difference(
        "An inverted condition also takes requests without the header",
        _rules_where(edge_routes.inverts_a_value),
    ),
    Difference(
        "ExtAuthz is enforced, and denies requests without an authorizer",
        _on_listeners(_routes_with_authorization),
    ),
    Difference("A backend's service-router applies", _routes_where(_has_router)),
    Difference(
        "Some routes cannot be combined with a backend's router",
        _routes_where(_defeats_router),
        is_obstacle=True,
    ),
    Difference("Routes to http2 and grpc services are served", _backends_with("http2", "grpc")),
    Difference(
        "TLS listeners offer HTTP/2",
        _on_listeners(lambda bound: _all_routes(bound) if bound.certificates else ()),
    ),
    Difference("An invalid backend fails only its share", _on_listeners(_failing_routes)),
    Difference(
        "A listener with TLS settings needs a certificate",
        d.entries_where(c.API_GATEWAY, _has_tls_without_certificates),
        is_obstacle=True,
    ),
    Difference(
        "An unknown server name gets the listener's first certificate",
        d.entries_where(c.API_GATEWAY, _has_several_certificates),
    ),
    Difference("A missing certificate affects only its listener", _beside_missing_certificates),
    Difference(
        "Invalid routes, gateways and certificates are refused", _invalid_entries, is_obstacle=True
    ),
    Difference(
        "An API gateway passes Server on",
        d.either(
            d.entries_where("proxy-defaults", _sets_server_header),
            d.services_where(lambda service: _sets_server_header(service.proxy)),
        ),
    ),
    Difference("DNS has no names below api-gateway.consul", d.entries_where(c.API_GATEWAY)),
    Difference("An API gateway limits slow and idle visitors", _on_listeners(_all_routes)),
    Difference(
        "API and ingress gateways believe forwarding headers only from trusted proxies",
        d.either(
            _on_listeners(_all_routes),
            d.entries_where(
                c.INGRESS_GATEWAY,
                lambda entry: any(row.protocol != "tcp" for row in entry.listeners or ()),
            ),
        ),
    ),
    Difference("A host that is routed only with TLS is redirected to HTTPS", _redirecting_gateways),
    Difference(
        "A read-only token does not get a certificate's private key",
        d.with_acls(d.entries_where(c.INLINE_CERTIFICATE)),
    ),
)
