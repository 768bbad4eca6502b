"""The snapshot of a mesh gateway, and the Envoy resources that follow from it.

This is the one place that decides what a mesh gateway routes where. `gateway_routes` knows how such
things are written for Envoy. The snapshot follows `configSnapshotMeshGateway` in the reference's
agent/proxycfg/snapshot.go. It has only what is decided, such as the address of an instance that counts, so
equal configurations are equal values.
"""

from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from copy import replace
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter

from msgspec import Struct

from proconsul.domain.federation.gateway_banner import (
    BANNER_NODE,
    Banner,
)
from proconsul.domain.mesh.ca.stream_names import server_name as stream_name
from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.mesh.envoy import clusters, timeouts
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.balancing import balance_cluster
from proconsul.mesh.envoy.callees import calling
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, preferring_healthy
from proconsul.mesh.envoy.exported import GatewayExports, add_exports, exported_callees
from proconsul.mesh.envoy.gateway_routes import (
    GatewayRoute,
    add_source_filters,
    checked_priority,
    refusal_chain,
    route_clusters,
    route_listeners,
)
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.names import (
    SHADOWED,
    datacenter_sni,
    is_valid_sni,
    server_sni,
    service_sni,
)
from proconsul.mesh.envoy.peer_routes import PeerRoutes, add_peer_routes
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.source_filters import Sources
from proconsul.mesh.envoy.transit import add_transit
from proconsul.mesh.envoy.tunnel_plan import NO_SPLICER, TunnelPlanner
from proconsul.mesh.envoy.tunnels import GatewayTunnels, TunnelledGateway, add_secrets
from proconsul.mesh.envoy.uplinks import Uplink, uplink_clusters

SERVER_CONNECTIONS_MAX = 6144
"""The limit for the route to one of our servers, which is open to strangers (docs/design/tunnels.md).

It exceeds the unfinished handshakes that a server keeps, because Envoy cannot evict. Five such routes, and
the one to any server, cannot use up the connections of the gateway.
"""
SIBLINGS = "~branches"
"""Takes the place of the datacenter in the names of the clusters that lead to all other branches."""
_NOBODY = Sources()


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
    round_trip_ms: int = 0
    """The step of `domain.federation.round_trips` for the slowest route there."""
    is_checked: bool = False
    """True if checks choose among its gateways even without a detour, since a frozen one accepts TCP."""
    is_branch: bool = False
    is_sibling: bool = False
    """True if both it and our datacenter are branches. All such datacenters share their routes."""
    tunnelled: tuple[TunnelledGateway, ...] = ()
    """The gateways of an outbound-only datacenter. It has no `gateways`."""
    accepts_our_tunnels: bool = False
    is_suspected: bool = False
    """True if our servers have recently missed its responses, or take a detour there."""
    avoided_relays: tuple[str, ...] = ()
    """Those of `next_hops` that report that they do not reach it."""


@dataclass(frozen=True, slots=True, order=True)
class LocalServer:
    """A Consul server of the gateway's own datacenter, by its LAN address."""

    node: str
    endpoint: ClusterEndpoint
    grpc_tls_port: int = 0
    source_ips: tuple[str, ...] = ()
    """Further addresses from which it connects to gateways."""
    host_ip: str = ""
    """The address of its Kubernetes node, if it is a pod."""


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
    connect_timeout_s: float = 0.0
    """It applies to calls of services, and not of servers. If it is 0, the timeouts follow the links."""
    is_dns_logical: bool = False
    banner: Banner | None = None
    limits: Mapping[str, int] | None = None
    """The circuit breakers for calls of services. They do not apply to traffic between servers."""
    exports: GatewayExports | None = None
    stream_servers: tuple[ClusterEndpoint, ...] | None = None
    """Where our servers accept the streams of cluster peers. It is None unless those pass the gateways."""
    peer_routes: PeerRoutes | None = None
    sources: Sources = _NOBODY
    """The callers of the routes to other datacenters."""
    cutoffs: int = 0
    """A rise ends the open connections from other datacenters to our services."""
    tunnels: GatewayTunnels | None = None
    splicer_directory: str = ""
    """It is empty if the gateway has no splicer, and therefore no `tunnels`."""
    http_proxy_file: str = ""
    """If it is set, the gateways of other datacenters are dialled only through that proxy."""


