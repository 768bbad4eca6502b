"""The routes by which a mesh gateway leads to cluster peers, and leads their streams to our servers.

A peer chooses the names and addresses of its routes. If it could also call them, it could reach any address
through our gateway. So these routes accept only the addresses of our own callers (ADR 46). Those are in a
filter that is a resource of its own (ECDS), so that a change closes no connection. Services that we export
are not routed here.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import ip_network

from envoy.config.core.v3.address_pb2 import CidrRange
from envoy.config.core.v3.extension_pb2 import TypedExtensionConfig
from envoy.config.listener.v3.listener_components_pb2 import Filter, FilterChain
from envoy.config.rbac.v3.rbac_pb2 import Policy
from envoy.extensions.filters.network.rbac.v3.rbac_pb2 import RBAC
from envoy.extensions.filters.network.sni_cluster.v3.sni_cluster_pb2 import SniCluster
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import ON_DOWNSTREAM_DATA, TcpProxy

from proconsul.mesh.envoy import clusters, listeners
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.gateway_routes import GatewayRoute, route_clusters
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, edit_configs, encode, pack
from proconsul.mesh.envoy.settings import Settings

Destinations = Mapping[str, tuple[ClusterEndpoint, ...]]
"""Addresses of peers by server name, which is also the name of the cluster."""
PROXY_CALLERS, SERVER_CALLERS = "mesh_gateway.peers.proxies", "mesh_gateway.peers.servers"
"""The names of the filters that admit callers, and the prefixes of their statistics."""


@dataclass(frozen=True, slots=True)
class PeerRoutes:
    """What a gateway routes to peers. `domain.peering.imported_names` has checked all names."""

    services: Mapping[str, Destinations]
    """The imported services, by the trust domain of their peer."""
    servers: Destinations
    """The peers that our leader dials."""
    proxy_sources: frozenset[str] = frozenset()
    server_sources: frozenset[str] = frozenset()
    """The callers of `services` and those of `servers`, as IP addresses or CIDR blocks."""


def add_peer_routes(
    assembly: Assembly, routes: PeerRoutes | None, limits: Mapping[str, int] | None
) -> list[bytes]:
    """Adds the clusters that lead to peers, and returns the filter chains for the gateway's listeners."""
    if routes is None:
        return []
    assembly.add(PROXY_CALLERS, _source_filter, PROXY_CALLERS, routes.proxy_sources)
    assembly.add(SERVER_CALLERS, _source_filter, SERVER_CALLERS, routes.server_sources)
    chains: list[bytes] = []
    for domain, services in sorted(routes.services.items()):
        assembly.share_group(f"the peer {domain}", domain, _add_services, services, limits)
        chains.append(_services_chain(domain))
    for name, endpoints in sorted(routes.servers.items()):
        route = GatewayRoute(name, (name,), endpoints, clusters.REMOTE_CONNECT_TIMEOUT_S)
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
    cluster = clusters.new_cluster(name, clusters.REMOTE_CONNECT_TIMEOUT_S)
    clusters.set_limits(cluster, Settings(limits))
    yield from clusters.with_endpoints(cluster, (Priority(endpoints),))


def _services_chain(domain: str) -> bytes:
    """All services of a peer share a chain, so that the listener stays when they come and go."""
    by_name = listeners.network_filter("sni_cluster", SniCluster())
    proxy = listeners.tcp_filter("mesh_gateway.peers", "unknown", listeners.SERVICE_ATTEMPTS_MAX)
    return _chain(f"*.external.{domain}", PROXY_CALLERS, by_name, proxy)


def _chain(server_name: str, callers: str, *filters: Filter) -> bytes:
    """RBAC decides when the first data arrives, so the proxy must not connect before that."""
    guard = Filter(
        name=callers,
        config_discovery={"config_source": FROM_AGENT, "type_urls": [pack(RBAC()).type_url]},
    )
    chain = FilterChain(name=server_name, filters=[guard, *filters])
    chain.filter_chain_match.server_names.append(server_name)
    for proxy in edit_configs(chain.filters, TcpProxy):
        proxy.upstream_connect_mode = ON_DOWNSTREAM_DATA
        proxy.max_early_data_bytes.value = clusters.BUFFER_BYTES_MAX
    return encode(chain)


def _source_filter(name: str, sources: Iterable[str]) -> Part:
    """Without sources, the filter refuses all callers."""
    rbac = RBAC(stat_prefix=f"{name}.", rules={"action": "ALLOW"})
    if principals := b"".join(map(_principal, sorted(sources))):
        policy = rbac.rules.policies["callers"]
        policy.permissions.add(any=True)
        policy.MergeFromString(principals)
    yield XdsResource.of(name, TypedExtensionConfig(name=name, typed_config=pack(rbac)))


@lru_cache(maxsize=1 << 15)
def _principal(source: str) -> bytes:
    """Returns an encoded policy with one principal. Protobuf merges messages that are concatenated."""
    network = ip_network(source)
    block = CidrRange(address_prefix=str(network[0]), prefix_len={"value": network.prefixlen})
    return encode(Policy(principals=[{"direct_remote_ip": block}]))
