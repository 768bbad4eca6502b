"""The filter by which a listener speaks HTTP or gRPC. Follows `makeHTTPFilter` in agent/xds/listeners.go.

Routes are always resources of their own (RDS), so that a change of them closes no connection.
"""

from collections.abc import Iterable, Sequence

from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.config.route.v3 import route_pb2
from envoy.config.route.v3.route_components_pb2 import VirtualHost
from envoy.extensions.filters.http.grpc_http1_bridge.v3 import config_pb2 as grpc_bridge_pb2
from envoy.extensions.filters.http.grpc_stats.v3 import config_pb2 as grpc_stats_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2
from envoy.extensions.filters.http.router.v3 import router_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import (
    http_connection_manager_pb2 as manager_pb2,
)

from proconsul.domain.mesh.config_entries.kinds import JWTProviderConfigEntry
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.mesh.envoy import profile
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.jwt import JWT_FILTER, authentication
from proconsul.mesh.envoy.listeners import network_filter, upstream_tcp_filter
from proconsul.mesh.envoy.names import UNREACHED_HEADER, upstream_statistics
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, pack
from proconsul.mesh.envoy.routes import virtual_host

RBAC_FILTER = "envoy.filters.http.rbac"
CALLER_CONNECTION_S_MAX = 30.0
"""After this time, a caller has to send new requests on a new connection, which has the current settings."""
GOAWAY_S = 15.0
"""How long an HTTP/2 connection still accepts requests after that. They may be delayed by an outage."""


def http_filter(
    name: str,
    protocol: str,
    routes: str,
    *,
    is_guarded: bool = False,
    providers: Sequence[JWTProviderConfigEntry] = (),
) -> Filter:
    """Returns a filter that follows the resource `routes`. Its statistics are named after `name`.

    A guarded filter denies every request that the RBAC rules in its routes do not allow.
    """
    manager = profile.new_manager(protocol)
    manager.stat_prefix = name
    manager.rds.route_config_name = routes
    manager.rds.config_source.CopyFrom(FROM_AGENT)
    manager.tracing.random_sampling.value = 0  # only callers start traces
    add = manager.http_filters.add
    if providers:
        add(name=JWT_FILTER, typed_config=pack(authentication(providers)))
    if is_guarded:
        add(name=RBAC_FILTER, typed_config=pack(rbac_pb2.RBAC(rules={})))
        limit_connection_age(manager, CALLER_CONNECTION_S_MAX)
        profile.linger(manager, protocol)
        manager.forward_client_cert_details = manager.SANITIZE_SET  # callers cannot forge any
        details = manager.set_current_client_cert_details
        details.subject.value = details.cert = details.chain = details.dns = details.uri = True
        manager.local_reply_config.mappers.add(
            filter={"response_flag_filter": {"flags": ["UF", "UH"]}},  # no connection, or no host
            headers_to_add=[{"header": {"key": UNREACHED_HEADER, "value": "1"}}],
        )
    if protocol == "grpc":
        statistics = grpc_stats_pb2.FilterConfig(stats_for_all_methods={"value": True})
        add(name="envoy.filters.http.grpc_stats", typed_config=pack(statistics))
        add(
            name="envoy.filters.http.grpc_http1_bridge",
            typed_config=pack(grpc_bridge_pb2.Config()),
        )
    add(name="envoy.filters.http.router", typed_config=pack(router_pb2.Router()))
    return network_filter("http_connection_manager", manager)


def limit_connection_age(manager: manager_pb2.HttpConnectionManager, age_s: float) -> None:
    """Asks clients to reconnect after this time. Requests in flight are not cut."""
    manager.common_http_protocol_options.max_connection_duration.CopyFrom(duration(age_s))
    manager.http1_safe_max_connection_duration = True
    manager.drain_timeout.CopyFrom(duration(GOAWAY_S))


def upstream_filter(
    name: str, chain: CompiledDiscoveryChain, routes: str
) -> tuple[Filter, XdsResource]:
    """Returns the filter that passes calls on to an upstream, and its routes. Raises ValueError.

    TCP has routes, too, for connections from the time when the service had another protocol. Envoy gets them
    only if it asks for them.
    """
    if chain.protocol in HTTP_PROTOCOLS:
        proxy = http_filter(upstream_statistics(name, chain), chain.protocol, routes)
    else:
        proxy = upstream_tcp_filter(name, chain)
    return proxy, routes_resource(routes, [virtual_host(chain, ["*"])])


def single_route(cluster: str, timeout_s: float, path: str = "") -> VirtualHost:
    """Returns a virtual host that leads all requests, or those for `path`, to a cluster. 0 s is no limit."""
    host = profile.new_host(cluster, "*")
    host.routes.add(
        match={"path": path} if path else {"prefix": "/"},
        route={"cluster": cluster, "timeout": duration(timeout_s)},
    )
    return host


def routes_resource(name: str, hosts: Iterable[VirtualHost]) -> XdsResource:
    """Returns the routes of a listener, which consist of virtual hosts."""
    return XdsResource.of(name, route_pb2.RouteConfiguration(name=name, virtual_hosts=hosts))
