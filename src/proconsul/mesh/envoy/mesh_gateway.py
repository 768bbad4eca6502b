"""The snapshot of a mesh gateway, and the Envoy resources that follow from it.

This is the one place that decides what a mesh gateway routes where. `clusters` and `listeners` know how such
things are written for Envoy. The snapshot follows `configSnapshotMeshGateway` in the reference's
agent/proxycfg/snapshot.go. It has only what is decided, such as the address of an instance that counts, so
equal configurations are equal values.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from operator import attrgetter

from envoy.config.listener.v3 import listener_components_pb2
from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.extensions.filters.network.direct_response.v3 import config_pb2 as direct_response_pb2
from envoy.extensions.filters.network.sni_cluster.v3 import sni_cluster_pb2
from msgspec import Struct, structs

from proconsul.domain.federation.gateway_banner import (
    BANNER_NODE,
    RELAY_PREFIX,
    ROUTE_NODE,
    Banner,
    banner_node_at,
)
from proconsul.domain.federation.server_names import LOCAL_PROTOCOLS
from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.mesh.envoy import clusters, listeners, relays
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.balancing import balance_cluster
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.names import (
    SHADOWED,
    datacenter_sni,
    is_valid_sni,
    server_sni,
    service_sni,
)
from proconsul.mesh.envoy.resources import ResourceSet, encode
from proconsul.mesh.envoy.settings import Settings

SERVICE_CONNECT_TIMEOUT_S = 0.5
"""One round trip. After it, the next attempt can still succeed before the caller's sidecar gives up."""


@dataclass(frozen=True, slots=True, order=True)
class RemoteDatacenter:
    """Another datacenter and the WAN addresses of its mesh gateways.

    Service traffic goes to all `gateways`. Server traffic goes only to those that expose their servers,
    because the others refuse the servers' names.
    """

    name: str
    gateways: tuple[ClusterEndpoint, ...]
    server_gateways: tuple[ClusterEndpoint, ...]
    next_hops: tuple[str, ...] = ()
    """With relays: the datacenters whose gateways lead there, in order. Its own name is the direct link."""
    has_transit: bool = False
    """True if this gateway relays the streams of others to it."""


@dataclass(frozen=True, slots=True, order=True)
class LocalServer:
    """A Consul server of the gateway's own datacenter, by its LAN address."""

    node: str
    endpoint: ClusterEndpoint


class LocalService(Struct, frozen=True):
    """The connect-capable instances of a service of the gateway's own datacenter."""

    name: str
    endpoints: tuple[ClusterEndpoint, ...]
    subset: str = ""
    connect_timeout_s: float = 0.0
    """The timeout of the service's resolver. If it is 0, the gateway's timeout applies."""
    balancer: LoadBalancer | None = None
    shard: int = 0
    """Consecutive services of one shard are compared and built together."""


@dataclass(frozen=True, slots=True)
class MeshGatewaySnapshot:
    """Everything one mesh gateway serves. Parts may come in any order, with duplicates."""

    datacenter: str
    domain: str
    """The agents' DNS domain, without trailing dot ("consul")."""
    trust_domain: str
    """`<cluster id>.consul`, from the CA roots."""
    binds: tuple[Bind, ...]
    datacenters: tuple[RemoteDatacenter, ...] = ()
    servers: tuple[LocalServer, ...] = ()
    services: tuple[LocalService, ...] = ()
    wan_federation: bool = False
    """Whether the servers are exposed: service meta `consul-wan-federation` = `1`."""
    connect_timeout_s: float = SERVICE_CONNECT_TIMEOUT_S
    """It applies to calls of services. Calls of servers have their own timeouts."""
    is_dns_logical: bool = False
    banner: Banner | None = None
    limits: Mapping[str, int] | None = None
    """The circuit breakers for calls of services. They do not apply to traffic between servers."""


@dataclass(frozen=True, slots=True)
class _Route:
    """Server names, and the cluster that they lead to."""

    cluster: str
    server_names: tuple[str, ...]
    endpoints: tuple[ClusterEndpoint, ...]
    connect_timeout_s: float
    for_servers: bool = True
    has_banners: bool = False
    """True if the endpoints are gateways that can be asked for their banners one by one."""
    detours: tuple[Priority, ...] = ()
    """If there are any, they replace `endpoints`, which may be their first."""
    check_name: str = ""
    """With relays: the server name by which Envoy checks the route."""
    has_transit: bool = False


