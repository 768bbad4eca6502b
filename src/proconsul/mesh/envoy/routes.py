"""Turns the routers and splitters of a discovery chain into Envoy's routes. Follows agent/xds/routes.go.

By default, a request is retried only if it was not sent, if HTTP/2 refused its stream, or if the called proxy
could not connect to the application. That proxy says so in the header `x-proconsul-unreached`.

A repeated request avoids the endpoints that it has tried, and goes to the next failover target after two
attempts. Routes with retry conditions of their own do not, because an application's errors would move them.
"""

from collections.abc import Iterator, Sequence

from envoy.config.route.v3.route_components_pb2 import (
    HeaderMatcher,
    RetryPolicy,
    Route,
    RouteAction,
    RouteMatch,
    VirtualHost,
    WeightedCluster,
)
from envoy.extensions.retry.host.previous_hosts.v3.previous_hosts_pb2 import PreviousHostsPredicate
from envoy.extensions.retry.priority.previous_priorities.v3 import previous_priorities_config_pb2
from envoy.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.domain.mesh.config_entries.headers import HeaderChanges
from proconsul.domain.mesh.config_entries.kinds import (
    ServiceRoute,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
)
from proconsul.domain.mesh.discovery_chain.types import (
    CompiledDiscoveryChain,
    DiscoveryGraphNode,
    DiscoveryRoute,
)
from proconsul.mesh.envoy.balancing import balance_route
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.listeners import CONNECT_BACKOFF_S, attempts_of
from proconsul.mesh.envoy.names import UNREACHED_HEADER, entry_cluster
from proconsul.mesh.envoy.profile import HTTP2_PROTOCOLS, new_host
from proconsul.mesh.envoy.resources import pack, within_limit

ATTEMPTS_PER_TARGET = 2
"""After these, a request goes to the next failover target."""
_SELECTIONS_MAX = 8
_UNSENT = "connect-failure,refused-stream,reset-before-request,retriable-headers"


def virtual_host(chain: CompiledDiscoveryChain, domains: Sequence[str]) -> VirtualHost:
    """Returns the routes of requests for a service. Raises `ResourceTooLargeError`."""
    host = new_host(chain.service_name, *domains)
    host.routes.extend(within_limit(chain_routes(chain)))
    return host


def chain_routes(chain: CompiledDiscoveryChain) -> Iterator[Route]:
    """Yields the routes of a service, which have only the timeouts that users have set. Raises ValueError."""
    nodes = chain.nodes or {}
    attempts = attempts_of(chain)
    for route in nodes[chain.start_node].routes or [DiscoveryRoute(next_node=chain.start_node)]:
        message = _route(chain, route, attempts)
        action = message.route
        if not action.HasField("timeout"):
            action.timeout.SetInParent()  # 0 is no limit
            if chain.protocol in HTTP2_PROTOCOLS:  # A gRPC call ends at its own deadline.
                action.max_stream_duration.grpc_timeout_header_max.SetInParent()
        yield message


def _route(chain: CompiledDiscoveryChain, route: DiscoveryRoute, attempts: int) -> Route:
    definition = route.definition or ServiceRoute()
    message = Route()
    wanted = (definition.match and definition.match.http) or ServiceRouteHTTPMatch()
    _set_match(message.match, wanted)
    action = message.route
    destination = definition.destination or ServiceRouteDestination()
    action.prefix_rewrite = destination.prefix_rewrite
    change_headers(message, destination)
    nodes = chain.nodes or {}
    splits = nodes[route.next_node].splits
    ends = [nodes[split.next_node] for split in splits or ()] or [nodes[route.next_node]]
    _set_timeouts(action, destination, ends)
    _set_retries(action.retry_policy, destination, attempts, ends)
    # A route has one hash. As in Consul, the first split that needs one decides.
    balancers = (end.load_balancer for end in ends if end.load_balancer)
    balance_route(action, max(balancers, key=lambda balancer: balancer.is_hash_based, default=None))
    if not splits:
        action.cluster = entry_cluster(chain, route.next_node)
    for split in splits or ():
        cluster = action.weighted_clusters.clusters.add(
            name=entry_cluster(chain, split.next_node), weight={"value": round(split.weight * 100)}
        )
        if split.definition:
            change_headers(cluster, split.definition)
    return message


def change_headers(
    message: VirtualHost | Route | WeightedCluster.ClusterWeight, changes: HeaderChanges
) -> None:
    """Adds changes of headers to a virtual host, a route or a weighted cluster. Raises ValueError."""
    for problem in changes.header_problems("correct the"):  # Consul's servers store anything
        raise ValueError(problem)
    for headers, added, removed in (
        (
            changes.request_headers,
            message.request_headers_to_add,
            message.request_headers_to_remove,
        ),
        (
            changes.response_headers,
            message.response_headers_to_add,
            message.response_headers_to_remove,
        ),
    ):
        if not headers:
            continue
        removed.extend(headers.remove or ())
        for values, action in (
            (headers.add, "APPEND_IF_EXISTS_OR_ADD"),
            (headers.set, "OVERWRITE_IF_EXISTS_OR_ADD"),
        ):
            for name, value in sorted((values or {}).items()):
                # Otherwise a client's own value would stay if a variable is empty.
                added.add(
                    header={"key": name, "value": value},
                    append_action=action,
                    keep_empty_value=True,
                )


