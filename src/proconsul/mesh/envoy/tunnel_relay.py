"""The resources by which a relay's Envoy authenticates the connections of outbound-only sites.

Each gateway of such a site has an *entrance*, a filter chain of the relay's ordinary listener. It ends the
mutual TLS, and leads to a socket of the splicer that no other entrance leads to.

See docs/design/tunnels.md.
"""

from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from google.protobuf.wrappers_pb2 import UInt32Value

from proconsul.mesh.envoy import clusters, listeners, tunnels
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.leases import set_leases
from proconsul.mesh.envoy.resources import XdsResource, encode
from proconsul.mesh.envoy.tunnels import TunnelPeer

CONNECTIONS_MAX = 4096 + 2048 + 3072 + 2048 + 512
"""For one gateway: its shares of the splicer's budgets, and its spares."""
SITE_CONNECTIONS_MAX = 16_384
"""For all gateways of a site, since a hostile one can keep connections that the splicer has closed."""


def entrance_chain(spoke: TunnelPeer, tunnel_id: str) -> bytes:
    """Returns the encoded entrance. The end of its lease closes the gateway's calls and spares."""
    name = tunnels.entrance_name(tunnel_id)
    chain = FilterChain(
        name=name,
        filter_chain_match={"server_names": [name]},
        transport_socket=tunnels.accepting(spoke.name),
        transport_socket_connect_timeout=clusters.duration(tunnels.DIAL_TIMEOUT_S),
        filters=[listeners.tcp_filter(tunnels.STATISTICS, _cluster_name(tunnel_id), attempts=1)],
    )
    # A stranger's ClientHello thus reaches neither the splicer nor the gateway's circuit breaker.
    listeners.connect_after_handshake(chain.filters)
    set_leases(chain, spoke.leases(name))
    return encode(chain)


def entrance_cluster(tunnel_id: str, path: str, gateway_count: int) -> Part:
    """Yields the cluster for the splicer's socket at `path`. The site has `gateway_count` gateways."""
    cluster = tunnels.splicer_cluster(_cluster_name(tunnel_id), path)
    limit = UInt32Value(value=min(CONNECTIONS_MAX, SITE_CONNECTIONS_MAX // gateway_count))
    cluster.circuit_breakers.thresholds.add(max_connections=limit, max_pending_requests=limit)
    yield XdsResource.of(cluster.name, cluster)


def _cluster_name(tunnel_id: str) -> str:
    return f"{tunnels.SPLICER}~{tunnel_id}"