def mesh_gateway_resources(snapshot: MeshGatewaySnapshot, assembly: Assembly) -> ResourceSet:
    """Returns all Envoy resources of a mesh gateway. Equal configurations give equal bytes."""
    routes: dict[str, _Route] = {}
    for route in _routes(snapshot):
        # Names come from registrations, and an odd one would make Envoy reject the whole listener.
        if route.cluster not in routes and is_valid_sni(route.cluster):
            routes[route.cluster] = route
            assembly.add(route.cluster, _cluster, route, snapshot.is_dns_logical, snapshot.limits)
    settings = replace(snapshot, binds=(), datacenters=(), servers=(), services=(), banner=None)
    for shard, services in groupby(snapshot.services, attrgetter("shard")):
        assembly.share_group(f"the shard {shard}", shard, _add_services, list(services), settings)
    local_names = service_sni("*", snapshot.datacenter, snapshot.trust_domain)
    name = server_sni(snapshot.datacenter, snapshot.domain, BANNER_NODE)
    is_free = name not in routes and is_valid_sni(name)
    banner = (name, snapshot.banner.value) if snapshot.banner and is_free else None
    assembly.add(
        "the listener", _listeners, snapshot.binds, [*routes.values()], local_names, banner
    )
    if snapshot.binds and (relayed := [route for route in routes.values() if route.has_transit]):
        assembly.add(
            "the transit",
            _transit,
            snapshot.datacenter,
            snapshot.binds,
            relayed,
            snapshot.is_dns_logical,
        )
    return assembly.finish()


def _add_services(
    assembly: Assembly, services: list[LocalService], snapshot: MeshGatewaySnapshot
) -> None:
    datacenter, trust_domain = snapshot.datacenter, snapshot.trust_domain
    subsets = {f"{service.subset}.{service.name}" for service in services if service.subset}
    for service in services:
        if not service.subset and service.name in subsets:
            assembly.leave_out(service.name, SHADOWED)
            continue
        name = service_sni(service.name, datacenter, trust_domain, subset=service.subset)
        timeout_s = service.connect_timeout_s or snapshot.connect_timeout_s
        assembly.add(name, _service_cluster, name, service, timeout_s, snapshot.limits)


def _routes(snapshot: MeshGatewaySnapshot) -> Iterable[_Route]:
    own = snapshot.datacenter.lower()
    for datacenter in sorted(snapshot.datacenters):
        if datacenter.name.lower() == own:
            continue
        suffix = datacenter_sni(datacenter.name, snapshot.trust_domain)
        timeout_s = snapshot.connect_timeout_s
        route = _Route(suffix, (f"*.{suffix}",), datacenter.gateways, timeout_s, for_servers=False)
        yield _with_relays(route, datacenter, snapshot)
        if snapshot.wan_federation:
            servers = server_sni(datacenter.name, snapshot.domain)
            names, timeout_s = (f"*.{servers}", servers), clusters.REMOTE_CONNECT_TIMEOUT_S
            route = _Route(
                servers,
                names,
                datacenter.server_gateways,
                timeout_s,
                has_banners=snapshot.banner is not None,
            )
            yield _with_relays(route, datacenter, snapshot)
    if snapshot.wan_federation:
        every = server_sni(own, snapshot.domain)
        endpoints = tuple(server.endpoint for server in snapshot.servers)
        yield _Route(every, (every,), endpoints, clusters.SERVER_CONNECT_TIMEOUT_S)
        for server in sorted(snapshot.servers):
            name = server_sni(own, snapshot.domain, server.node)
            yield _Route(name, (name,), (server.endpoint,), clusters.SERVER_CONNECT_TIMEOUT_S)


def _with_relays(route: _Route, to: RemoteDatacenter, snapshot: MeshGatewaySnapshot) -> _Route:
    if not to.next_hops:
        return route
    gateways = {
        row.name: row.server_gateways if route.for_servers else row.gateways
        for row in snapshot.datacenters
    }
    detours = tuple(
        _checked(gateways.get(name, ()), name, is_relay=name != to.name) for name in to.next_hops
    )
    node = f"{'servers' if route.for_servers else 'services'}.{BANNER_NODE}"
    return replace(
        route,
        endpoints=route.endpoints if to.name in to.next_hops else (),
        detours=() if to.next_hops == (to.name,) else detours,
        check_name=server_sni(to.name, snapshot.domain, node),
        has_transit=to.has_transit,
    )


def _checked(
    gateways: tuple[ClusterEndpoint, ...], datacenter: str = "", *, is_relay: bool = False
) -> Priority:
    """Envoy's own checks decide if the catalog has no healthy gateway, as when their agents are down."""
    if not any(row.healthy for row in gateways):
        gateways = tuple(structs.replace(row, healthy=True) for row in gateways)
    return Priority(gateways, datacenter, is_relay=is_relay)


def _transit(
    datacenter: str, binds: Sequence[Bind], routes: Sequence[_Route], is_dns_logical: bool
) -> Part:
    """Yields what a relay needs. Its clusters have no detours, which is what prevents loops."""
    chains = []
    for route in routes:
        name = f"{relays.TRANSIT}~{route.cluster}"
        cluster = clusters.new_cluster(name, route.connect_timeout_s, for_servers=route.for_servers)
        relays.check_routes(cluster, route.check_name)
        yield from clusters.with_endpoints(
            cluster, (_checked(route.endpoints),), is_dns_logical=is_dns_logical
        )
        chains.append(_chain(name, (*route.server_names, route.check_name), _forward(route, name)))
    if names := [f"{ROUTE_NODE}.{route.cluster}" for route in routes if route.for_servers]:
        chains.append(_chain("route", names, relays.reliable_banner(RELAY_PREFIX + datacenter)))
    yield from relays.transit_listener(binds, chains)


