"""Turns the HTTP routes of an API gateway into Envoy's virtual hosts.

Each `http-route` is translated on its own, and again only when it or one of its backends changes. If a
route cannot be translated, its requests get status 500. They never fall through to another route,
which might not demand the same token.

A port has one route configuration, because with VHDS its routes would not change atomically. So the agent
sorts all routes at each change, and sends those of the port whole. With 1,000 routes, that takes 0.7 s of CPU
at first, about 0.1 s for a changed route, and 0.03 s for a changed instance.

Envoy can close only whole filter chains. So an HTTP stream continues after its route or its backend's peering
is deleted, unless the backend's sidecar closes it.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from copy import replace
from dataclasses import dataclass, field
from http import HTTPStatus
from itertools import chain
from typing import NamedTuple

from envoy.config.route.v3.route_components_pb2 import Route, VirtualHost

from proconsul.domain.golang.regexp import RegexpError
from proconsul.domain.mesh.config_entries.api_gateway import (
    APIGatewayListener,
    APIGatewayTLSConfiguration,
)
from proconsul.domain.mesh.config_entries.http_route import HTTPService
from proconsul.domain.mesh.config_entries.jwt_provider import claim_headers
from proconsul.domain.mesh.edge.binding import CheckedRoute, ListenerBinding
from proconsul.domain.mesh.edge.lookalikes import with_lookalikes
from proconsul.domain.mesh.edge.paths import path_sets
from proconsul.domain.mesh.edge.precedence import Candidate, RouteTable, candidates_of, route_table
from proconsul.domain.mesh.edge.protection import (
    demanding_nodes,
    forbidden_nodes,
    reached_services,
    resolver_targets,
)
from proconsul.domain.mesh.edge.published import chosen_services, published_chain
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.domain.mesh.spellings import header_twins
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.edge.authorizers import (
    PLACEHOLDER_FILTER,
    authorizer_settings,
    partial_demand,
)
from proconsul.mesh.envoy.edge.backends import ALL_REQUESTS, backend_routes, divide, limit_to_share
from proconsul.mesh.envoy.edge.consul_sidecars import with_refusals
from proconsul.mesh.envoy.edge.matches import route_match
from proconsul.mesh.envoy.edge.policies import (
    RouteInputs,
    apply_policy,
    limits_of,
    preflight_routes,
    shared_limits,
    token_settings,
)
from proconsul.mesh.envoy.names import entry_cluster
from proconsul.mesh.envoy.profile import new_host
from proconsul.mesh.envoy.resources import (
    RESOURCE_BYTES_MAX,
    ResourceTooLargeError,
    encode,
)
from proconsul.util.gocase import go_lower

__all__ = ["RouteInputs", "virtual_hosts"]


class _Use(NamedTuple):
    """A backend in one route. This is the unit that is left out if routes are too large."""

    listener: str
    route: str
    backend: str


class _Share(NamedTuple):
    """The part of a match's requests that goes to one backend. Preflights have neither."""

    backend: str
    requests: range
    routes: bytes
    """An encoded virtual host that has only routes."""
    route_count: int


@dataclass(slots=True)
class _Translation:
    """Envoy's routes for one `http-route` on one listener."""

    routes: dict[tuple[int, int], list[_Share]] = field(default_factory=dict)
    """By the indexes of the rule and the match."""
    failed_backends: dict[str, str] = field(default_factory=dict)
    """The reason for each service."""
    sizes: Counter[str] = field(default_factory=Counter)
    """The bytes for each service."""

    def of(self, candidate: Candidate) -> list[_Share]:
        """Returns the routes of one match."""
        return self.routes[candidate.rule_index, candidate.match_index]


def virtual_hosts(
    assembly: Assembly, name: str, listeners: Sequence[ListenerBinding], inputs: RouteInputs
) -> list[VirtualHost]:
    """Returns the hosts of the route configuration `name`. Each has one domain, without a port."""
    table = with_lookalikes(route_table(listeners), limits_of(inputs))
    translations = {
        (binding.listener.name, attachment.route.entry.name): translation
        for binding in listeners
        for attachment in binding.attachments
        if (translation := _add_route(assembly, name, binding.listener, attachment.route, inputs))
    }
    dropped = _drop_largest(assembly, table, translations)
    forged = header_twins(*claim_headers(inputs.providers.values()))
    hosts = []
    for domain, candidates in table.items():
        if not (domain and domain.isprintable()):
            continue  # no request has such a host, and Envoy would reject it
        host = new_host(domain, domain)
        host.request_headers_to_remove.extend(forged)
        for candidate in candidates:
            _add_candidate(host, candidate, translations.get(_key(candidate)), dropped)
        hosts.append(host)
    return hosts


