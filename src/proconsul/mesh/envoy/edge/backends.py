"""Leads one match of an `http-route` to one backend, by way of that service's discovery chain.

Envoy's weighted clusters share one router, rewrite, timeout and retry policy, whereas each backend has
its own. Weights are therefore `runtime_fraction`s. Envoy draws one random number per request and
compares it with the threshold of each route in turn, so the thresholds are cumulative.
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy, replace
from itertools import accumulate

from envoy.config.core.v3.base_pb2 import HeaderValueOption
from envoy.config.route.v3.route_components_pb2 import Route, WeightedCluster

from proconsul.domain.mesh.config_entries.headers import HEADERS_MAX, HeaderChanges
from proconsul.domain.mesh.config_entries.http_route import HTTPFilters, HTTPRouteRule, HTTPService
from proconsul.domain.mesh.config_entries.kinds import ServiceRoute, ServiceRouteDestination
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain, DiscoveryRoute
from proconsul.domain.mesh.edge.paths import path_sets
from proconsul.domain.mesh.edge.precedence import Candidate
from proconsul.mesh.envoy.edge import matches
from proconsul.mesh.envoy.forged_headers import remove_twins
from proconsul.mesh.envoy.routes import chain_routes, change_headers

ALL_REQUESTS = range(1_000_000)
"""The random numbers that a request can draw. A share is a part of this range."""
type _Changes = Route | WeightedCluster.ClusterWeight


def divide(share: range, weights: Sequence[int]) -> Iterator[range]:
    """Yields consecutive parts of a share, one for each weight. Their sum must be positive."""
    total = sum(weights)
    for weight, end in zip(weights, accumulate(weights), strict=True):
        yield share[len(share) * (end - weight) // total : len(share) * end // total]


def limit_to_share(route: Route, share: range) -> None:
    """Lets a route take only its share. The routes of all earlier shares must precede it."""
    if share.stop < ALL_REQUESTS.stop:
        fraction = route.match.runtime_fraction.default_value
        fraction.numerator = share.stop
        fraction.denominator = fraction.MILLION


def backend_routes(
    candidate: Candidate, backend: HTTPService, chain: CompiledDiscoveryChain, share: range
) -> Iterator[Route]:
    """Yields the routes for all requests of a share. Raises ValueError or `RegexpError`."""
    rule = candidate.rule
    rewrite = backend.filters.url_rewrite or rule.filters.url_rewrite
    changes = list(_header_changes(rule, backend))
    changed = _changed_request_headers(changes)
    chain = _with_filters(chain, rule.filters)
    for inner in chain_routes(chain):
        if not matches.settle_headers(inner.match, changed):
            continue
        matches.add_conditions(inner.match, candidate.match)
        for paths in path_sets(candidate.match.path, rewrite.path if rewrite else ""):
            route = deepcopy(inner)
            if matches.restrict_paths(route, paths):
                matches.exclude_traversals(route)
                yield from _split(route, share, changes)


def _split(route: Route, share: range, changes: list[Route]) -> Iterator[Route]:
    """Yields a route for each split of a `service-splitter`, with all changes of headers.

    Weighted clusters would reuse the random number that has selected the share, and be biased.
    """
    whole = WeightedCluster.ClusterWeight(name=route.route.cluster, weight={"value": 1})
    splits = list(route.route.weighted_clusters.clusters) or [whole]
    parts = divide(share, [split.weight.value for split in splits])
    for split, part in zip(splits, parts, strict=True):
        if part:
            single = Route(match=route.match, route=route.route)
            single.route.cluster = split.name
            limit_to_share(single, part)
            _merge_changes(single, "request", [*changes, split, route])
            _merge_changes(single, "response", [split, route, *changes])
            remove_twins(single)
            yield single


def _with_filters(chain: CompiledDiscoveryChain, filters: HTTPFilters) -> CompiledDiscoveryChain:
    """Returns the chain with a router whose routes all have the filters' retries and timeouts."""
    nodes = chain.nodes or {}
    start = nodes[chain.start_node]
    routes = []
    for route in start.routes or [DiscoveryRoute(next_node=chain.start_node)]:
        definition = route.definition or ServiceRoute()
        destination = _override(definition.destination or ServiceRouteDestination(), filters)
        routes.append(replace(route, definition=replace(definition, destination=destination)))
    return replace(chain, nodes={**nodes, chain.start_node: replace(start, routes=routes)})


def _override(
    destination: ServiceRouteDestination, filters: HTTPFilters
) -> ServiceRouteDestination:
    if retries := filters.retry_filter:
        destination = replace(
            destination,
            num_retries=retries.num_retries,
            retry_on=retries.retry_on or [],
            retry_on_status_codes=retries.retry_on_status_codes,
        )
    if timeouts := filters.timeout_filter:
        destination = replace(
            destination,
            request_timeout_ns=timeouts.request_timeout_ns or destination.request_timeout_ns,
            idle_timeout_ns=timeouts.idle_timeout_ns or destination.idle_timeout_ns,
        )
    return destination


def _header_changes(rule: HTTPRouteRule, backend: HTTPService) -> Iterator[Route]:
    """Yields a message with only the changes of each filter, those of the rule first."""
    for owner in (rule, backend):
        responses = owner.response_filters.headers if owner.response_filters else None
        for changes in (
            *(HeaderChanges(request_headers=headers) for headers in owner.filters.headers or ()),
            *(HeaderChanges(response_headers=headers) for headers in responses or ()),
        ):
            message = Route()
            change_headers(message, changes)
            yield message


def _changed_request_headers(changes: list[Route]) -> dict[str, str | None]:
    changed: dict[str, str | None] = {}
    for message in changes:
        changed |= dict.fromkeys(map(str.lower, message.request_headers_to_remove))
        changed |= {
            option.header.key.lower(): option.header.value
            for option in message.request_headers_to_add
        }
    return changed


def _merge_changes(route: Route, direction: str, steps: Sequence[_Changes]) -> None:
    """Gives a route the effect of all steps in turn, although Envoy removes, sets and then adds."""
    to_add = f"{direction}_headers_to_add"
    to_remove = f"{direction}_headers_to_remove"
    added: list[HeaderValueOption] = []
    for step in steps:
        removed = {name.lower() for name in getattr(step, to_remove)}
        getattr(route, to_remove).extend(sorted(removed))
        removed.update(
            option.header.key.lower()
            for option in getattr(step, to_add)
            if option.append_action == option.OVERWRITE_IF_EXISTS_OR_ADD
        )
        added = [option for option in added if option.header.key.lower() not in removed]
        added += getattr(step, to_add)
    if len(added) > HEADERS_MAX:
        raise ValueError(f"at most {HEADERS_MAX} headers can be added or set")
    getattr(route, to_add).extend(added)
