"""Turns the HTTP routes of an API gateway into Envoy's virtual hosts.

Each `http-route` is translated on its own, and again only when it or one of its backends changes. If a
route cannot be translated, its requests get status 500. They never fall through to another route,
which might not demand the same token.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from itertools import chain

from envoy.config.route.v3.route_components_pb2 import Route, VirtualHost
from msgspec import structs

from proconsul.domain.golang.regexp import RegexpError
from proconsul.domain.mesh.config_entries.api_gateway import (
    APIGatewayListener,
    APIGatewayTLSConfiguration,
)
from proconsul.domain.mesh.config_entries.http_route import HTTPService
from proconsul.domain.mesh.edge.binding import CheckedRoute, ListenerBinding
from proconsul.domain.mesh.edge.precedence import Candidate, RouteTable, candidates_of, route_table
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.edge.backends import ALL_REQUESTS, backend_routes, divide, limit_to_share
from proconsul.mesh.envoy.edge.matches import path_sets, route_match
from proconsul.mesh.envoy.edge.policies import (
    RouteInputs,
    apply_policy,
    preflight_routes,
    token_settings,
)
from proconsul.mesh.envoy.names import UNREACHED_HEADER
from proconsul.mesh.envoy.resources import (
    RESOURCE_BYTES_MAX,
    ResourceTooLargeError,
    encode,
    within_limit,
)

__all__ = ["RouteInputs", "virtual_hosts"]


@dataclass(slots=True)
class _Translation:
    """Envoy's routes for one `http-route` on one listener."""

    routes: dict[tuple[int, int], bytes] = field(default_factory=dict)
    """By the indexes of the rule and the match: an encoded virtual host that has only routes."""
    failed_backends: dict[str, str] = field(default_factory=dict)
    """The reason for each service."""

    def of(self, candidate: Candidate) -> bytes:
        """Returns the routes of one match."""
        return self.routes[candidate.rule_index, candidate.match_index]


def virtual_hosts(
    assembly: Assembly, name: str, listeners: Sequence[ListenerBinding], inputs: RouteInputs
) -> list[VirtualHost]:
    """Returns the hosts of the route configuration `name`. Each has one domain, without a port."""
    table = route_table(listeners)
    translations = {
        (binding.listener.name, attachment.route.entry.name): translation
        for binding in listeners
        for attachment in binding.attachments
        if (translation := _add_route(assembly, name, binding.listener, attachment.route, inputs))
    }
    _drop_largest(assembly, table, translations)
    hosts = []
    for domain, candidates in table.items():
        if not (domain and domain.isprintable()):
            continue  # no request has such a host, and Envoy would reject it
        host = VirtualHost(name=domain, domains=[domain])
        host.response_headers_to_remove.append(UNREACHED_HEADER)
        for candidate in candidates:
            if translation := translations.get(_key(candidate)):
                host.MergeFromString(translation.of(candidate))
            else:
                host.routes.extend(_failure_routes(candidate, ALL_REQUESTS))
        hosts.append(host)
    return hosts


def _key(candidate: Candidate) -> tuple[str, str]:
    return candidate.listener.name, candidate.route.entry.name


def _add_route(
    assembly: Assembly,
    configuration: str,
    listener: APIGatewayListener,
    route: CheckedRoute,
    inputs: RouteInputs,
) -> _Translation | None:
    name = route.entry.name
    label = f"the http-route {name} (listener {listener.name})"
    own = RouteInputs(
        {
            service: inputs.chains[service]
            for service in route.valid_backends
            if service in inputs.chains
        },
        {name: inputs.policies[name]} if name in inputs.policies else {},
        inputs.providers,
    )
    # Otherwise a new certificate would have all routes of its listener translated again.
    listener = structs.replace(listener, tls=APIGatewayTLSConfiguration())
    translation = assembly.share(label, (configuration, label), _translate, listener, route, own)
    for service, reason in translation.failed_backends.items() if translation else ():
        assembly.leave_out(f"the backend {service} of {label}", reason)
    return translation


def _drop_largest(
    assembly: Assembly, table: RouteTable, translations: dict[tuple[str, str], _Translation]
) -> None:
    """Removes translations until the rest fit. A route counts once for each host that it serves."""
    sizes = Counter[tuple[str, str]]()
    for candidate in chain.from_iterable(table.values()):
        if translation := translations.get(_key(candidate)):
            sizes[_key(candidate)] += len(translation.of(candidate))
    excess = sizes.total() - RESOURCE_BYTES_MAX
    for (listener, route), size in sizes.most_common():
        if excess <= 0:
            break
        excess -= size
        del translations[listener, route]
        assembly.leave_out(f"the http-route {route} (listener {listener})", ResourceTooLargeError())


def _translate(
    listener: APIGatewayListener, route: CheckedRoute, inputs: RouteInputs
) -> _Translation:
    if route.problem:
        raise ValueError(route.problem)
    policy = inputs.policies.get(route.entry.name)
    translation = _Translation()
    size = 0
    for candidate in candidates_of(listener, route):
        host = VirtualHost()
        if policy and policy.cors:
            host.routes.extend(preflight_routes(candidate.match, policy.cors))
        host.routes.extend(within_limit(_match_routes(candidate, inputs, translation)))
        for message in host.routes:
            message.name = route.entry.name
            if policy:
                apply_policy(message, policy)
        translation.routes[candidate.rule_index, candidate.match_index] = encode(host)
        size += host.ByteSize()
        if size > RESOURCE_BYTES_MAX:
            raise ResourceTooLargeError
    return translation


def _match_routes(
    candidate: Candidate, inputs: RouteInputs, translation: _Translation
) -> Iterator[Route]:
    """Yields the routes of each backend's share, and notes the failures in `translation`."""
    backends = [backend for backend in candidate.rule.services or () if backend.weight > 0]
    if not backends:
        yield from _failure_routes(candidate, ALL_REQUESTS)
    shares = divide(ALL_REQUESTS, [backend.weight for backend in backends])
    for backend, share in zip(backends, shares, strict=True):
        try:
            yield from _share_routes(candidate, backend, share, inputs)
        except (ValueError, RegexpError) as error:
            translation.failed_backends[backend.name] = str(error)
            yield from _failure_routes(candidate, share)


def _share_routes(
    candidate: Candidate, backend: HTTPService, share: range, inputs: RouteInputs
) -> Iterator[Route]:
    if backend.name not in inputs.chains:
        raise ValueError("set its protocol to http, http2 or grpc")
    required = required_token(candidate.listener, candidate.rule)
    protection = token_settings(required, inputs.providers)
    for route in backend_routes(candidate, backend, inputs.chains[backend.name], share):
        route.MergeFrom(protection)
        yield route


def _failure_routes(candidate: Candidate, share: range) -> Iterator[Route]:
    for paths in path_sets(candidate.match.path):
        route = Route(match=route_match(paths, candidate.match))
        route.direct_response.status = HTTPStatus.INTERNAL_SERVER_ERROR
        limit_to_share(route, share)
        yield route
