"""The end of legacy tunnels at a relay (ADR 64).

Each gateway of an outbound-only datacenter has a *stand-in*, a listener on a loopback address. Routes
and checks use it as they would use that gateway's WAN address. The relay's own listener passes the gateway's
tunnels to the stand-in, too, so that tunnels and calls meet on one worker thread.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.socket_option_pb2 import SocketOption
from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.extensions.clusters.reverse_connection.v3.reverse_connection_pb2 import (
    ReverseConnectionClusterConfig,
)
from envoy.extensions.filters.network.reverse_tunnel.v3.reverse_tunnel_pb2 import ReverseTunnel
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions
from google.protobuf.wrappers_pb2 import UInt32Value

from proconsul.mesh.envoy import clusters, listeners, tunnels
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.leases import set_leases
from proconsul.mesh.envoy.legacy_tunnels import http2
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.resources import XdsResource, encode, pack
from proconsul.mesh.envoy.tunnels import TunnelledGateway, TunnelPeer

STAND_IN_PORT = 8309
PING_INTERVAL_S = 2.0
SPARE_PING_INTERVAL_S = 3
"""For tunnels that have carried no stream yet. Envoy takes whole seconds."""
WINDOW_BYTES = 8 << 20
"""The flow-control window of a stream. When the called side closes, the spoke's Envoy drops the data that
exceeds it (github.com/envoyproxy/envoy/issues/28329), so it is large."""
_ABANDONED_S = 30.0
"""Pings keep a tunnel busy, so an idle connection is one that only the relay has closed."""
_SO_REUSEPORT = 15
_NEWER_FIELDS = b"\x40\x01\x48\x01"
"""`skip_rebalancing` (8) and `enable_connection_limit` (9) of `ReverseTunnel`, which xds-protos lacks."""


def add_stand_ins(
    assembly: Assembly, own: Bind, spokes: Mapping[TunnelPeer, Sequence[TunnelledGateway]]
) -> tuple[dict[str, ClusterEndpoint], list[bytes]]:
    """Adds a stand-in for each gateway. Returns them by tunnel ID, and the chains for our own listener."""
    hosts = stand_in_hosts(own, {spoke.name: gateways for spoke, gateways in spokes.items()})
    stand_ins = {}
    chains = []
    for spoke, gateways in spokes.items():
        for gateway in gateways:
            if (host := hosts.get(gateway.id)) is None:
                reason = f"an outbound-only datacenter may have {tunnels.BLOCK_ADDRESSES} gateways"
                assembly.leave_out(f"a gateway of {spoke.name}", reason)
            elif chain := assembly.share(gateway.id, None, _entrance_chain, spoke, gateway.id):
                assembly.add(gateway.id, _stand_in, spoke.name, gateway.id, host)
                stand_ins[gateway.id] = ClusterEndpoint(host, STAND_IN_PORT, gateway.healthy)
                chains.append(chain)
    return stand_ins, chains


def stand_in_hosts(own: Bind, gateways: Mapping[str, Sequence[TunnelledGateway]]) -> dict[str, str]:
    """Returns a loopback address for each tunnel ID. `gateways` has those of each datacenter."""
    names = {datacenter: [row.id for row in rows] for datacenter, rows in gateways.items()}
    return tunnels.loopback_hosts(own.listener, names)


def _entrance_chain(spoke: TunnelPeer, tunnel_id: str) -> bytes:
    """Every tunnel stays a connection of this chain, so the end of the lease closes even unused ones.

    A changed cluster needs another tunnel, while open streams keep the old one. The spoke would not dial
    again, so the lease also ends if a later release changes the cluster.
    """
    proxy = TcpProxy(
        stat_prefix=tunnels.STATISTICS,
        cluster=f"tunnel-entrance~{tunnel_id}",
        idle_timeout=duration(_ABANDONED_S),
    )
    chain = FilterChain(
        name=tunnel_id,
        filter_chain_match={"server_names": [tunnel_id]},
        filters=[listeners.network_filter("tcp_proxy", proxy)],
    )
    set_leases(chain, spoke.leases(tunnel_cluster(spoke.name, tunnel_id).version))
    return encode(chain)


def _stand_in(datacenter: str, tunnel_id: str, host: str) -> Part:
    """The listener must use TCP, because Envoy aborts if it accepts a tunnel on a Unix socket."""
    cluster = tunnel_cluster(datacenter, tunnel_id)
    proxy = TcpProxy(
        stat_prefix=tunnels.STATISTICS,
        cluster=cluster.name,
        tunneling_config={"hostname": "gateway:443"},
        idle_timeout=duration(0),
    )
    calls = FilterChain(name="calls", filters=[listeners.network_filter("tcp_proxy", proxy)])
    chains = map(encode, (handshake_chain(datacenter, tunnel_id), calls))
    listener = listeners.inspecting_listener(Bind(cluster.name, host, STAND_IN_PORT), chains)
    listener.stat_prefix = tunnels.STATISTICS
    # Only the worker that has accepted a tunnel can use it. Each worker has its own socket, and Linux gives
    # all connections to one of them if SO_REUSEPORT is cleared once they listen.
    listener.socket_options.add(
        level=clusters.SOL_SOCKET,
        name=_SO_REUSEPORT,
        int_value=0,
        state=SocketOption.STATE_LISTENING,
    )
    yield cluster
    yield clusters.local_cluster(
        f"tunnel-entrance~{tunnel_id}",
        ClusterEndpoint(host, STAND_IN_PORT),
        clusters.CONNECT_TIMEOUT_S,
        "tcp",
    )
    yield XdsResource.of(listener.name, listener)


def handshake_chain(datacenter: str, tunnel_id: str) -> FilterChain:
    """Returns the chain that accepts tunnels. Envoy finds one by either of two names, so both are checked."""
    handshake = ReverseTunnel(
        ping_interval=duration(SPARE_PING_INTERVAL_S),
        validation={"node_id_format": tunnel_id, "cluster_id_format": datacenter},
    )
    handshake.MergeFromString(_NEWER_FIELDS)
    return FilterChain(
        name="handshake",
        filter_chain_match={"server_names": [tunnel_id]},
        transport_socket=tunnels.accepting(datacenter),
        transport_socket_connect_timeout=duration(listeners.CLIENT_HELLO_TIMEOUT_S),
        filters=[listeners.network_filter("reverse_tunnel", handshake)],
    )


def tunnel_cluster(datacenter: str, tunnel_id: str) -> XdsResource:
    """Returns the cluster whose connections are a gateway's tunnels. It depends on nothing that changes.

    Envoy keeps only the bare socket of a tunnel, so the cluster has a second mutual TLS.
    """
    limit = UInt32Value(value=http2.STREAMS_MAX)
    config = ReverseConnectionClusterConfig(host_id_format=tunnel_id)
    cluster = Cluster(
        name=f"tunnel~{tunnel_id}",
        cluster_type={"name": "envoy.clusters.reverse_connection", "typed_config": pack(config)},
        lb_policy=Cluster.CLUSTER_PROVIDED,
        connect_timeout=duration(http2.HANDSHAKE_TIMEOUT_S),
        circuit_breakers={"thresholds": [{"max_requests": limit, "max_pending_requests": limit}]},
        per_connection_buffer_limit_bytes={"value": tunnels.QUEUED_BYTES_MAX},
        transport_socket=tunnels.calling(datacenter),
    )
    options = HttpProtocolOptions(
        common_http_protocol_options={"idle_timeout": duration(0)},
        explicit_http_config={
            "http2_protocol_options": http2.http2_options(PING_INTERVAL_S, WINDOW_BYTES)
        },
    )
    cluster.typed_extension_protocol_options[options.DESCRIPTOR.full_name].CopyFrom(pack(options))
    return XdsResource.of(cluster.name, cluster)
