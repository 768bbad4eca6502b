"""Follows one request through a gateway, with the tables from which its Envoy is configured.

The steps name the route and the rule, but no value of a match, which may be a secret. There is no I/O here.
"""

import re
from collections.abc import Iterator, Sequence
from copy import replace

from proconsul.domain.diagnosis.causes import edge as causes
from proconsul.domain.diagnosis.edge_summary import (
    BackendShare,
    EdgeFault,
    EdgeStep,
    EdgeTrace,
    UrlRequest,
)
from proconsul.domain.diagnosis.findings import Cause
from proconsul.domain.golang.regexp import RegexpError
from proconsul.domain.mesh.config_entries.api_gateway import API_GATEWAY
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.config_entries.http_route import HTTPService
from proconsul.domain.mesh.config_entries.intention_permissions import provider_names
from proconsul.domain.mesh.config_entries.kinds import JWT_PROVIDER
from proconsul.domain.mesh.config_entries.route_policy import RoutePolicyConfigEntry
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.edge.binding import CheckedRoute, ListenerBinding, gateways_of
from proconsul.domain.mesh.edge.hostnames import listener_pattern, most_specific, patterns_for
from proconsul.domain.mesh.edge.lookalikes import with_lookalikes
from proconsul.domain.mesh.edge.ports import (
    UNREDIRECTED_PATH,
    listeners_by_port,
    redirect_of,
    redirect_table,
    scheme_of,
)
from proconsul.domain.mesh.edge.precedence import (
    Candidate,
    EdgeRequest,
    find_candidate,
    route_table,
)
from proconsul.domain.mesh.edge.protection import (
    chain_of,
    demanding_nodes,
    describe_block,
    protected_services,
)
from proconsul.domain.mesh.edge.published import is_published
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.domain.mesh.spellings import UNUSUAL_PATH, fits
from proconsul.mesh.edge.inspection.certificates import certificate_step
from proconsul.mesh.edge.inspection.faults import (
    authorizer_fault,
    entry_fault,
    protocol_fault,
    provider_fault,
    route_faults,
)
from proconsul.mesh.edge.inspection.state import BoundEdge, declared_hosts
from proconsul.util.listing import some_names

_ESCAPED_SLASH = re.compile(r"(?i)%2f|%5c")


def trace_request(state: BoundEdge, gateway: str, request: UrlRequest) -> EdgeTrace:
    """Returns the steps up to the backends, or up to the response that the gateway sends itself."""
    tracer = _Tracer(state, gateway)
    candidate = tracer.follow(request)
    policy_steps = _policy_steps(state, gateway, candidate, request) if candidate else ()
    return EdgeTrace(
        gateway=gateway,
        steps=(*tracer.steps, *policy_steps),
        requests=tuple(tracer.requests),
        backends=tuple(_shares(state, gateway, candidate, request.path)) if candidate else (),
        knows_host=any(
            gateway in gateways_of(route.entry) for route in _routes_for(state, request.host)
        ),
    )


