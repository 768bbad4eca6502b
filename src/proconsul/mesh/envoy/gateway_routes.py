"""The clusters and filter chains by which a mesh gateway reaches servers and other datacenters.

`mesh_gateway` decides which routes there are. This module writes them for Envoy.

A branch's gateway has two default routes to the relays, for services and for servers. Their clusters have
`~branches` in place of the datacenter, so the join of another branch does not change them.
"""

from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from dataclasses import dataclass
from functools import partial

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3 import listener_components_pb2
from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.extensions.filters.network.direct_response.v3 import config_pb2 as direct_response_pb2
from envoy.extensions.filters.network.sni_cluster.v3 import sni_cluster_pb2
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy

from proconsul.domain.federation.gateway_banner import (
    ADMITTED,
    BANNER_NODE,
    PADDED_PROTOCOL,
    ROUTE_NODE,
    GatewayAdmission,
    banner_node_at,
)
from proconsul.domain.federation.server_names import LOCAL_PROTOCOLS
from proconsul.mesh.envoy import clusters, link_checks, listeners, relays, tunnels
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.leases import Leases, lease_name, set_leases
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.resources import edit_configs, encode
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.source_filters import Sources, guarded, source_filter
from proconsul.mesh.envoy.uplinks import Uplink

PROXY_CALLERS = "mesh_gateway.datacenters.proxies"
SERVER_CALLERS = "mesh_gateway.datacenters.servers"
"""The names of the filters that admit callers, and the prefixes of their statistics."""
CHECK_S_MAX = 20.0
"""Without it, a stranger could keep the half-closed connection of a forwarded check for ever."""


@dataclass(frozen=True, slots=True)
class GatewayRoute:
    """Server names, and the cluster that they lead to."""

    cluster: str
    server_names: tuple[str, ...]
    endpoints: tuple[ClusterEndpoint, ...]
    connect_timeout_s: float
    for_servers: bool = True
    is_remote: bool = False
    has_banners: bool = False
    """True if the endpoints are gateways that can be asked for their banners one by one."""
    detours: tuple[Priority, ...] = ()
    """The routes by priority, which replace `endpoints`. Only the direct one may have no endpoints."""
    check_name: str = ""
    """With relays: the server name by which Envoy checks the route."""
    has_transit: bool = False
    is_tunnelled: bool = False
    """True if the destination is outbound-only, so that `endpoints` are stand-ins of the splicer."""
    round_trip_ms: int = 0
    """The step for the slowest of the routes there."""
    direct_check_name: str = ""
    """With only a direct link: the server name by which Envoy checks each of several gateways."""
    uplink: Uplink | None = None
    """If it is set, it replaces `detours`, none of which is a direct link."""
    connections_max: int = clusters.CONNECTIONS_MAX
    """The circuit breaker of a route for servers."""
    replaces: tuple[str, ...] = ()
    """The clusters of the routes that this one covers. Their open connections stay."""
    is_alert: bool = False
    """True if the choice among `detours` needs frequent checks."""
    is_rerouted: bool = False
    """True if the relays' reports have ordered `detours`. Checks would add a load for each pair of sites."""

    @property
    def is_public(self) -> bool:
        """True if anybody may use this route to another datacenter, as for a spoke's first contact.

        It must then lead only to addresses that pass the checks for that datacenter's banner.
        """
        return self.has_transit and self.for_servers


def add_source_filters(
    assembly: Assembly, routes: Iterable[GatewayRoute], sources: Sources
) -> None:
    """Adds the lists of callers to which `route_listeners` refers."""
    if remote := [route for route in routes if route.is_remote]:
        public = [route.cluster for route in remote if route.is_public]
        assembly.add(PROXY_CALLERS, source_filter, PROXY_CALLERS, sources.of_services)
        assembly.add(SERVER_CALLERS, source_filter, SERVER_CALLERS, sources.of_servers, public)


def checked_priority(
    gateways: tuple[ClusterEndpoint, ...], datacenter: str = "", *, is_relay: bool = False
) -> Priority:
    """Envoy's own checks decide if the catalog has no healthy gateway, as when their agents are down."""
    if not any(row.healthy for row in gateways):
        gateways = tuple(replace(row, healthy=True) for row in gateways)
    return Priority(gateways, datacenter, is_relay=is_relay)