def mesh_gateway_resources(snapshot: MeshGatewaySnapshot, assembly: Assembly) -> ResourceSet:
    """Returns all Envoy resources of a mesh gateway. Equal configurations give equal bytes."""
    planner = TunnelPlanner(assembly, snapshot.splicer_directory)
    snapshot = _add_tunnels(assembly, planner, _behind_proxy(assembly, planner, snapshot))
    if snapshot.splicer_directory:
        planner.add_plan()
    routes: dict[str, GatewayRoute] = {}
    for route in _routes(snapshot):
        # Names come from registrations, and an odd one would make Envoy reject the whole listener.
        if route.cluster not in routes and is_valid_sni(route.cluster):
            routes[route.cluster] = route
    for uplink in dict.fromkeys(route.uplink for route in routes.values() if route.uplink):
        assembly.add(uplink.members[0], uplink_clusters, uplink, snapshot.limits)
    for route in routes.values():
        assembly.add(route.cluster, route_clusters, route, snapshot.is_dns_logical, snapshot.limits)
    settings = replace(
        snapshot,
        binds=(),
        datacenters=(),
        servers=(),
        services=(),
        banner=None,
        exports=None,
        stream_servers=None,
        peer_routes=None,
        sources=_NOBODY,
        tunnels=None,
        splicer_directory="",
    )
    for shard, services in groupby(snapshot.services, attrgetter("shard")):
        assembly.share_group(f"the shard {shard}", shard, _add_services, list(services), settings)
    local_names = service_sni("*", snapshot.datacenter, snapshot.trust_domain)
    name = server_sni(snapshot.datacenter, snapshot.domain, BANNER_NODE)
    is_free = name not in routes and is_valid_sni(name)
    banner = (name, snapshot.banner.value) if snapshot.banner and is_free else None
    add_source_filters(assembly, routes.values(), snapshot.sources)
    exported = add_exports(assembly, snapshot.exports)
    to_peers = add_peer_routes(assembly, snapshot.peer_routes, snapshot.limits)
    exports = snapshot.exports
    with (
        calling(assembly, exported_callees(exports), exports.trust.cutoffs)
        if exports
        else nullcontext()
    ):
        has_listener = assembly.add(
            "the listener",
            route_listeners,
            snapshot.binds,
            [*routes.values()],
            local_names,
            banner,
            exported,
            [*to_peers, *planner.entrances, *_own_name_refusals(snapshot)],
            snapshot.cutoffs,
            bool(snapshot.splicer_directory),
        )
    if has_listener and snapshot.tunnels and snapshot.tunnels.relays:
        planner.add_exit(assembly.resources[-1])
    if snapshot.binds and (relayed := [route for route in routes.values() if route.has_transit]):
        add_transit(
            assembly,
            relayed,
            datacenter=snapshot.datacenter,
            binds=snapshot.binds,
            splicer_directory=snapshot.splicer_directory,
            is_dns_logical=snapshot.is_dns_logical,
            limits=snapshot.limits,
        )
    return assembly.finish()


def _behind_proxy(
    assembly: Assembly, planner: TunnelPlanner, snapshot: MeshGatewaySnapshot
) -> MeshGatewaySnapshot:
    """Returns the snapshot with stand-ins as the gateways that an HTTP proxy leads to.

    So no route has a case for the proxy, and none can go around it.
    """
    if not snapshot.http_proxy_file:
        return snapshot
    dialled = {hop for row in snapshot.datacenters for hop in row.next_hops or (row.name,)}
    stand_ins = {}
    if snapshot.splicer_directory:
        gateways = {
            row.name: row.gateways + row.server_gateways
            for row in snapshot.datacenters
            if row.name in dialled
        }
        stand_ins = planner.add_proxied(gateways, snapshot.http_proxy_file)
    else:
        assembly.leave_out("every route through the HTTP proxy", NO_SPLICER)

    def replaced(gateways: tuple[ClusterEndpoint, ...]) -> tuple[ClusterEndpoint, ...]:
        return tuple(dict.fromkeys(stand_ins[row] for row in gateways if row in stand_ins))

    datacenters = (
        replace(row, gateways=replaced(row.gateways), server_gateways=replaced(row.server_gateways))
        for row in snapshot.datacenters
    )
    return replace(snapshot, datacenters=tuple(datacenters))