class _Tracer:
    """Collects the steps of one request, and of the one to which it is redirected."""

    def __init__(self, state: BoundEdge, gateway: str) -> None:
        self._state = state
        self._gateway = gateway
        binding = state.bindings.get(gateway)
        self._ports = listeners_by_port(binding) if binding else {}
        self._policy = state.get(GatewayPolicyConfigEntry, gateway) or GatewayPolicyConfigEntry()
        self.steps: list[EdgeStep] = []
        self.requests: list[UrlRequest] = []

    def follow(self, request: UrlRequest) -> Candidate | None:
        """Returns the match that takes the request to backends. Otherwise the last step has a fault."""
        listeners = self._ports.get(request.port, ())
        if not listeners or scheme_of(listeners[0]) != request.scheme:
            known = some_names(
                [f"{scheme_of(rows[0])} on {port}" for port, rows in self._ports.items()]
            )
            reason = f"has no {request.scheme} listener on port {request.port}"
            self._fail("listener", causes.NO_LISTENER, reason + (known and f", but {known}"))
            return None
        by_hostname = {listener_pattern(bound.listener): bound for bound in listeners}
        bound = by_hostname.get(most_specific(by_hostname, request.host), listeners[0])
        self.requests.append(request)
        reason = (
            f"{self._gateway}/{bound.listener.name} takes {request.scheme} on port {request.port}."
        )
        self.steps.append(EdgeStep("listener", reason))
        if request.scheme == "https":
            self.steps.append(certificate_step(self._state, self._gateway, bound, request.host))
        if not bound.is_usable:
            return None
        if port := self._redirect(request):
            return self.follow(replace(request, scheme="https", port=port))
        return self._match(listeners, request)

    def _redirect(self, request: UrlRequest) -> int:
        """Returns the port of the listener that gets the client's next request, or 0."""
        policy = self._policy
        # `RedirectPort` belongs to a load balancer in front of that listener.
        table = redirect_table(self._ports, request.port, replace(policy, redirect_port=0))
        port = redirect_of(table, request.host)
        if not port or request.path.startswith(UNREDIRECTED_PATH):
            return 0
        reason = f"Status 308 sends the client to HTTPS on port {policy.redirect_port or port}."
        self.steps.append(EdgeStep("redirect", reason))
        return port

    def _match(self, listeners: Sequence[ListenerBinding], request: UrlRequest) -> Candidate | None:
        if _may_be_changed(request, self._policy):
            reason = "has a policy that may refuse or change this path, or `_` in a header"
            self._fail("route", causes.NOT_EVALUATED, reason)
            return None
        routed = _as_routed(request)
        limited = self._state.limited_routes()
        try:
            candidate = find_candidate(with_lookalikes(route_table(listeners), limited), routed)
        except RegexpError:
            self._fail("route", causes.NOT_EVALUATED, "has a very large regular expression")
            return None
        if candidate is None:
            self._explain_miss(routed)
            return None
        route = candidate.route
        if candidate.is_lookalike:
            reason = f"responds with 404 to another spelling of a request that {route.entry.name} protects"
            self._fail("route", causes.OTHER_SPELLING, reason)
            return None
        if route.problem or not any(service.weight for service in candidate.rule.services or ()):
            reason = (
                "takes the request and responds with 500, because it is invalid or has no backend"
            )
            self.steps.append(
                EdgeStep("route", fault=entry_fault(causes.INVALID_ROUTE, route.entry, reason))
            )
            return None
        self.steps.append(EdgeStep("route", _describe(candidate, routed)))
        return candidate

    def _explain_miss(self, request: EdgeRequest) -> None:
        """Blames a route for the host that is not attached, if there is one."""
        listeners = self._state.listeners(self._gateway)
        attached = {row.route.entry.name for bound in listeners for row in bound.attachments}
        routes = _routes_for(self._state, request.host)
        detached = (route for route in routes if route.entry.name not in attached)
        faults = (fault for route in detached for fault in route_faults(self._state, route))
        if fault := next(faults, None):
            self.steps.append(EdgeStep("route", fault=fault))
        target = f"{request.method} {request.host}{request.path}"
        reason = f"responds with 404, because no route on this port matches {target}"
        names = some_names([route.entry.name for route in routes])
        self._fail(
            "route",
            causes.NO_ROUTE,
            reason + (names and f". The routes for this host are: {names}"),
        )

    def _fail(self, hop: str, cause: Cause, predicate: str) -> None:
        reason = f"the API gateway {self._gateway} {predicate}"
        self.steps.append(
            EdgeStep(hop, fault=EdgeFault.of(cause, API_GATEWAY, self._gateway, reason))
        )


def _routes_for(state: BoundEdge, host: str) -> list[CheckedRoute]:
    """Returns the routes of any gateway that name the host, or a wildcard for it."""
    patterns = set(patterns_for(host))
    return [route for route in state.routes if patterns.intersection(declared_hosts(route))]


def _may_be_changed(request: UrlRequest, policy: GatewayPolicyConfigEntry) -> bool:
    slashes = policy.path_with_escaped_slashes_action
    if slashes.startswith("UNESCAPE") and fits(UNUSUAL_PATH, request.path):
        return True
    if slashes == "REJECT_REQUEST" and _ESCAPED_SLASH.search(request.path):
        return True
    keeps_underscores = policy.headers_with_underscores_action in ("", "ALLOW")
    return not keeps_underscores and any("_" in name for name in request.headers or ())