def _add_candidate(
    host: VirtualHost, candidate: Candidate, translation: _Translation | None, dropped: set[_Use]
) -> None:
    if candidate.is_lookalike:
        host.routes.extend(_failure_routes(candidate, ALL_REQUESTS, HTTPStatus.NOT_FOUND))
    elif translation is None:
        host.routes.extend(_failure_routes(candidate, ALL_REQUESTS))
    else:
        first = len(host.routes)
        for share in translation.of(candidate):
            if _Use(*_key(candidate), share.backend) not in dropped:
                host.MergeFromString(share.routes)
            elif share.requests:
                host.routes.extend(_failure_routes(candidate, share.requests))
        if candidate.shared_limits or candidate.demanded:
            limits = shared_limits(candidate.shared_limits)
            demand = partial_demand(candidate.demanded)
            for route in (row for row in host.routes[first:] if row.HasField("route")):
                route.route.MergeFrom(limits)
                if PLACEHOLDER_FILTER not in route.typed_per_filter_config:  # or it demands more
                    route.MergeFrom(demand)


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
    chains = {key: inputs.chains[key] for key in route.valid_backends if key in inputs.chains}
    targets = [target for each in chains.values() for target in (each.targets or {}).values()]
    services = {go_lower(target.service) for target in targets}
    own = RouteInputs(
        chains=chains,
        policies={name: inputs.policies[name]} if name in inputs.policies else {},
        providers=inputs.providers,
        protected=reached_services(targets, inputs.protected),
        limited={key: inputs.limited[key] for key in services & inputs.limited.keys()},
        literal_rules={
            key: inputs.literal_rules[key] for key in services & inputs.literal_rules.keys()
        },
    )
    # Otherwise a new certificate would have all routes of its listener translated again.
    listener = replace(listener, tls=APIGatewayTLSConfiguration())
    translation = assembly.share(label, (configuration, label), _translate, listener, route, own)
    for service, reason in translation.failed_backends.items() if translation else ():
        assembly.leave_out(f"the backend {service} of {label}", reason)
    return translation


def _drop_largest(
    assembly: Assembly, table: RouteTable, translations: dict[tuple[str, str], _Translation]
) -> set[_Use]:
    """Returns what must go so that the rest fits. A route counts once for each host that it serves.

    The backend that takes the most space in all routes goes first, so that it cannot displace others.
    """
    sizes = Counter[_Use]()
    for candidate in chain.from_iterable(table.values()):
        if not candidate.is_lookalike and (translation := translations.get(_key(candidate))):
            shared_bytes = shared_limits(candidate.shared_limits).ByteSize()
            shared_bytes += partial_demand(candidate.demanded).ByteSize()
            for share in translation.of(candidate):
                size = len(share.routes) + share.route_count * shared_bytes
                sizes[_Use(*_key(candidate), share.backend)] += size
    totals = Counter[str]()
    ranks = Counter[_Use]()
    for use, size in reversed(sizes.most_common()):
        totals[use.backend] += size
        ranks[use] = totals[use.backend]
    excess = sizes.total() - RESOURCE_BYTES_MAX
    dropped = set()
    for use, _ in ranks.most_common():
        if excess <= 0:
            break
        excess -= sizes[use]
        dropped.add(use)
        part = f"the backend {use.backend}" if use.backend else "CORS"
        label = f"{part} of the http-route {use.route} (listener {use.listener})"
        assembly.leave_out(label, ResourceTooLargeError())
    return dropped


def _translate(
    listener: APIGatewayListener, route: CheckedRoute, inputs: RouteInputs
) -> _Translation:
    if route.problem:
        raise ValueError(route.problem)
    policy = inputs.policies.get(route.entry.name)
    translation = _Translation()
    for candidate in candidates_of(listener, route):
        shares = translation.routes[candidate.rule_index, candidate.match_index] = []
        for backend, requests, messages in _match_routes(candidate, inputs, translation):
            host = VirtualHost()
            for message in messages:
                message.name = route.entry.name
                if policy:
                    apply_policy(message, policy)
                host.routes.append(message)
                translation.sizes[backend] += message.ByteSize()
            shares.append(_Share(backend, requests, encode(host), len(host.routes)))
    return translation


