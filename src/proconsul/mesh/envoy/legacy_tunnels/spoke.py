"""The end of legacy tunnels at a gateway of an outbound-only datacenter (ADR 64).

For each relay, a listener dials all of that relay's gateways, and accepts CONNECT requests on those
connections. It passes their streams to the *exit*, a listener that routes them as it would a stranger's.
"""

from __future__ import annotations

from collections.abc import Sequence

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.socket_option_pb2 import SocketOption
from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_components_pb2 import Route
from envoy.extensions.filters.http.router.v3.router_pb2 import Router
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from msgspec.structs import replace

from proconsul.mesh.envoy import clusters, listeners, tunnel_spoke, tunnels
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.leases import set_leases
from proconsul.mesh.envoy.legacy_tunnels import http2
from proconsul.mesh.envoy.resources import XdsResource, digest_of, pack
from proconsul.mesh.envoy.tunnel_spoke import EXIT
from proconsul.mesh.envoy.tunnels import TunnelPeer

KEEPALIVE_IDLE_S = 4
"""The relay's pings come more often, so a working tunnel needs no probes."""
PING_INTERVAL_S = 10.0
"""TCP notices a dead tunnel sooner, unless a middlebox acknowledges the probes."""
_TCP_NOTSENT_LOWAT = 25
_UNLIMITED_RESETS = bytes.fromhex("aa0104 08c0843d b20104 08c0843d")
"""`stream_reset_burst` (21) and `stream_reset_rate` (22), which xds-protos lacks, each with a million.
By default, Envoy would close the tunnel once callers have aborted 1,000 connections."""


def add_relay(
    assembly: Assembly,
    relay: TunnelPeer,
    gateways: Sequence[ClusterEndpoint],
    datacenter: str,
    tunnel_id: str,
) -> None:
    """Adds the tunnels to a relay's `gateways`. The last two arguments name this gateway."""
    name = f"the tunnel to {relay.name}"
    assembly.add(name, _relay_cluster, relay.name, gateways, tunnel_id)
    assembly.add(name, _dialling_listener, relay, datacenter, tunnel_id)


def _relay_cluster(relay: str, gateways: Sequence[ClusterEndpoint], tunnel_id: str) -> Part:
    """Yields the cluster of the gateways to dial. One that the catalog calls critical may still route."""
    cluster = Cluster(
        name=_cluster_name(relay),
        connect_timeout=duration(http2.HANDSHAKE_TIMEOUT_S),
        upstream_bind_config={"socket_options": _socket_options()},
        transport_socket=tunnels.calling(relay, tunnel_id),
    )
    endpoints = tuple(replace(row, healthy=True) for row in gateways)
    return clusters.with_endpoints(cluster, (Priority(endpoints),))


def _socket_options() -> list[SocketOption]:
    """Without keepalive, the spoke never notices that a NAT has forgotten an unused tunnel."""
    values = (
        (clusters.SOL_SOCKET, clusters.SO_KEEPALIVE, 1),
        (clusters.IPPROTO_TCP, clusters.TCP_KEEPIDLE, KEEPALIVE_IDLE_S),
        (clusters.IPPROTO_TCP, clusters.TCP_KEEPINTVL, 1),
        (clusters.IPPROTO_TCP, clusters.TCP_USER_TIMEOUT, http2.SILENCE_S_MAX * 1000),
        (clusters.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, tunnels.QUEUED_BYTES_MAX),
    )
    return [SocketOption(level=level, name=name, int_value=value) for level, name, value in values]


def _dialling_listener(relay: TunnelPeer, datacenter: str, tunnel_id: str) -> Part:
    """Yields the listener by which each worker thread keeps one tunnel to each gateway of a relay."""
    name = _cluster_name(relay.name)
    listener = Listener(
        name=name,
        stat_prefix=tunnels.STATISTICS,
        per_connection_buffer_limit_bytes={"value": tunnels.QUEUED_BYTES_MAX},
        # A drain of the gateway must not send GOAWAY, since the relay may have no second tunnel.
        drain_type=Listener.MODIFY_ONLY,
    )
    address = listener.address.socket_address
    address.address = f"rc://{tunnel_id}:{datacenter}:{datacenter}@{name}:1"
    address.port_value = 0
    address.resolver_name = "envoy.resolvers.reverse_connection"
    chain = listener.filter_chains.add(
        name="tunnel", transport_socket=tunnels.accepting(relay.name), filters=[_connect_filter()]
    )
    set_leases(chain, relay.leases())
    yield XdsResource.of(listener.name, listener)


def _connect_filter() -> Filter:
    """All requests lead to the exit, whichever host they name. Its filters have the timeouts."""
    route = Route(match={"connect_matcher": {}}, route={"cluster": EXIT, "timeout": duration(0)})
    route.route.upgrade_configs.add(upgrade_type="CONNECT", connect_config={})
    manager = HttpConnectionManager(
        stat_prefix=tunnels.STATISTICS,
        codec_type="HTTP2",
        http2_protocol_options=http2.http2_options(PING_INTERVAL_S, clusters.BUFFER_BYTES_MAX),
        common_http_protocol_options={"idle_timeout": duration(0)},
        stream_idle_timeout=duration(0),
        generate_request_id={"value": False},
        route_config={"virtual_hosts": [{"name": EXIT, "domains": ["*"], "routes": [route]}]},
        http_filters=[{"name": "envoy.filters.http.router", "typed_config": pack(Router())}],
    )
    manager.http2_protocol_options.MergeFromString(_UNLIMITED_RESETS)
    return listeners.network_filter("http_connection_manager", manager)


def exit_listener(ordinary: XdsResource, tunnel_id: str) -> Part:
    """Yields the exit at a Unix socket, and its cluster."""
    path = f"@proconsul-{EXIT}-{digest_of(f'{tunnel_id}/{ordinary.name}'.encode(), 8)}"
    yield clusters.socket_cluster(EXIT, path, clusters.CONNECT_TIMEOUT_S, "tcp")
    yield from tunnel_spoke.exit_listener(ordinary, listeners.Bind(EXIT, "", 0, path))


def _cluster_name(relay: str) -> str:
    return f"tunnel-relay~{relay}"
