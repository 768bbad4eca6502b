"""The listeners and clusters by which a relay forwards the streams of other datacenters (ADR 45).

The number of PROXY headers before a stream is its hop limit. A relay sends a stream on with fewer headers
than it has received, which is what prevents loops.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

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
    sni_chain,
)
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.settings import Settings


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
    for route in routes:
        name = _direct_name(route)
        assembly.add(name, _direct_cluster, route, is_dns_logical)
        direct += assembly.share(name, None, _direct_chains, route) or ()
        onward += assembly.share(name, None, _onward_chains, route, own_limit) or ()
    responses = [*_response_chains(datacenter, routes)]
    for name, chains in ((relays.ONWARD, onward), (relays.TRANSIT, direct)):
        bind = relays.transit_bind(name, binds, splicer_directory)
        assembly.add(f"the {name} listener", relays.transit_listener, bind, chains + responses)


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
        checks.append(f"{BANNER_NODE}.{route.cluster}")
    limit = relays.transit_limit(name, is_tunnelled=route.is_tunnelled)
    return [
        sni_chain(name, route.server_names, limit, forward(route, name)),
        sni_chain(route.check_name, checks, forward_check(name)),
    ]


def _onward_chains(route: GatewayRoute, own_limit: int | None) -> list[bytes]:
    """Leads to the relay's own route if that has a detour. Only then are its checks always binding."""
    has_detour = len(route.detours) > 1
    cluster = route.cluster if has_detour else _direct_name(route)
    limit = relays.transit_limit(
        cluster,
        own_limit if has_detour and not route.for_servers else None,
        is_tunnelled=route.is_tunnelled,
    )
    chains = [sni_chain(route.cluster, route.server_names, limit, forward(route, cluster))]
    if route.for_servers:
        probe = forward_check(cluster)
        name = f"{BANNER_NODE}.{route.cluster}"
        chains.append(sni_chain(name, [name], probe))
        name = f"{ROUTE_NODE}.{route.cluster}"
        chains.append(sni_chain(name, [name], probe, protocols=[ONWARD_PROTOCOL]))
    return chains


def _response_chains(datacenter: str, routes: Sequence[GatewayRoute]) -> Iterable[bytes]:
    """Yields the chains for the names to which the relay responds itself."""
    if names := [f"{ROUTE_NODE}.{route.cluster}" for route in routes if route.for_servers]:
        name = f"route-{len(names)}"  # or each new datacenter would leave a retired chain
        yield sni_chain(name, names, relays.reliable_banner(RELAY_PREFIX + datacenter))
    yield sni_chain("link", [relays.LINK_NAME], relays.reliable_banner(Banner.READY.strip()))
