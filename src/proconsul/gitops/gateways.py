"""Follows a visitor's call through an API gateway or an ingress gateway, to the services that admit it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from functools import cached_property

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.domain.catalog.types import API_GATEWAY
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.gateway_policy import (
    GATEWAY_POLICY,
    GatewayPolicyConfigEntry,
)
from proconsul.domain.mesh.config_entries.http_route import HTTPFilters, HTTPMatch
from proconsul.domain.mesh.config_entries.ingress_gateway import IngressListener
from proconsul.domain.mesh.discovery_chain.graph import ChainError
from proconsul.domain.mesh.discovery_chain.types import ChainEntries, CompiledDiscoveryChain
from proconsul.domain.mesh.edge import protection
from proconsul.domain.mesh.edge.binding import ListenerBinding, bind_checked, check_route
from proconsul.domain.mesh.edge.derived import gateway_referents, route_referents
from proconsul.domain.mesh.edge.hostnames import most_specific
from proconsul.domain.mesh.edge.precedence import Candidate, route_table
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.gitops.access import AccessRules, MeshCaller
from proconsul.gitops.calls import SymbolicCall, SymbolicRequest

_ANY_DATACENTER = "any"
"""The services in a chain are the same in all datacenters."""


class _Backends:
    """The discovery chains behind one gateway."""

    def __init__(self, rules: AccessRules, gateway: str) -> None:
        self._rules = rules
        self._caller = MeshCaller(gateway)
        self._chains: dict[str, CompiledDiscoveryChain | None] = {}

    def chain(self, backend: str) -> CompiledDiscoveryChain | None:
        """Returns None if the chain is broken."""
        if backend not in self._chains:
            entries = ChainEntries.of(self._rules.find)
            try:
                self._chains[backend] = protection.chain_of(backend, entries, _ANY_DATACENTER)
            except ChainError:
                self._chains[backend] = None
        return self._chains[backend]

    def reached(
        self, backend: str, request: SymbolicRequest, forbidden: Container[str] = ()
    ) -> Iterator[str]:
        """Yields each service to which a split or a failover may lead, and which admits the request."""
        if (chain := self.chain(backend)) is None:
            return
        nodes = chain.nodes or {}
        pending = [chain.start_node]
        for route in nodes[chain.start_node].routes or ():
            definition = route.definition or kinds.ServiceRoute()
            http = definition.match.http if definition.match else None
            if http is None or _route_matches(http, request):
                request = _after_router(definition, request)
                pending = [route.next_node]
                break
        targets = protection.resolver_targets(chain)
        for key in pending:  # It grows meanwhile.
            pending += [split.next_node for split in nodes[key].splits or () if split.weight]
            for target in () if key in forbidden else targets.get(key, ()):
                if target.peer or target.external:  # Our intentions do not apply there.
                    yield f"{target.service} in {target.peer or target.sni}"
                elif self._rules.admits(target.service, self._caller, request):
                    yield target.service


def _route_matches(http: kinds.ServiceRouteHTTPMatch, request: SymbolicRequest) -> bool:
    paths = (http.path_exact, http.path_prefix, http.path_regex)
    conditions = (*(http.header or ()), *(http.query_param or ()))
    return (
        request.has_path(*paths, in_any_spelling=bool(http.case_insensitive))
        and request.has_method(http.methods)
        and all(map(request.has_header, conditions))
    )


def _after_router(route: kinds.ServiceRoute, request: SymbolicRequest) -> SymbolicRequest:
    destination = route.destination or kinds.ServiceRouteDestination()
    if destination.prefix_rewrite:
        request = request.rewritten((route.match, destination.prefix_rewrite))
    if destination.request_headers:
        request = request.with_headers(destination.request_headers)
    return request


class EdgeSite:
    """One hostname of an API gateway. A wildcard stands for the hosts that nothing else names."""

    def __init__(self, rules: AccessRules, gateway: str, host: str) -> None:
        self._rules = rules
        self._gateway = gateway
        self._host = host
        self._backends = _Backends(rules, gateway)
        self._candidates: dict[int, list[Candidate]] = {}

    @cached_property
    def _listeners(self) -> Sequence[ListenerBinding]:
        find = self._rules.find
        entry = find(kinds.API_GATEWAY, self._gateway)
        if entry is None or entry.name != self._gateway:
            return ()
        routes = (*self._rules.all(kinds.HTTP_ROUTE), *self._rules.all(kinds.TCP_ROUTE))
        checked = (check_route(row, route_referents(row, find, _ANY_DATACENTER)) for row in routes)
        return bind_checked(entry, checked, gateway_referents(entry, find)).listeners

    @cached_property
    def _protected(self) -> protection.ProtectedServices:
        return protection.protected_services(self._listeners)

    def reached(self, call: SymbolicCall) -> set[str]:
        """Returns the services that the call may reach."""
        by_port = defaultdict(list)
        for bound in self._listeners:
            by_port[bound.listener.port].append(bound)
        port = next((port for port in by_port if call.equals("port", port)), 0)
        first = next((bound for bound in by_port[port] if bound.is_usable), None)
        if first is None or call.holds("TLS") != first.listener.tls.is_enabled:
            return set()
        request = SymbolicRequest(call)
        if first.listener.route_protocol != "http":
            if not self._rules.passes_guards(self._gateway, API_GATEWAY, call, is_http=False):
                return set()
            backends = (name for row in first.attachments for name in row.route.valid_backends)
            return {
                name for backend in backends for name in self._backends.reached(backend, request)
            }
        if port not in self._candidates:
            table = route_table(by_port[port])
            self._candidates[port] = table.get(most_specific(table, self._host), [])
        candidate = _matching_candidate(self._candidates[port], request)
        if candidate is None or not _passes_policy(self._rules, self._gateway, call):
            return set()
        usable = [bound.listener for bound in by_port[port] if bound.is_usable]
        return set(self._through(candidate, request)) if candidate.listener in usable else set()

    def _through(self, candidate: Candidate, request: SymbolicRequest) -> Iterator[str]:
        if not self._rules.passes_guards(
            self._gateway,
            API_GATEWAY,
            request.call,
            is_http=True,
            authorization=candidate.authorization,
        ):
            return
        required = required_token(candidate.listener, candidate.rule)
        if required and not self._rules.has_token(required, request.call):
            return
        request = _filtered(request, candidate.rule.filters, candidate.match)
        for row in candidate.rule.services or ():
            chain = self._backends.chain(row.name)
            if chain and row.weight and row.name in candidate.route.valid_backends:
                forbidden = protection.forbidden_nodes(candidate, chain, self._protected)
                changed = _filtered(request, row.filters, candidate.match)
                yield from self._backends.reached(row.name, changed, forbidden)


def _matching_candidate(
    candidates: Sequence[Candidate], request: SymbolicRequest
) -> Candidate | None:
    """Returns None for status 404, which another spelling of a protected rule gets, too (ADR 78)."""
    for at, candidate in enumerate(candidates):
        if _rule_matches(candidate.match, request, in_any_spelling=False):
            services = protection.services_of(candidate)
            bypasses = (
                protection.lacks_protection(candidate, other)
                and not services.isdisjoint(protection.services_of(other))
                and _rule_matches(other.match, request, in_any_spelling=True)
                for other in candidates[:at]
            )
            return None if any(bypasses) else candidate
    return None


def _rule_matches(match: HTTPMatch, request: SymbolicRequest, *, in_any_spelling: bool) -> bool:
    value = match.path.value
    paths = {
        "exact": [(value, "", "")],
        "regex": [("", "", value)],
        "prefix": [("", f"{value}/", ""), (value, "", "")],
    }[match.path.match]
    conditions = [("header", row) for row in match.headers or ()]
    conditions += [("query", row) for row in match.query or ()]
    return (
        any(request.has_path(*path, in_any_spelling=in_any_spelling) for path in paths)
        and request.has_method(
            [match.method] if match.method else None, in_any_spelling=in_any_spelling
        )
        and all(
            not request.has_header((place, replace(row, invert=UNSET)))
            if row.invert
            else request.has_header((place, row), in_any_spelling=in_any_spelling)
            for place, row in conditions
        )
    )


def _filtered(request: SymbolicRequest, filters: HTTPFilters, match: HTTPMatch) -> SymbolicRequest:
    if filters.url_rewrite and filters.url_rewrite.path:
        request = request.rewritten((match.path, filters.url_rewrite.path))
    return request.with_headers(filters.headers) if filters.headers else request


def _passes_policy(rules: AccessRules, gateway: str, call: SymbolicCall) -> bool:
    """A gateway's policy redirects or rejects some requests."""
    policy = rules.find(GATEWAY_POLICY, gateway) or GatewayPolicyConfigEntry()
    actions = (policy.headers_with_underscores_action, policy.path_with_escaped_slashes_action)
    if call.holds("is unusual") and not call.holds("passes", actions):
        return False
    return call.holds("TLS") or call.holds(policy.redirect_to_https, policy.trusted_proxies or None)