def route_clusters(
    route: GatewayRoute, is_dns_logical: bool, limits: Mapping[str, int] | None
) -> Part:
    """Yields the route's cluster, and one for the banner of each of its gateways."""
    if route.uplink:
        yield from clusters.aggregate(route.cluster, route.uplink.members)
        return
    cluster = clusters.new_cluster(
        route.cluster, route.connect_timeout_s, for_servers=route.for_servers
    )
    if route.for_servers:
        limits = {"max_connections": route.connections_max}
    else:
        clusters.tolerate_loss(cluster)
    clusters.set_limits(cluster, Settings(limits))
    _add_checks(cluster, route)
    if route.is_remote:
        relays.mark_detours(cluster, marks=2 if route.is_rerouted else 1)
        clusters.limit_segments(cluster)
    *earlier, last = route.detours or (Priority(route.endpoints),)
    # Nothing could replace the last route, so its checks would decide nothing.
    priorities = *earlier, replace(last, skips_checks=bool(earlier))
    yield from clusters.with_endpoints(cluster, priorities, is_dns_logical=is_dns_logical)
    addresses = {
        banner_node_at(*row.registered): ClusterEndpoint(row.host.lower(), row.port)
        for row in sorted(route.endpoints)
    }
    # Load balancing or a detour would hide one that fails.
    if route.has_banners and (len(addresses) > 1 or len(route.detours) > 1):
        for node, endpoint in addresses.items():
            probe = clusters.new_cluster(f"{node}.{route.cluster}", route.connect_timeout_s)
            probe.ClearField("outlier_detection")
            clusters.limit_segments(probe)
            yield clusters.with_inline_endpoints(probe, (Priority((endpoint,)),))


def _add_checks(cluster: Cluster, route: GatewayRoute) -> None:
    add_check = partial(
        link_checks.add_check,
        cluster,
        round_trip_ms=route.round_trip_ms,
        checked=route.detours[:-1] or (Priority(route.endpoints),),
        for_servers=route.for_servers,
    )
    if len(route.detours) > 1 and not route.is_rerouted:
        add_check(route.check_name, is_alert=route.is_alert)
        if route.for_servers or route.has_transit:
            link_checks.make_binding(cluster)
        if route.has_transit and not route.for_servers:
            link_checks.eject_reluctantly(cluster)
    elif route.is_public:
        add_check(route.check_name, is_only_route=True)
    elif route.direct_check_name and route.endpoints:
        add_check(route.direct_check_name)


def route_listeners(
    binds: Sequence[Bind],
    routes: Sequence[GatewayRoute],
    local_names: str,
    banner: tuple[str, str] | None,
    exported: tuple[Sequence[bytes], Sequence[str]],
    to_peers: Sequence[bytes],
    cutoffs: int,
    has_splicer: bool,
) -> Part:
    """All local services share one chain, so that the listener stays as it is when they come and go.

    It leads to the cluster that has the server name. Unlike in Consul, it takes only names of services, so
    that a client cannot reach the gateway's other clusters, such as its agent. `exported` has the chains
    for calls from peers, and their server names. A rise of `cutoffs` ends the shared chain.
    """
    by_name = listeners.network_filter("sni_cluster", sni_cluster_pb2.SniCluster())
    proxy = listeners.tcp_filter("mesh_gateway.services", "unknown", listeners.SERVICE_ATTEMPTS_MAX)
    services = listener_components_pb2.FilterChain.FromString(
        sni_chain("services", [local_names], by_name, proxy)
    )
    if cutoffs:
        set_leases(services, Leases({services.name: cutoffs}))
    chains = [encode(services), *exported[0], *to_peers]
    for route in routes:
        chains += _route_chains(route)
    if banner is not None and any(route.is_remote for route in routes):
        chains += _admission_chains()
    if any(route.has_transit for route in routes):
        chains.append(relays.transit_chain())
    # Servers of Consul would accept Raft, and a service can be registered with a server's address. Envoy
    # prefers this chain if the client offers any of its protocols.
    names = [local_names, *exported[1], *(name for route in routes for name in route.server_names)]
    chains.append(refusal_chain("local-protocols", names, LOCAL_PROTOCOLS))
    if remote := [f"*.{BANNER_NODE}.{route.cluster}" for route in routes if route.has_banners]:
        proxy = listeners.tcp_filter("mesh_gateway.banners", "unknown", attempts=2)
        name = f"remote-banners-{len(remote)}"  # or each new datacenter would leave a retired chain
        chains.append(sni_chain(name, remote, *guarded(PROXY_CALLERS, by_name, proxy)))
    if banner is not None:
        chains += _banner_chains(*banner, has_relays=any(route.check_name for route in routes))
    # Without a splicer they stay empty: changing them would replace a running listener, and cut its calls.
    options = [*clusters.wan_options(), tunnels.short_send_queue()] if has_splicer else ()
    return listeners.gateway_listeners(binds, "mesh_gateway", chains, options)