def _as_routed(request: UrlRequest) -> EdgeRequest:
    parameters = (pair.partition("=") for pair in reversed(request.query.split("&")))
    query = {name: value for name, _, value in parameters if name}
    return EdgeRequest(
        host=request.host,
        path=request.path,
        method=request.method,
        headers=request.headers or {},
        query=query,
        query_string=request.query,
    )


def _describe(candidate: Candidate, request: EdgeRequest) -> str:
    match = candidate.match
    conditions = [
        f"path ({match.path.match})",
        *(["method"] if match.method else ()),
        *(f"header {row.name}" + " (inverted)" * bool(row.invert) for row in match.headers or ()),
        *(f"parameter {parameter.name}" for parameter in match.query or ()),
    ]
    return (
        f"Rule {candidate.rule_index + 1} of the http-route {candidate.route.entry.name} takes"
        f" {request.method} {request.path} by its {', '.join(conditions)}."
    )


def _policy_steps(
    state: BoundEdge, gateway: str, candidate: Candidate, request: UrlRequest
) -> Iterator[EdgeStep]:
    route = candidate.route.entry
    policy = state.get(RoutePolicyConfigEntry, route.name)
    if policy and (limit := policy.rate_limit):
        amounts = {"in all": limit.requests, "per client": limit.requests_per_client}
        allowed = " and ".join(f"{amount} {scope}" for scope, amount in amounts.items() if amount)
        reason = (
            f"Each instance admits {allowed} in {limit.interval_s} s. Further requests get 429."
        )
        yield EdgeStep("rate-limit", reason)
    if providers := sorted(provider_names(required_token(candidate.listener, candidate.rule))):
        fault = provider_fault(route, providers)
        if existing := [name for name in providers if state.find(JWT_PROVIDER, name)]:
            fault = entry_fault(causes.NEEDS_JWT, route, f"needs a JWT of {' or '.join(existing)}")
        yield EdgeStep("jwt", fault=fault)
    if state.has_authorizer(gateway):
        reason = (
            "ExtAuthz is off, so the external authorizer is not asked."
            if candidate.skips_authorizer
            else "An external authorizer decides about the request. It was not asked here."
        )
        yield EdgeStep("authorizer", reason)
    elif candidate.demands_authorizer(_as_routed(request)):
        yield EdgeStep("authorizer", fault=authorizer_fault(route, gateway))


def _shares(
    state: BoundEdge, gateway: str, candidate: Candidate, path: str
) -> Iterator[BackendShare]:
    services = [service for service in candidate.rule.services or () if service.weight]
    total = sum(service.weight for service in services)
    for service in services:
        step = EdgeStep(
            "backend", f"{service.name} gets {100 * service.weight / total:.3g}% of these requests."
        )
        if service.name in candidate.route.invalid_backends:
            step = EdgeStep("backend", fault=protocol_fault(candidate.route.entry, [service.name]))
        elif fault := _routing_fault(state, gateway, candidate, service.name):
            step = EdgeStep("backend", fault=fault)
        yield BackendShare(
            service.name, step, "" if _may_rewrite(state, candidate, service) else path
        )


def _may_rewrite(state: BoundEdge, candidate: Candidate, backend: HTTPService) -> bool:
    router = ChainEntries.of(state.find).router(backend.name)
    routes = (router and router.routes) or ()
    return bool(backend.filters.url_rewrite or candidate.rule.filters.url_rewrite) or any(
        route.destination and route.destination.prefix_rewrite for route in routes
    )


def _routing_fault(
    state: BoundEdge, gateway: str, candidate: Candidate, backend: str
) -> EdgeFault | None:
    """Returns why some or all requests for a valid backend get status 500 or 403."""
    place = (candidate.rule_index, candidate.match_index, backend)
    for conflict in candidate.route.conflicts:
        if (conflict.rule_index, conflict.match_index, conflict.backend) == place:
            return entry_fault(causes.BACKEND_ROUTING, candidate.route.entry, conflict.describe())
    protected = protected_services(state.listeners(gateway))
    if protected or is_published(candidate.route.entry):
        chain = chain_of(backend, ChainEntries.of(state.find), state.datacenter)
        if predicate := describe_block(candidate, chain, protected):
            return entry_fault(causes.BACKEND_ROUTING, candidate.route.entry, predicate)
        if demanding_nodes(candidate, chain, protected) and not state.has_authorizer(gateway):
            return authorizer_fault(candidate.route.entry, gateway)
    return None