def string_matcher(
    *, exact: str = "", prefix: str = "", suffix: str = "", contains: str = "", regex: str = ""
) -> StringMatcher | None:
    """Returns a matcher for the first pattern that is set."""
    if exact or prefix:
        return StringMatcher(exact=exact) if exact else StringMatcher(prefix=prefix)
    if suffix or contains:
        return StringMatcher(suffix=suffix) if suffix else StringMatcher(contains=contains)
    return StringMatcher(safe_regex={"regex": regex}) if regex else None


def header_matcher(name: str, text: StringMatcher | None, *, invert: bool = False) -> HeaderMatcher:
    """Returns the matcher of a header. Without `text`, it only has to be present."""
    present = None if text else True
    return HeaderMatcher(name=name, string_match=text, present_match=present, invert_match=invert)


def method_matcher(methods: Sequence[str]) -> HeaderMatcher:
    """Returns the matcher of requests with one of these methods."""
    return header_matcher(":method", string_matcher(regex="|".join(methods)))


def _set_match(match: RouteMatch, wanted: ServiceRouteHTTPMatch) -> None:
    if wanted.case_insensitive:
        match.case_sensitive.value = False  # Envoy does not apply this to regular expressions
    if wanted.path_exact:
        match.path = wanted.path_exact
    elif wanted.path_regex:
        match.safe_regex.regex = ("(?i)" if wanted.case_insensitive else "") + wanted.path_regex
    else:
        match.prefix = wanted.path_prefix or "/"
    for header in wanted.header or ():
        text = string_matcher(
            exact=header.exact, prefix=header.prefix, suffix=header.suffix, regex=header.regex
        )
        match.headers.append(header_matcher(header.name, text, invert=header.invert))
    if wanted.methods:
        match.headers.append(method_matcher(wanted.methods))
    for parameter in wanted.query_param or ():
        text = string_matcher(exact=parameter.exact, regex=parameter.regex)
        present = None if text else True
        match.query_parameters.add(name=parameter.name, string_match=text, present_match=present)


def _set_timeouts(
    action: RouteAction, destination: ServiceRouteDestination, ends: list[DiscoveryGraphNode]
) -> None:
    """A route without a timeout has the longest one of its resolvers. A negative one means no limit."""
    of_resolvers = (end.resolver.request_timeout_ns or 0 for end in ends if end.resolver)
    longest_ns = max(of_resolvers, key=lambda ns: (ns < 0, ns), default=0)
    if timeout_ns := destination.request_timeout_ns or longest_ns:
        action.timeout.CopyFrom(duration(max(timeout_ns, 0) / 1e9))
    if destination.idle_timeout_ns:
        action.idle_timeout.CopyFrom(duration(max(destination.idle_timeout_ns, 0) / 1e9))


def _set_retries(
    retries: RetryPolicy,
    destination: ServiceRouteDestination,
    attempts: int,
    ends: list[DiscoveryGraphNode],
) -> None:
    # A request that has reached no instance can always be sent again, and failover depends on that.
    retries.retry_on = _UNSENT
    retries.retriable_headers.add(name=UNREACHED_HEADER, present_match=True)
    retries.num_retries.value = destination.num_retries or attempts - 1
    retries.retry_back_off.base_interval.CopyFrom(duration(CONNECT_BACKOFF_S[0]))
    retries.retry_back_off.max_interval.CopyFrom(duration(CONNECT_BACKOFF_S[1]))
    retries.host_selection_retry_max_attempts = _SELECTIONS_MAX
    retries.retry_host_predicate.add(
        name="envoy.retry_host_predicates.previous_hosts",
        typed_config=pack(PreviousHostsPredicate()),
    )
    conditions = set(destination.retry_on or ()).difference(retries.retry_on.split(","))
    if destination.retry_on_status_codes:
        conditions.add("retriable-status-codes")
        retries.retriable_status_codes.extend(destination.retry_on_status_codes)
    if conditions:
        retries.retry_on += "," + ",".join(sorted(conditions))
        retries.num_retries.value = destination.num_retries or 1  # as in Consul
    elif any(end.resolver and end.resolver.failover for end in ends):
        # With further conditions, this would send an application's errors to another datacenter.
        order = previous_priorities_config_pb2.PreviousPrioritiesConfig(
            update_frequency=ATTEMPTS_PER_TARGET
        )
        retries.retry_priority.name = "envoy.retry_priorities.previous_priorities"
        retries.retry_priority.typed_config.CopyFrom(pack(order))
