"""The routes by which a mesh gateway leads to cluster peers, and leads their streams to our servers.

A peer chooses the names and addresses of its routes, so these accept only our own callers. Services
that we export are not routed here.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from envoy.config.listener.v3.listener_components_pb2 import Filter, FilterChain
from envoy.extensions.filters.network.sni_cluster.v3.sni_cluster_pb2 import SniCluster

from proconsul.mesh.envoy import clusters, listeners, timeouts
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.gateway_routes import GatewayRoute, route_clusters
from proconsul.mesh.envoy.resources import encode
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.source_filters import Sources, guarded, source_filter

type Destinations = Mapping[str, tuple[ClusterEndpoint, ...]]
"""Addresses of peers by server name, which is also the name of the cluster."""

# The names of the filters that admit callers, and the prefixes of their statistics.
PROXY_CALLERS = "mesh_gateway.peers.proxies"
SERVER_CALLERS = "mesh_gateway.peers.servers"


@dataclass(frozen=True, slots=True)
class PeerRoutes:
    """What a gateway routes to peers. `domain.peering.imported_names` has checked all names."""

    services: Mapping[str, Destinations]
    """The imported services, by the trust domain of their peer."""
    servers: Destinations
    """The peers that our leader dials."""
    sources: Sources


def add_peer_routes(
    assembly: Assembly, routes: PeerRoutes | None, limits: Mapping[str, int] | None
) -> list[bytes]:
    """Adds the clusters that lead to peers, and returns the filter chains for the gateway's listeners."""
    if routes is None:
        return []
    assembly.add(PROXY_CALLERS, source_filter, PROXY_CALLERS, routes.sources.of_services)
    assembly.add(SERVER_CALLERS, source_filter, SERVER_CALLERS, routes.sources.of_servers)
    chains: list[bytes] = []
    for domain, services in sorted(routes.services.items()):
        assembly.share_group(f"the peer {domain}", domain, _add_services, services, limits)
        chains.append(_services_chain(domain))
    for name, endpoints in sorted(routes.servers.items()):
        route = GatewayRoute(
            name, (name,), endpoints, clusters.REMOTE_CONNECT_TIMEOUT_S, is_remote=True
        )
        assembly.add(name, route_clusters, route, False, None)
        proxy = listeners.tcp_filter(
            f"mesh_gateway_remote_peering_servers.{name}",
            name,
            listeners.SERVER_ATTEMPTS_MAX,
            for_servers=True,
        )
        chains.append(_chain(name, SERVER_CALLERS, proxy))
    return chains


def _add_services(
    assembly: Assembly, services: Destinations, limits: Mapping[str, int] | None
) -> None:
    for name, endpoints in sorted(services.items()):
        assembly.add(name, _service_cluster, name, endpoints, limits)


def _service_cluster(
    name: str, endpoints: tuple[ClusterEndpoint, ...], limits: Mapping[str, int] | None
) -> Part:
    cluster = clusters.new_cluster(name, timeouts.hop_timeout_s(timeouts.UNMEASURED_ROUND_TRIP_MS))
    clusters.limit_segments(cluster)
    clusters.tolerate_loss(cluster)
    clusters.set_limits(cluster, Settings(limits))
    yield from clusters.with_endpoints(cluster, (Priority(endpoints),))


def _services_chain(domain: str) -> bytes:
    """All services of a peer share a chain, so that the listener stays when they come and go."""
    by_name = listeners.network_filter("sni_cluster", SniCluster())
    proxy = listeners.tcp_filter("mesh_gateway.peers", "unknown", listeners.SERVICE_ATTEMPTS_MAX)
    return _chain(f"*.external.{domain}", PROXY_CALLERS, by_name, proxy)


def _chain(server_name: str, callers: str, *filters: Filter) -> bytes:
    chain = FilterChain(name=server_name, filters=guarded(callers, *filters))
    chain.filter_chain_match.server_names.append(server_name)
    return encode(chain)
