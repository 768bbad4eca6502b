"""Carries datagrams between an upstream and a device, by CONNECT-UDP (RFC 9298) in the mesh's mutual TLS.

    client -UDP-> UDP listener = one HTTP/2 stream for each flow => the chains of a port -UDP-> device

A flow is one socket of a client. Its port is chosen in the handshake, and its connection is authorized as a
whole, both as for a further TCP port. So the request decides nothing, and its address is ignored.

See docs/design/envoy.md.
"""

from datetime import timedelta

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.address_pb2 import SocketAddress
from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.http.router.v3.router_pb2 import Router
from envoy.extensions.filters.network.connection_limit.v3.connection_limit_pb2 import (
    ConnectionLimit,
)
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.filters.udp.udp_proxy.session.http_capsule.v3.http_capsule_pb2 import (
    FilterConfig,
)
from envoy.extensions.filters.udp.udp_proxy.v3.route_pb2 import Route
from envoy.extensions.filters.udp.udp_proxy.v3.udp_proxy_pb2 import UdpProxyConfig
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions

from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.mesh.envoy import clusters, pools
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.listeners import Bind, attempts_of, network_filter, new_listener
from proconsul.mesh.envoy.names import entry_cluster, upstream_statistics
from proconsul.mesh.envoy.port_subsets import port_subset
from proconsul.mesh.envoy.resources import XdsResource, pack

UDP_CLUSTER = "local_app~udp"
"""It has all UDP ports of a device. The names of their filter chains begin with it."""
FLOW_IDLE_S = 30
"""A flow ends after this time without a datagram in either direction."""
FLOWS_MAX = 4096
"""The limit for one upstream. A flow takes about 15 kB in each Envoy."""
CONNECTING_MAX = 1024
"""The flows of one upstream that wait for a connection."""
STREAMS_MAX = 64
"""The flows of one connection. The called side admits as many flows in each chain as it has TCP calls."""
WAITING_BYTES_MAX = 64 << 10
"""A flow keeps this much while it connects, or while the link is full. It drops further datagrams."""
PING_S = 15
"""Flows share a connection, so one that is silently broken must not wait for TCP to give up."""
_STATISTICS = "public_udp"
_UPGRADE = "connect-udp"


def is_udp(listener: Listener) -> bool:
    """Returns True for a listener of datagrams, which cannot have filter chains."""
    return listener.address.socket_address.protocol == SocketAddress.UDP


def upstream_listener(bind: Bind, chain: CompiledDiscoveryChain, port: int) -> Part:
    """Yields the listener for the datagrams to a port of a device. Any change of it ends its flows."""
    proxy = UdpProxyConfig(
        stat_prefix=upstream_statistics(bind.name, chain),
        idle_timeout=timedelta(seconds=FLOW_IDLE_S),
    )
    route = proxy.matcher.on_no_match.action
    route.name = "route"
    route.typed_config.CopyFrom(pack(Route(cluster=entry_cluster(chain, chain.start_node))))
    proxy.session_filters.add(
        name="envoy.filters.udp.session.http_capsule",
        typed_config=pack(FilterConfig()),
    )
    tunnel = proxy.tunneling_config
    tunnel.proxy_host = tunnel.target_host = "device"
    tunnel.default_target_port = port
    tunnel.buffer_options.max_buffered_bytes.value = WAITING_BYTES_MAX
    tunnel.retry_options.max_connect_attempts.value = attempts_of(chain)

    listener = new_listener(bind, "OUTBOUND")
    for address in (listener.address, *(row.address for row in listener.additional_addresses)):
        address.socket_address.protocol = SocketAddress.UDP
    listener.listener_filters.add(
        name="envoy.filters.udp_listener.udp_proxy", typed_config=pack(proxy)
    )
    yield XdsResource.of(listener.name, listener)


def carry_flows(cluster: Cluster) -> None:
    """Makes an upstream's cluster speak HTTP/2. Without flows, it closes its connections."""
    options = HttpProtocolOptions()
    limits = options.common_http_protocol_options
    limits.idle_timeout.FromSeconds(pools.STALE_S_MAX)
    limits.max_connection_duration.FromSeconds(pools.AGE_S_MAX)
    http2 = options.explicit_http_config.http2_protocol_options
    http2.max_concurrent_streams.value = STREAMS_MAX
    http2.connection_keepalive.interval.FromSeconds(PING_S)
    http2.connection_keepalive.timeout.FromSeconds(PING_S)
    clusters.set_pool_options(cluster, options)
    thresholds = cluster.circuit_breakers.thresholds[0]
    thresholds.max_requests.value = FLOWS_MAX
    thresholds.max_pending_requests.value = CONNECTING_MAX


def device_filters(port: int) -> list[Filter]:
    """Returns the filters that send each flow of a connection to one port of the device."""
    manager = HttpConnectionManager(
        stat_prefix=_STATISTICS,
        codec_type="HTTP2",
        upgrade_configs=[{"upgrade_type": _UPGRADE}],
        http_filters=[{"name": "envoy.filters.http.router", "typed_config": pack(Router())}],
        # Our callers end flows and connections earlier.
        stream_idle_timeout=timedelta(seconds=2 * FLOW_IDLE_S),
        common_http_protocol_options={"idle_timeout": timedelta(seconds=2 * pools.STALE_S_MAX)},
    )
    manager.http2_protocol_options.allow_connect = True
    manager.http2_protocol_options.max_concurrent_streams.value = STREAMS_MAX
    # The calling Envoy logs an internal error for a refusal that has a body.
    manager.local_reply_config.body_format.text_format_source.inline_string = ""

    route = manager.route_config.virtual_hosts.add(name="udp", domains=["*"]).routes.add()
    route.match.connect_matcher.SetInParent()
    route.match.headers.add(name="upgrade", string_match={"exact": _UPGRADE})
    route.route.cluster = UDP_CLUSTER
    route.route.metadata_match.CopyFrom(port_subset(port))
    route.route.timeout.SetInParent()  # 0 is no limit.
    route.route.upgrade_configs.add(upgrade_type=_UPGRADE).connect_config.SetInParent()
    manager.route_config.validate_clusters.value = False  # A retired chain may outlive the cluster.

    connections_max = clusters.CONNECTIONS_MAX // STREAMS_MAX
    limit = ConnectionLimit(stat_prefix=_STATISTICS, max_connections={"value": connections_max})
    return [
        network_filter("connection_limit", limit),
        network_filter("http_connection_manager", manager),
    ]