class IngressEntrance:
    """One service that an ingress gateway may name."""

    def __init__(self, rules: AccessRules, gateway: str, service: str) -> None:
        self._rules = rules
        self._gateway = gateway
        self._service = service
        self._backends = _Backends(rules, gateway)

    def reached(self, call: SymbolicCall) -> set[str]:
        """Returns the services that the call may reach."""
        entry = self._rules.find(kinds.INGRESS_GATEWAY, self._gateway)
        for listener in entry.listeners or () if entry else ():
            if call.equals("port", listener.port):
                tls = entry.tls.overridden(listener.tls)
                if call.holds("TLS") == bool(tls.enabled or tls.sds) and self._selects_service(
                    listener, call
                ):
                    return set(self._backends.reached(self._service, SymbolicRequest(call)))
        return set()

    def _selects_service(self, listener: IngressListener, call: SymbolicCall) -> bool:
        rows = {row.name: row for row in listener.services or ()}
        own = rows.get(self._service)
        if listener.protocol == "tcp":
            return own is not None
        chain = self._backends.chain(self._service)
        if not (own or (kinds.WILDCARD in rows and chain and chain.protocol == listener.protocol)):
            return False
        hosts = (own and own.hosts) or [f"{self._service}.ingress.consul"]
        matched = [_host_rank(host) for host in hosts if _has_host(call, host)]
        others = (host for row in rows.values() if row is not own for host in row.hosts or ())
        return (
            bool(matched)
            and not any(
                _host_rank(host) < min(matched) and _has_host(call, host) for host in others
            )
            and _passes_policy(self._rules, self._gateway, call)
        )


def _has_host(call: SymbolicCall, pattern: str) -> bool:
    backwards = pattern.lower()[::-1]
    if pattern.startswith("*"):
        return call.starts("host", backwards[:-1])
    return call.equals("host", backwards)


def _host_rank(pattern: str) -> tuple[bool, int]:
    return pattern.startswith("*"), -len(pattern)