def _banner_chains(name: str, text: str, *, has_relays: bool) -> Iterable[bytes]:
    names = [name, f"*.{name}"]
    response = direct_response_pb2.Config(response={"inline_string": text})
    yield sni_chain("banner", names, listeners.network_filter("direct_response", response))
    checks = [f"{label}.{name}" for label in ("servers", "services")]
    yield sni_chain("checks", checks, relays.reliable_banner(text.strip()))
    if has_relays:
        yield sni_chain("route", [f"route.{name}"], relays.reliable_banner(text.strip()))
    padded = relays.reliable_banner(text.strip(), is_padded=True)
    yield sni_chain("padded-banner", names + checks, padded, protocols=[PADDED_PROTOCOL])


def _route_chains(route: GatewayRoute) -> Iterable[bytes]:
    filters = [forward(route, route.cluster)]
    if route.is_remote:
        filters = guarded(SERVER_CALLERS if route.for_servers else PROXY_CALLERS, *filters)
    chain = sni_chain(route.cluster, route.server_names, *filters)
    if route.replaces:
        shared = listener_components_pb2.FilterChain.FromString(chain)
        renewed = map(lease_name, route.replaces)
        set_leases(shared, Leases({lease_name(route.cluster): 0}, dict.fromkeys(renewed, 0)))
        chain = encode(shared)
    yield chain
    if route.for_servers and route.check_name:
        name = f"{ROUTE_NODE}.{route.cluster}"
        names = [name, f"{BANNER_NODE}.{route.cluster}"]
        yield sni_chain(name, names, *guarded(SERVER_CALLERS, forward_check(route.cluster)))


def refusal_chain(name: str, server_names: Sequence[str], protocols: Sequence[str] = ()) -> bytes:
    """Returns an encoded filter chain that closes the connections for these names."""
    refusal = listeners.network_filter("direct_response", direct_response_pb2.Config())
    return sni_chain(name, server_names, refusal, protocols=protocols)


def _admission_chains() -> Iterable[bytes]:
    """Yields the chains by which a diagnosis learns whether the gateway refuses its address."""
    response = relays.reliable_banner(ADMITTED)
    for name, filters in (
        (GatewayAdmission.ANYBODY, [response]),
        (GatewayAdmission.PROXIES, guarded(PROXY_CALLERS, response)),
        (GatewayAdmission.SERVERS, guarded(SERVER_CALLERS, response)),
    ):
        yield sni_chain(name, [name], *filters)


def forward(route: GatewayRoute, cluster: str) -> Filter:
    """Returns the filter that passes the calls of a route on to a cluster."""
    attempts = (
        listeners.SERVER_ATTEMPTS_MAX if route.for_servers else listeners.SERVICE_ATTEMPTS_MAX
    )
    return listeners.tcp_filter(
        f"mesh_gateway.{cluster}", cluster, attempts, for_servers=route.for_servers
    )


def forward_check(cluster: str) -> Filter:
    """Forwards checks, so that they are neither logged nor counted as calls."""
    forwarding = listeners.tcp_filter(relays.CHECKS, cluster, listeners.SERVICE_ATTEMPTS_MAX)
    for proxy in edit_configs([forwarding], TcpProxy):
        proxy.max_downstream_connection_duration.CopyFrom(clusters.duration(CHECK_S_MAX))
    return forwarding


def sni_chain(
    name: str, server_names: Sequence[str], *filters: Filter, protocols: Sequence[str] = ()
) -> bytes:
    """Returns an encoded filter chain for these server names, and for any of these ALPN names."""
    return encode(
        listener_components_pb2.FilterChain(
            name=name,
            filter_chain_match={"server_names": server_names, "application_protocols": protocols},
            filters=filters,
        )
    )