def _add_tunnels(
    assembly: Assembly, planner: TunnelPlanner, snapshot: MeshGatewaySnapshot
) -> MeshGatewaySnapshot:
    """Returns the snapshot with stand-ins as the gateways of spokes."""
    tunnels = snapshot.tunnels
    if tunnels is None or not snapshot.binds:
        return snapshot
    by_name = {row.name: row for row in snapshot.datacenters}
    add_secrets(assembly, tunnels)
    for relay in tunnels.relays:
        gateways = by_name[relay.name].gateways
        planner.add_relay(relay, gateways, tunnels.own_id)
    spokes = {spoke: by_name[spoke.name].tunnelled for spoke in tunnels.spokes}
    stand_ins = planner.add_spokes(spokes)
    for spoke, tunnelled in spokes.items():
        found = [row for row in tunnelled if row.id in stand_ins]
        by_name[spoke.name] = replace(
            by_name[spoke.name],
            gateways=tuple(stand_ins[row.id].of_services for row in found),
            server_gateways=tuple(
                stand_ins[row.id].of_servers for row in found if row.exposes_servers
            ),
        )
    return replace(snapshot, datacenters=tuple(by_name.values()))


def _add_services(
    assembly: Assembly, services: list[LocalService], snapshot: MeshGatewaySnapshot
) -> None:
    datacenter = snapshot.datacenter
    trust_domain = snapshot.trust_domain
    subsets = {f"{service.subset}.{service.name}" for service in services if service.subset}
    for service in services:
        if not service.subset and service.name in subsets:
            assembly.leave_out(service.name, SHADOWED)
            continue
        name = service_sni(service.name, datacenter, trust_domain, subset=service.subset)
        timeout_s = (
            service.connect_timeout_s or snapshot.connect_timeout_s or timeouts.hop_timeout_s(0)
        )
        assembly.add(name, _service_cluster, name, service, timeout_s, snapshot.limits)


def _routes(snapshot: MeshGatewaySnapshot) -> Iterable[GatewayRoute]:
    own = snapshot.datacenter.lower()
    by_name = {row.name: row for row in snapshot.datacenters}
    for datacenter in sorted(snapshot.datacenters):
        has_own_routes = datacenter.avoided_relays or not datacenter.is_sibling
        if datacenter.name.lower() != own and has_own_routes:
            yield from _remote_routes(datacenter, by_name, snapshot)
    yield from _sibling_routes(by_name, snapshot)
    if snapshot.stream_servers is not None:
        name = stream_name(own, snapshot.trust_domain).lower()
        yield GatewayRoute(
            name, (name,), snapshot.stream_servers, clusters.SERVER_CONNECT_TIMEOUT_S
        )
    if snapshot.wan_federation:
        every = server_sni(own, snapshot.domain)
        endpoints = tuple(server.endpoint for server in snapshot.servers)
        yield GatewayRoute(every, (every,), endpoints, clusters.SERVER_CONNECT_TIMEOUT_S)
        for server in sorted(snapshot.servers):
            name = server_sni(own, snapshot.domain, server.node)
            yield GatewayRoute(
                name,
                (name,),
                (server.endpoint,),
                clusters.SERVER_CONNECT_TIMEOUT_S,
                connections_max=SERVER_CONNECTIONS_MAX,
            )


def _remote_routes(
    datacenter: RemoteDatacenter,
    by_name: Mapping[str, RemoteDatacenter],
    snapshot: MeshGatewaySnapshot,
) -> Iterable[GatewayRoute]:
    suffix = datacenter_sni(datacenter.name, snapshot.trust_domain)
    hops = [by_name[name] for name in datacenter.next_hops if name in by_name]
    timeout_s = _connect_timeout_s(snapshot, datacenter.round_trip_ms, for_servers=False)
    route = GatewayRoute(
        suffix, (f"*.{suffix}",), datacenter.gateways, timeout_s, for_servers=False
    )
    if datacenter.is_checked:
        check = server_sni(datacenter.name, snapshot.domain, f"services.{BANNER_NODE}")
        route = replace(route, direct_check_name=check)
    yield _with_relays(route, datacenter, hops, snapshot)
    if snapshot.wan_federation:
        servers = server_sni(datacenter.name, snapshot.domain)
        route = GatewayRoute(
            servers,
            (f"*.{servers}", servers),
            datacenter.server_gateways,
            _connect_timeout_s(snapshot, datacenter.round_trip_ms, for_servers=True),
            has_banners=snapshot.banner is not None,
        )
        yield _with_relays(route, datacenter, hops, snapshot)