def _match_routes(
    candidate: Candidate, inputs: RouteInputs, translation: _Translation
) -> Iterator[tuple[str, range, Iterator[Route]]]:
    """Yields the backend, the requests and the routes of each share."""
    policy = inputs.policies.get(candidate.route.entry.name)
    if policy and policy.cors:
        yield "", range(0), preflight_routes(candidate.match, policy.cors)
    backends = [backend for backend in candidate.rule.services or () if backend.weight > 0]
    if not backends:
        yield "", ALL_REQUESTS, _failure_routes(candidate, ALL_REQUESTS)
    shares = divide(ALL_REQUESTS, [backend.weight for backend in backends])
    for backend, share in zip(backends, shares, strict=True):
        yield backend.name, share, _share_routes(candidate, backend, share, inputs, translation)


def _share_routes(
    candidate: Candidate,
    backend: HTTPService,
    share: range,
    inputs: RouteInputs,
    translation: _Translation,
) -> Iterator[Route]:
    """Yields routes for all requests of a share, and notes the failures in `translation`."""
    failures = translation.failed_backends
    try:
        for route in _protected_routes(candidate, backend, share, inputs, failures):
            if translation.sizes[backend.name] > RESOURCE_BYTES_MAX:
                break  # `_drop_largest` reports it.
            yield route
        else:
            return
    except (ValueError, RegexpError) as error:
        failures[backend.name] = str(error)
    yield from _failure_routes(candidate, share)


def _protected_routes(
    candidate: Candidate,
    backend: HTTPService,
    share: range,
    inputs: RouteInputs,
    failures: dict[str, str],
) -> Iterator[Route]:
    if (compiled := inputs.chains.get(backend.name)) is None:
        raise ValueError("set its protocol to http, http2 or grpc")
    compiled = published_chain(candidate, compiled)
    required = required_token(candidate.listener, candidate.rule)
    protection = token_settings(required, inputs.providers)
    protection.MergeFrom(authorizer_settings(candidate.authorization))
    forbidden = {
        entry_cluster(compiled, node): reason
        for node, reason in forbidden_nodes(candidate, compiled, inputs.protected).items()
    }
    demanding = {
        entry_cluster(compiled, node)
        for node in demanding_nodes(candidate, compiled, inputs.protected)
    }
    reached = {
        entry_cluster(compiled, node): {go_lower(row.service) for row in targets if not row.peer}
        for node, targets in resolver_targets(compiled).items()
    }
    reserved = claim_headers(inputs.providers.values())
    reserved.update(header_twins(*reserved))
    for route in backend_routes(candidate, backend, compiled, share):
        reason = forbidden.get(route.route.cluster)
        if any(row.header.key.lower() in reserved for row in route.request_headers_to_add):
            reason = "only a jwt-provider may set its Forwarding.HeaderName, so set another header"
        if reason:
            failures[backend.name] = reason
            route.direct_response.status = HTTPStatus.INTERNAL_SERVER_ERROR
        route.MergeFrom(protection)
        if route.route.cluster in demanding:
            route.MergeFrom(authorizer_settings(True))
        services = reached.get(route.route.cluster, set())
        _count_detours(route, candidate, services, inputs)
        literal = services & inputs.literal_rules.keys()
        yield from with_refusals(route, [inputs.literal_rules[name] for name in literal])


def _count_detours(
    route: Route, candidate: Candidate, services: set[str], inputs: RouteInputs
) -> None:
    """Applies the rate limits of the services that the route reaches, but that its rule has not chosen."""
    unnamed = services - chosen_services(candidate)
    rewrite = route.route.prefix_rewrite or route.route.regex_rewrite.substitution
    for paths in sorted({paths for name in unnamed for paths in inputs.limited.get(name, ())}):
        if paths.route != candidate.route.entry.name:
            route.route.MergeFrom(shared_limits([paths.shared_limit(rewrite)]))


def _failure_routes(
    candidate: Candidate, share: range, status: int = HTTPStatus.INTERNAL_SERVER_ERROR
) -> Iterator[Route]:
    for paths in path_sets(candidate.match.path):
        route = Route(match=route_match(paths, candidate.match))
        route.direct_response.status = status
        limit_to_share(route, share)
        yield route
