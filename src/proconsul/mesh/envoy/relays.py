"""How Envoy takes a detour, and how a relay forwards it. ADR 45 has the argument against loops.

`mesh_gateway` decides which routes get these settings.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.base_pb2 import TransportSocket
from envoy.config.listener.v3.listener_components_pb2 import Filter, FilterChain, ListenerFilter
from envoy.extensions.filters.http.router.v3.router_pb2 import Router
from envoy.extensions.filters.listener.proxy_protocol.v3.proxy_protocol_pb2 import ProxyProtocol
from envoy.extensions.filters.network.connection_limit.v3.connection_limit_pb2 import (
    ConnectionLimit,
)
from envoy.extensions.filters.network.http_connection_manager.v3 import (
    http_connection_manager_pb2 as http_pb2,
)
from envoy.extensions.transport_sockets.proxy_protocol.v3.upstream_proxy_protocol_pb2 import (
    ProxyProtocolUpstreamTransport,
)
from envoy.extensions.transport_sockets.raw_buffer.v3.raw_buffer_pb2 import RawBuffer

from proconsul.domain.federation.gateway_banner import BANNER_PATTERN, client_hello
from proconsul.mesh.envoy import clusters, listeners, timeouts, tunnels
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.endpoints import RELAY_MATCH
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.resources import XdsResource, encode, pack

TRANSIT = "transit"
CHECKS = "mesh_gateway_checks"
UNLOGGED = frozenset({CHECKS, tunnels.STATISTICS, f"mesh_gateway.{TRANSIT}"})
"""The statistics prefixes of filters without access logs. The transit listener logs each relayed stream."""
CHECK_INTERVAL_S = 1.5
"""Two checks in a row must fail, which takes at most 7.2 s on a near link."""
UNUSED_INTERVAL_S = 15.0
"""The interval for a datacenter without detours, until its first call."""
CHECKS_RESERVED = 1024
"""The number of connections that a relay's circuit breaker for a destination reserves for checks."""


def check_routes(
    cluster: Cluster, server_name: str, round_trip_ms: int, *, is_binding: bool, is_padded: bool
) -> None:
    """Makes a gateway use those endpoints through which this name yields a banner.

    If there is none, it refuses connections if the checks are binding, and otherwise tries all endpoints.
    Padded checks also fail on a link that drops large packets.
    """
    hello = client_hello(server_name, is_padded=is_padded)
    cluster.health_checks.add(
        timeout=duration(timeouts.check_timeout_s(round_trip_ms, is_binding=is_binding)),
        interval=duration(CHECK_INTERVAL_S),
        no_traffic_interval=duration(CHECK_INTERVAL_S),
        interval_jitter=duration(0.1),
        unhealthy_edge_interval=duration(0.05),
        unhealthy_threshold={"value": 2},
        healthy_edge_interval=duration(0.5),
        healthy_threshold={"value": 2},
        reuse_connection={"value": False},  # a firewall may keep only established connections
        tcp_health_check={
            "send": {"text": hello.hex()},  # Envoy would not send "binary"
            "receive": [{"text": part.encode().hex()} for part in BANNER_PATTERN],
        },
    )
    if is_binding:
        cluster.ClearField("outlier_detection")  # one lost packet would leave no route
        cluster.common_lb_config.healthy_panic_threshold.value = 0


def check_gateways(cluster: Cluster, server_name: str, round_trip_ms: int) -> None:
    """Makes a gateway prefer those gateways of another datacenter that respond."""
    check_routes(cluster, server_name, round_trip_ms, is_binding=False, is_padded=False)
    cluster.health_checks[0].no_traffic_healthy_interval.CopyFrom(duration(UNUSED_INTERVAL_S))


def reliable_banner(text: str) -> Filter:
    """Returns a filter whose response contains `text`, and is retransmitted if it is lost.

    `direct_response` closes with the ClientHello unread, which resets the connection. The HTTP filter reads
    it, refuses its first byte, and closes in order. `text` is the `Server` header of that refusal.
    """
    manager = http_pb2.HttpConnectionManager(
        stat_prefix=CHECKS,
        codec_type="HTTP1",
        server_name=text,
        route_config={"name": "none"},
        http_filters=[{"name": "envoy.filters.http.router", "typed_config": pack(Router())}],
    )
    return listeners.network_filter("http_connection_manager", manager)


def mark_detours(cluster: Cluster) -> None:
    """Sends a PROXY header to the endpoints that are relays.

    A cluster needs this before it has any. Envoy gives new endpoints to the old version of a cluster, too,
    and uses that until the first checks of the new version have ended.
    """
    plain = TransportSocket(
        name="envoy.transport_sockets.raw_buffer", typed_config=pack(RawBuffer())
    )
    marked = ProxyProtocolUpstreamTransport(config={"version": "V2"}, transport_socket=plain)
    socket = TransportSocket(
        name="envoy.transport_sockets.upstream_proxy_protocol", typed_config=pack(marked)
    )
    cluster.transport_socket_matches.add(name="relay", transport_socket=socket).match.update(
        RELAY_MATCH
    )


def transit_limit(cluster: str) -> Filter:
    """Returns a filter that refuses calls before checks would fail, which would stop the route."""
    calls_max = clusters.CONNECTIONS_MAX - CHECKS_RESERVED
    limit = ConnectionLimit(stat_prefix=cluster, max_connections={"value": calls_max})
    return listeners.network_filter("connection_limit", limit)


def transit_chain() -> bytes:
    """Returns the filter chain by which a relay's own listener passes marked streams on."""
    proxy = listeners.tcp_filter(f"mesh_gateway.{TRANSIT}", TRANSIT, attempts=1)
    return encode(
        FilterChain(
            name=TRANSIT, filter_chain_match={"transport_protocol": "raw_buffer"}, filters=[proxy]
        )
    )


def transit_listener(binds: Sequence[Bind], chains: Iterable[bytes]) -> Part:
    """Yields the listener behind `transit_chain`, and its cluster.

    The socket is abstract, so it needs no writable directory. Its name is as unique as the gateway's address.
    """
    path = f"@proconsul-{TRANSIT}-{min(binds).host}:{min(binds).port}"
    listener = listeners.inspecting_listener(Bind(TRANSIT, "", 0, path), chains)
    listener.ClearField("socket_options")  # they are for TCP
    listener.stat_prefix = f"mesh_gateway.{TRANSIT}"
    header = ListenerFilter(
        name="envoy.filters.listener.proxy_protocol", typed_config=pack(ProxyProtocol())
    )
    listener.listener_filters.insert(0, header)
    cluster = clusters.socket_cluster(TRANSIT, path, clusters.SERVER_CONNECT_TIMEOUT_S, "tcp")
    # Each destination has its own circuit breaker. A common one would let a busy route fail all checks.
    yield clusters.with_capacity(cluster, 2**32 - 1)
    yield XdsResource.of(listener.name, listener)
