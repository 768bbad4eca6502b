"""Decides which routes and certificates each listener of an API gateway serves (docs/design/calls.md).

The rules are those of the Kubernetes Gateway API for attaching routes. The result depends on no
stored status, so proxies, the leader and diagnoses reach it independently. `conditions` reports it
in Consul's terms, and `precedence` orders the routes of one listener.
"""

from collections.abc import Container, Iterable, Mapping
from copy import replace
from dataclasses import dataclass, field

from proconsul.domain.mesh.config_entries.api_gateway import (
    API_GATEWAY,
    APIGatewayConfigEntry,
    APIGatewayListener,
)
from proconsul.domain.mesh.config_entries.certificates import INLINE_CERTIFICATE
from proconsul.domain.mesh.config_entries.http_route import (
    HTTP_ROUTE,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
)
from proconsul.domain.mesh.config_entries.intention_permissions import (
    provider_names,
)
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.domain.mesh.config_entries.tcp_route import TCP_ROUTE, TCPRouteConfigEntry
from proconsul.domain.mesh.edge.hostnames import hostname_covers, listener_pattern
from proconsul.domain.mesh.edge.routers import RouterConditions, RouterConflict, find_conflicts

RouteEntry = HTTPRouteConfigEntry | TCPRouteConfigEntry

LISTENER_PROTOCOLS = {HTTP_ROUTE: "http", TCP_ROUTE: "tcp"}
BACKEND_PROTOCOLS = {HTTP_ROUTE: ("http", "http2", "grpc"), TCP_ROUTE: ("tcp",)}
_STRICTNESS = {False: 0, None: 1, True: 2}
"""A rule skips the authorizers, asks those that exist, or demands one."""


@dataclass(frozen=True, slots=True)
class Referents:
    """What is known about the things that gateways and routes refer to."""

    protocols: Mapping[str, str]
    """The protocol of each backend's discovery chain. A backend that is absent is invalid."""
    certificates: Container[tuple[str, str]] = ()
    """The (kind, name) of the certificates that exist."""
    jwt_providers: Container[str] = ()
    routers: Mapping[str, RouterConditions] = field(default_factory=dict)
    """By backend. Proxies omit them, because they meet the conflicts as they translate."""


@dataclass(frozen=True, slots=True)
class CheckedRoute:
    """A route, and what is wrong with it on any gateway."""

    entry: RouteEntry
    """It has the weights by which requests are served, so it is not for writing back."""
    problem: str | None
    """Why a write of the entry would be refused. Only Consul can have stored such an entry."""
    invalid_backends: frozenset[str]
    """Their share of the requests gets status 500."""
    missing_jwt_providers: frozenset[str]
    """They verify no token."""
    conflicts: tuple[RouterConflict, ...] = ()
    default_authorization: bool | None = None
    """The `ExtAuthz.Enabled` of the gateway to which it is bound."""

    @property
    def authorizations(self) -> set[bool | None]:
        """The results of `HTTPRouteRule.authorization` for its rules."""
        rules = self.entry.rules if isinstance(self.entry, HTTPRouteConfigEntry) else None
        return {rule.authorization(self.default_authorization) for rule in rules or ()}

    @property
    def valid_backends(self) -> list[str]:
        """The sorted names of the services that the route can reach. An invalid route reaches none."""
        return [] if self.problem else sorted(backends_of(self.entry) - self.invalid_backends)

    @property
    def can_attach(self) -> bool:
        """True if listeners take the route. Without a backend, only HTTP can respond with an error."""
        if self.problem:
            # Requests that need a JWT must fail, and not reach a wider route without one.
            return bool(self.entry.jwt_providers())
        return self.entry.KIND == HTTP_ROUTE or bool(self.valid_backends)


@dataclass(frozen=True, slots=True)
class Attachment:
    """A route on one listener."""

    route: CheckedRoute
    hostnames: tuple[str, ...]
    """The hosts that both accept, in lower case: names, "*.suffix" or "*". It is never empty."""


@dataclass(frozen=True, slots=True)
class ListenerBinding:
    """What one listener serves."""

    listener: APIGatewayListener
    attachments: tuple[Attachment, ...]
    """Sorted by the route's name."""
    certificates: tuple[ResourceReference, ...]
    """Those that exist, in the listener's order."""
    missing_certificates: tuple[ResourceReference, ...]
    missing_jwt_providers: frozenset[str]

    @property
    def is_conflicted(self) -> bool:
        """True if several routes claim a TCP listener, which cannot tell their connections apart."""
        return self.listener.protocol == "tcp" and len(self.attachments) > 1

    @property
    def lacks_certificate(self) -> bool:
        """True if the listener has TLS, and none of its certificates exists."""
        tls = self.listener.tls
        return tls.is_enabled and not (self.certificates or tls.sds_source)

    @property
    def is_usable(self) -> bool:
        """False if the listener must stay closed: it is conflicted, or has TLS and no certificate."""
        return not self.is_conflicted and not self.lacks_certificate


@dataclass(frozen=True, slots=True)
class GatewayBinding:
    """What one gateway serves. `listeners` has all of the entry's listeners, in its order."""

    gateway: APIGatewayConfigEntry
    listeners: tuple[ListenerBinding, ...]

    @property
    def backends(self) -> set[str]:
        """The services that the gateway can send calls to."""
        return {
            backend
            for binding in self.listeners
            if binding.is_usable
            for attachment in binding.attachments
            for backend in attachment.route.valid_backends
        }


