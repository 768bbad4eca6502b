"""The listeners and clusters by which a relay forwards the streams of other datacenters.

The number of PROXY headers before a stream is its hop limit. A relay sends a stream on with fewer headers
than it has received, which is what prevents loops.

See docs/design/tunnels.md.

A relay forwards up to 15,360 connections of services to each datacenter. With several relays, the calls from
and to spokes count towards its gateway's own `limits`, and may use half of `MaxConnections`. Its access log
has one line for each relayed stream, with the address that the PROXY header claims.
"""

from collections.abc import Iterable, Mapping, Sequence
from copy import replace

from proconsul.domain.federation.gateway_banner import (
    BANNER_NODE,
    ONWARD_PROTOCOL,
    RELAY_PREFIX,
    ROUTE_NODE,
    Banner,
)
from proconsul.mesh.envoy import clusters, link_checks, relays
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.gateway_routes import (
    GatewayRoute,
    checked_priority,
    forward,
    forward_check,
    route_clusters,
    sni_chain,
)
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.splicer_plan import RELAYED_PORT


def add_transit(
    assembly: Assembly,
    routes: Sequence[GatewayRoute],
    *,
    datacenter: str,
    binds: Sequence[Bind],
    splicer_directory: str,
    is_dns_logical: bool,
    limits: Mapping[str, int] | None,
) -> None:
    """Adds what a relay needs for these routes. Only the parts of a changed route are built again."""
    own_limit = Settings(limits).number("max_connections")
    direct = [relays.transit_chain(relays.ONWARD)]
    onward: list[bytes] = []
    for route in map(_with_relayed_budget, routes):
        name = _direct_name(route)
        assembly.add(name, _direct_cluster, route, is_dns_logical)
        if (copy := _onward_name(route)) not in (name, route.cluster):
            assembly.add(copy, route_clusters, replace(route, cluster=copy), is_dns_logical, None)
        direct += assembly.share(name, None, _direct_chains, route) or ()
        onward += assembly.share(name, None, _onward_chains, route, own_limit) or ()
    responses = [*_response_chains(datacenter, routes)]
    for name, chains in ((relays.ONWARD, onward), (relays.TRANSIT, direct)):
        bind = relays.transit_bind(name, binds, splicer_directory)
        assembly.add(f"the {name} listener", relays.transit_listener, bind, chains + responses)


def _with_relayed_budget(route: GatewayRoute) -> GatewayRoute:
    """Returns the route with the port at which the splicer counts calls as relayed."""
    if not route.is_tunnelled or route.for_servers:
        return route
    endpoints = tuple(replace(row, port=RELAYED_PORT) for row in route.endpoints)
    detours = tuple(
        row if row.is_relay else checked_priority(endpoints, row.datacenter)
        for row in route.detours
    )
    return replace(route, endpoints=endpoints, detours=detours)


def _onward_name(route: GatewayRoute) -> str:
    """Names the relay's own cluster, or its copy, if that has a detour. Only then are its checks binding."""
    if len(route.detours) < 2:
        return _direct_name(route)
    if route.is_tunnelled and not route.for_servers:
        return f"{relays.TRANSIT}~{relays.ONWARD}~{route.cluster}"
    return route.cluster


def _direct_name(route: GatewayRoute) -> str:
    return f"{relays.TRANSIT}~{route.cluster}"


def _direct_cluster(route: GatewayRoute, is_dns_logical: bool) -> Part:
    cluster = clusters.new_cluster(
        _direct_name(route), route.connect_timeout_s, for_servers=route.for_servers
    )
    clusters.limit_segments(cluster)
    gateways = (checked_priority(route.endpoints),)
    link_checks.add_check(
        cluster,
        route.check_name,
        route.round_trip_ms,
        gateways,
        for_servers=route.for_servers,
        is_only_route=True,
    )
    return clusters.with_endpoints(cluster, gateways, is_dns_logical=is_dns_logical)


def _direct_chains(route: GatewayRoute) -> list[bytes]:
    name = _direct_name(route)
    checks = [route.check_name]
    if route.for_servers:
        checks += [f"{BANNER_NODE}.{route.cluster}", f"*.{BANNER_NODE}.{route.cluster}"]
    limit = relays.transit_limit(name, is_tunnelled=route.is_tunnelled)
    return [
        sni_chain(name, route.server_names, limit, forward(route, name)),
        sni_chain(route.check_name, checks, forward_check(name)),
    ]


def _onward_chains(route: GatewayRoute, own_limit: int | None) -> list[bytes]:
    cluster = _onward_name(route)
    limit = relays.transit_limit(
        cluster,
        own_limit if cluster == route.cluster and not route.for_servers else None,
        is_tunnelled=route.is_tunnelled,
    )
    chains = [sni_chain(route.cluster, route.server_names, limit, forward(route, cluster))]
    if route.for_servers:
        probe = forward_check(cluster)
        name = f"{BANNER_NODE}.{route.cluster}"
        chains.append(sni_chain(name, [name, f"*.{name}"], probe))
        name = f"{ROUTE_NODE}.{route.cluster}"
        chains.append(sni_chain(name, [name], probe, protocols=[ONWARD_PROTOCOL]))
    return chains


def _response_chains(datacenter: str, routes: Sequence[GatewayRoute]) -> Iterable[bytes]:
    """Yields the chains for the names to which the relay responds itself."""
    if names := [f"{ROUTE_NODE}.{route.cluster}" for route in routes if route.for_servers]:
        name = f"route-{len(names)}"  # or each new datacenter would leave a retired chain
        yield sni_chain(name, names, relays.reliable_banner(RELAY_PREFIX + datacenter))
    yield sni_chain("link", [relays.LINK_NAME], relays.reliable_banner(Banner.READY.strip()))
