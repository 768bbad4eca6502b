"""The routes by which a mesh gateway leads to cluster peers, and leads their streams to our servers.

A peer chooses the names and addresses of its routes. If it could also call them, it could reach any address
through our gateway. So these routes accept only the networks of our own callers (ADR 46). Each network has a
filter chain of its own, so that a new one closes no connection. Services that we export are not routed here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import ip_network

from envoy.config.listener.v3.listener_components_pb2 import Filter, FilterChain
from envoy.extensions.filters.network.sni_cluster.v3.sni_cluster_pb2 import SniCluster

from proconsul.mesh.envoy import clusters, listeners
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.gateway_routes import GatewayRoute, route_clusters
from proconsul.mesh.envoy.resources import encode
from proconsul.mesh.envoy.settings import Settings

Destinations = Mapping[str, tuple[ClusterEndpoint, ...]]
"""Addresses of peers by server name, which is also the name of the cluster."""


@dataclass(frozen=True, slots=True)
class PeerRoutes:
    """What a gateway routes to peers. `domain.peering.imported_names` has checked all names."""

    services: Mapping[str, Destinations]
    """The imported services, by the trust domain of their peer."""
    servers: Destinations
    """The peers that our leader dials."""
    proxy_networks: tuple[str, ...] = ()
    server_networks: tuple[str, ...] = ()
    """The callers of `services` and those of `servers`, as canonical CIDR blocks without duplicates."""


def add_peer_routes(
    assembly: Assembly, routes: PeerRoutes | None, limits: Mapping[str, int] | None
) -> list[bytes]:
    """Adds the clusters that lead to peers, and returns the filter chains for the gateway's listeners."""
    if routes is None:
        return []
    chains: list[bytes] = []
    for domain, services in sorted(routes.services.items()):
        assembly.share_group(f"the peer {domain}", domain, _add_services, services, limits)
        chains += assembly.share(domain, None, _service_chains, domain, routes.proxy_networks) or ()
    for name, endpoints in sorted(routes.servers.items()):
        route = GatewayRoute(name, (name,), endpoints, clusters.REMOTE_CONNECT_TIMEOUT_S)
        assembly.add(name, route_clusters, route, False, None)
        proxy = listeners.tcp_filter(
            f"mesh_gateway_remote_peering_servers.{name}",
            name,
            listeners.SERVER_ATTEMPTS_MAX,
            for_servers=True,
        )
        chains += _chains(name, routes.server_networks, proxy)
    return chains


def _add_services(
    assembly: Assembly, services: Destinations, limits: Mapping[str, int] | None
) -> None:
    for name, endpoints in sorted(services.items()):
        assembly.add(name, _service_cluster, name, endpoints, limits)


def _service_cluster(
    name: str, endpoints: tuple[ClusterEndpoint, ...], limits: Mapping[str, int] | None
) -> Part:
    cluster = clusters.new_cluster(name, clusters.REMOTE_CONNECT_TIMEOUT_S)
    clusters.set_limits(cluster, Settings(limits))
    yield from clusters.with_endpoints(cluster, (Priority(endpoints),))


def _service_chains(domain: str, networks: Iterable[str]) -> list[bytes]:
    """All services of a peer share their chains, so that the listener stays when they come and go."""
    by_name = listeners.network_filter("sni_cluster", SniCluster())
    proxy = listeners.tcp_filter("mesh_gateway.peers", "unknown", listeners.SERVICE_ATTEMPTS_MAX)
    return list(_chains(f"*.external.{domain}", networks, by_name, proxy))


def _chains(server_name: str, networks: Iterable[str], *filters: Filter) -> Iterator[bytes]:
    """Envoy never backtracks from a server name, so it refuses callers from all other networks."""
    for network in map(ip_network, networks):
        chain = FilterChain(name=f"{server_name} from {network}", filters=filters)
        chain.filter_chain_match.server_names.append(server_name)
        chain.filter_chain_match.source_prefix_ranges.add(
            address_prefix=str(network[0]), prefix_len={"value": network.prefixlen}
        )
        yield encode(chain)