def bind_gateway(
    gateway: APIGatewayConfigEntry, routes: Iterable[RouteEntry], referents: Referents
) -> GatewayBinding:
    """Binds a gateway. `routes` may be in any order, and may include those of other gateways."""
    own = (route for route in routes if gateway.name in gateways_of(route))
    return bind_checked(gateway, [check_route(route, referents) for route in own], referents)


def bind_checked(
    gateway: APIGatewayConfigEntry, routes: Iterable[CheckedRoute], referents: Referents
) -> GatewayBinding:
    """Binds a gateway to routes that the caller has already checked."""
    checked = list(routes)
    if switch := gateway.ext_authz:
        checked = [replace(route, default_authorization=switch.enabled) for route in checked]
    attachable = [route for route in checked if route.can_attach]
    invalid = [route for route in checked if not route.can_attach]
    own = (route for route in attachable if gateway.name in gateways_of(route.entry))
    if invalid:
        # As with a JWT, their requests must not reach a wider rule that asks less of the authorizer.
        ranks = (_STRICTNESS[setting] for route in own for setting in route.authorizations)
        laxest = min(ranks, default=_STRICTNESS[True])
        attachable += (
            route
            for route in invalid
            if any(_STRICTNESS[setting] > laxest for setting in route.authorizations)
        )
    attachable.sort(key=lambda route: route.entry.name)
    listeners = (
        _bind_listener(gateway.name, listener, attachable, referents)
        for listener in gateway.effective_listeners()
    )
    return GatewayBinding(gateway, tuple(listeners))


def check_route(route: RouteEntry, referents: Referents) -> CheckedRoute:
    """Validates a route and resolves its references to backends and JWT providers."""
    protocols = BACKEND_PROTOCOLS[route.KIND]
    if isinstance(route, HTTPRouteConfigEntry):
        route = with_served_weights(route)
    return CheckedRoute(
        entry=route,
        problem=next(route.problems(), None),
        invalid_backends=frozenset(
            name for name in backends_of(route) if referents.protocols.get(name) not in protocols
        ),
        missing_jwt_providers=_missing_providers(route.jwt_providers(), referents),
        conflicts=tuple(find_conflicts(route, referents.routers))
        if isinstance(route, HTTPRouteConfigEntry)
        else (),
    )


def with_served_weights(route: HTTPRouteConfigEntry) -> HTTPRouteConfigEntry:
    """Returns the route in which a rule's only backend has a positive weight.

    Consul 2.0.4 stores an omitted weight as 0. It sends all requests to such a backend if it is alone, and
    none if there are several.
    """

    def served(rule: HTTPRouteRule) -> HTTPRouteRule:
        if not rule.services or len(rule.services) > 1 or rule.services[0].weight:
            return rule
        return replace(rule, services=[replace(rule.services[0], weight=1)])

    rules = route.rules and list(map(served, route.rules))
    return route if rules == route.rules else replace(route, rules=rules)


def backends_of(route: RouteEntry) -> set[str]:
    """Returns the names of all services that a route mentions."""
    if isinstance(route, TCPRouteConfigEntry):
        return {service.name for service in route.services or ()}
    return {service.name for rule in route.rules or () for service in rule.services or ()}


def gateways_of(route: RouteEntry) -> set[str]:
    """Returns the names of the gateways that a route has as parents."""
    return {parent.name for parent in route.parents or () if parent.kind in ("", API_GATEWAY)}


def listener_providers(listener: APIGatewayListener) -> set[str]:
    """Returns the names of the JWT providers in a listener's policies."""
    return {name for jwt in listener.jwt_requirements() for name in provider_names(jwt)}


def selects(parent: ResourceReference, gateway: str, listener: APIGatewayListener) -> bool:
    """Returns True if a route's parent names this listener, or the whole of its gateway."""
    return (
        parent.kind in ("", API_GATEWAY)
        and parent.name == gateway
        and parent.section_name in ("", listener.name)
    )


def shared_hostnames(listener: APIGatewayListener, route: RouteEntry) -> tuple[str, ...]:
    """Returns the sorted intersection of their hostnames. It is empty if their protocols differ."""
    if listener.route_protocol != LISTENER_PROTOCOLS[route.KIND]:
        return ()
    accepted = listener_pattern(listener)
    if isinstance(route, TCPRouteConfigEntry) or not route.hostnames:
        return (accepted,)
    shared = set()
    for hostname in map(str.lower, route.hostnames):
        if hostname_covers(accepted, hostname):
            shared.add(hostname)
        elif hostname_covers(hostname, accepted):
            shared.add(accepted)
    return tuple(sorted(shared))


def _bind_listener(
    gateway: str, listener: APIGatewayListener, routes: list[CheckedRoute], referents: Referents
) -> ListenerBinding:
    attachments = tuple(
        Attachment(route, hostnames)
        for route in routes
        if any(selects(parent, gateway, listener) for parent in route.entry.parents or ())
        and (hostnames := shared_hostnames(listener, route.entry))
    )
    named = dict.fromkeys(
        ResourceReference(certificate.kind or INLINE_CERTIFICATE, certificate.name)
        for certificate in listener.tls.certificates or ()
    )
    existing = tuple(each for each in named if (each.kind, each.name) in referents.certificates)
    return ListenerBinding(
        listener=listener,
        attachments=attachments,
        certificates=existing,
        missing_certificates=tuple(each for each in named if each not in existing),
        missing_jwt_providers=_missing_providers(listener_providers(listener), referents),
    )


def _missing_providers(names: Iterable[str], referents: Referents) -> frozenset[str]:
    return frozenset(name for name in names if name not in referents.jwt_providers)