def _cluster(route: _Route, is_dns_logical: bool, limits: Mapping[str, int] | None) -> Part:
    cluster = clusters.new_cluster(
        route.cluster, route.connect_timeout_s, for_servers=route.for_servers
    )
    if not route.for_servers:
        clusters.set_limits(cluster, Settings(limits))
    if route.detours:
        relays.check_routes(cluster, route.check_name)
        relays.mark_detours(cluster)
    priorities = route.detours or (Priority(route.endpoints),)
    yield from clusters.with_endpoints(cluster, priorities, is_dns_logical=is_dns_logical)
    addresses = {
        ((row.name or row.host).lower(), row.port): row.host.lower()
        for row in sorted(route.endpoints)
    }
    if route.has_banners and len(addresses) > 1:  # load balancing would hide one that fails
        for (registered, port), host in sorted(addresses.items()):
            name = f"{banner_node_at(registered, port)}.{route.cluster}"
            yield clusters.local_cluster(
                name, ClusterEndpoint(host, port), route.connect_timeout_s, "tcp"
            )


def _service_cluster(
    name: str, service: LocalService, connect_timeout_s: float, limits: Mapping[str, int] | None
) -> Part:
    if is_valid_sni(name):
        cluster = clusters.new_cluster(name, connect_timeout_s)
        clusters.set_limits(cluster, Settings(limits))
        if service.balancer and not service.balancer.is_hash_based:  # requests are encrypted here
            balance_cluster(cluster, service.balancer)
        yield from clusters.with_endpoints(cluster, (Priority(service.endpoints),))


def _listeners(
    binds: Sequence[Bind],
    routes: Sequence[_Route],
    local_names: str,
    banner: tuple[str, str] | None,
) -> Part:
    """All local services share one chain, so that the listener stays as it is when they come and go.

    It leads to the cluster that has the server name. Unlike in Consul, it takes only names of services, so
    that a client cannot reach the gateway's other clusters, such as its agent.
    """
    by_name = listeners.network_filter("sni_cluster", sni_cluster_pb2.SniCluster())
    proxy = listeners.tcp_filter("mesh_gateway.services", "unknown", listeners.SERVICE_ATTEMPTS_MAX)
    chains = [_chain("services", [local_names], by_name, proxy)]
    for route in routes:
        proxy = _forward(route, route.cluster)
        chains.append(_chain(route.cluster, route.server_names, proxy))
        if route.for_servers and route.check_name:  # a further name would drain the chain above
            name = f"{ROUTE_NODE}.{route.cluster}"
            chains.append(_chain(name, [name], proxy))
    if any(route.has_transit for route in routes):
        chains.append(relays.transit_chain())
    # Servers of Consul would accept Raft, and a service can be registered with a server's address. Envoy
    # prefers this chain if the client offers any of its protocols.
    names = [local_names, *(name for route in routes for name in route.server_names)]
    refusal = listeners.network_filter("direct_response", direct_response_pb2.Config())
    chains.append(_chain("local-protocols", names, refusal, protocols=LOCAL_PROTOCOLS))
    if remote := [f"*.{BANNER_NODE}.{route.cluster}" for route in routes if route.has_banners]:
        proxy = listeners.tcp_filter("mesh_gateway.banners", "unknown", attempts=2)
        chains.append(_chain("remote-banners", remote, by_name, proxy))
    if banner is not None:
        name, text = banner
        response = direct_response_pb2.Config(response={"inline_string": text})
        chains.append(
            _chain(
                "banner", [name, f"*.{name}"], listeners.network_filter("direct_response", response)
            )
        )
        if any(route.check_name for route in routes):
            checks = [f"{label}.{name}" for label in ("route", "servers", "services")]
            chains.append(_chain("checks", checks, relays.reliable_banner(text.strip())))
    return listeners.gateway_listeners(binds, "mesh_gateway", chains)


def _forward(route: _Route, cluster: str) -> Filter:
    attempts = (
        listeners.SERVER_ATTEMPTS_MAX if route.for_servers else listeners.SERVICE_ATTEMPTS_MAX
    )
    return listeners.tcp_filter(
        f"mesh_gateway.{cluster}", cluster, attempts, for_servers=route.for_servers
    )


def _chain(
    name: str, server_names: Sequence[str], *filters: Filter, protocols: Sequence[str] = ()
) -> bytes:
    return encode(
        listener_components_pb2.FilterChain(
            name=name,
            filter_chain_match={"server_names": server_names, "application_protocols": protocols},
            filters=filters,
        )
    )