def _sibling_routes(
    by_name: Mapping[str, RemoteDatacenter], snapshot: MeshGatewaySnapshot
) -> Iterable[GatewayRoute]:
    """Yields a branch's default routes to the relays, which stay the same when another joins."""
    if not (names := sorted(name for name, row in by_name.items() if row.is_sibling)):
        return
    relays = by_name[names[0]].next_hops
    slowest_ms = max((by_name[name].round_trip_ms for name in relays if name in by_name), default=0)
    siblings = RemoteDatacenter(SIBLINGS, (), (), next_hops=relays, round_trip_ms=slowest_ms)
    for route in _remote_routes(siblings, by_name, snapshot):
        yield replace(
            route,
            server_names=("*" + route.cluster.partition(SIBLINGS)[2],),
            replaces=tuple(route.cluster.replace(SIBLINGS, name) for name in names),
            check_name="",
            has_banners=False,
        )


def _own_name_refusals(snapshot: MeshGatewaySnapshot) -> Iterable[bytes]:
    """Keeps unknown names of our datacenter off the default routes, since a relay would send them back."""
    if any(row.is_sibling for row in snapshot.datacenters):
        servers = server_sni(snapshot.datacenter, snapshot.domain)
        services = datacenter_sni(snapshot.datacenter, snapshot.trust_domain)
        yield refusal_chain("own-names", [f"*.{servers}", f"*.{services}"])


def _connect_timeout_s(
    snapshot: MeshGatewaySnapshot, round_trip_ms: int, *, for_servers: bool
) -> float:
    hop_s = max(timeouts.hop_timeout_s(round_trip_ms), clusters.REMOTE_CONNECT_TIMEOUT_S)
    return hop_s if for_servers else snapshot.connect_timeout_s or hop_s


def _with_relays(
    route: GatewayRoute,
    to: RemoteDatacenter,
    hops: list[RemoteDatacenter],
    snapshot: MeshGatewaySnapshot,
) -> GatewayRoute:
    route = replace(route, is_remote=True, round_trip_ms=to.round_trip_ms)
    if not to.next_hops:
        return route
    detours = tuple(
        checked_priority(gateways, hop.name, is_relay=hop.name != to.name)
        for hop in hops
        if (gateways := hop.server_gateways if route.for_servers else hop.gateways)
        or hop.name == to.name
    )
    node = f"{'servers' if route.for_servers else 'services'}.{BANNER_NODE}"
    check_name = server_sni(to.name, snapshot.domain, node)
    route = replace(
        route,
        has_transit=to.has_transit,
        is_tunnelled=bool(to.tunnelled),
        check_name=check_name,
    )
    if to.next_hops == (to.name,) and not route.is_public:
        return route
    route = replace(route, detours=detours)
    if to.name in to.next_hops:
        # A tunnel's stand-in responds locally, so its checks cost no traffic.
        return replace(route, is_alert=to.is_suspected or route.is_tunnelled)
    if to.avoided_relays:
        ordered = sorted(detours, key=lambda relay: relay.datacenter in to.avoided_relays)
        return replace(route, endpoints=(), detours=tuple(ordered), is_rerouted=True)
    return replace(route, endpoints=(), uplink=_uplink(route, hops, snapshot))


def _uplink(
    route: GatewayRoute, relays: list[RemoteDatacenter], snapshot: MeshGatewaySnapshot
) -> Uplink | None:
    """Returns None if checks have nothing to choose. As on a direct link, servers try gateways in turn."""
    if route.for_servers:
        choices = len(route.detours)
        suffix = server_sni(snapshot.datacenter, snapshot.domain)
    else:
        choices = sum(len(relay.endpoints) for relay in route.detours)
        suffix = datacenter_sni(snapshot.datacenter, snapshot.trust_domain)
    if choices < 2:
        return None
    round_trip_ms = max(relay.round_trip_ms for relay in relays)
    return Uplink(
        suffix=suffix,
        relays=route.detours,
        connect_timeout_s=_connect_timeout_s(
            snapshot, round_trip_ms, for_servers=route.for_servers
        ),
        round_trip_ms=round_trip_ms,
        for_servers=route.for_servers,
        is_alert=any(relay.is_suspected for relay in relays[:-1]),
    )


def _service_cluster(
    name: str, service: LocalService, connect_timeout_s: float, limits: Mapping[str, int] | None
) -> Part:
    if is_valid_sni(name):
        cluster = clusters.new_cluster(name, connect_timeout_s)
        clusters.set_limits(cluster, Settings(limits))
        if service.balancer and not service.balancer.is_hash_based:  # requests are encrypted here
            balance_cluster(cluster, service.balancer)
        yield from clusters.with_endpoints(cluster, (preferring_healthy(service.endpoints),))
