"""The resources by which the Envoy of an outbound-only site serves its splicer (docs/design/tunnels.md).

For each relay, a *dialling listener* leads the splicer's connections to that relay's gateways, with mutual
TLS. The calls that return through them go to the *exit*, a listener that routes them as a stranger's.
"""

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.listener.proxy_protocol.v3.proxy_protocol_pb2 import ProxyProtocol
from envoy.extensions.filters.network.set_filter_state.v3 import set_filter_state_pb2

from proconsul.mesh.envoy import clusters, listeners, tunnels
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.leases import set_leases
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.resources import XdsResource, encode, pack
from proconsul.mesh.envoy.tunnels import TunnelPeer
from proconsul.mesh.splicer_plan import LABEL_TLV, RelayGateway

EXIT = "tunnel-exit"
KEEPALIVE_IDLE_S = 120
"""The relay's more frequent probes already keep the entries of a NAT alive."""


def dialling_listener(relay: TunnelPeer, path: str) -> Part:
    """Yields the listener at `path`. It stays as it is when the relay's gateways come and go."""
    listener = listeners.new_listener(Bind(_cluster_prefix(relay.name), "", 0, path), "OUTBOUND")
    listener.stat_prefix = tunnels.STATISTICS
    listener.per_connection_buffer_limit_bytes.value = tunnels.QUEUED_BYTES_MAX
    header = ProxyProtocol()
    header.rules.add(
        tlv_type=LABEL_TLV, on_tlv_present={"metadata_namespace": "tunnel", "key": "label"}
    )
    listener.listener_filters.add(
        name="envoy.filters.listener.proxy_protocol", typed_config=pack(header)
    )
    choice = set_filter_state_pb2.Config()
    value = choice.on_new_connection.add(object_key="envoy.tcp_proxy.cluster")
    cluster = f"{_cluster_prefix(relay.name)}~%DYNAMIC_METADATA(tunnel:label)%"
    value.format_string.text_format_source.inline_string = cluster
    filters = [
        listeners.network_filter("set_filter_state", choice),
        listeners.tcp_filter(tunnels.STATISTICS, "unknown", attempts=1),
    ]
    set_leases(listener.filter_chains.add(name="tunnel", filters=filters), relay.leases())
    yield XdsResource.of(listener.name, listener)


def dialling_cluster(gateway: RelayGateway, endpoint: ClusterEndpoint, tunnel_id: str) -> Part:
    """Yields the cluster for one gateway of a relay. `tunnel_id` names our own gateway."""
    cluster = Cluster(
        name=f"{_cluster_prefix(gateway.datacenter)}~{gateway.label}",
        connect_timeout=clusters.duration(tunnels.DIAL_TIMEOUT_S),
        per_connection_buffer_limit_bytes={"value": clusters.BUFFER_BYTES_MAX},
        circuit_breakers=clusters.circuit_breakers(),
        transport_socket=tunnels.calling(gateway.datacenter, tunnels.entrance_name(tunnel_id)),
    )
    cluster.upstream_bind_config.socket_options.extend(clusters.wan_options(KEEPALIVE_IDLE_S))
    yield clusters.with_inline_endpoints(cluster, (Priority((endpoint,)),))


def exit_listener(ordinary: XdsResource, bind: Bind) -> Part:
    """Yields a copy of the gateway's listener without the chains that have source filters.

    The ordinary listener would see the gateway's own address as the source, and take the stream for that of
    a local caller (docs/design/tunnels.md).
    """
    original = Listener.FromString(ordinary.body)
    public = (
        encode(chain)
        for chain in original.filter_chains
        if not any(entry.HasField("config_discovery") for entry in chain.filters)
    )
    listener = listeners.inspecting_listener(bind, public)
    listener.ClearField("socket_options")  # A local peer cannot vanish silently.
    listener.socket_options.append(tunnels.short_send_queue())
    listener.stat_prefix = f"mesh_gateway.{EXIT}"
    listener.default_filter_chain.CopyFrom(original.default_filter_chain)
    yield XdsResource.of(listener.name, listener)


def _cluster_prefix(relay: str) -> str:
    return f"tunnel-dial~{relay}"
