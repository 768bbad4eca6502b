"""The queries about links to other datacenters, for timeouts, pools and checks.

See docs/design/calls.md, docs/design/tunnels.md.
"""

import asyncio
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.link_report import LinkReport
from proconsul.domain.federation.round_trips import INTERVAL_S, slowest_route_ms
from proconsul.domain.mesh.call.route import CallTopology, OwnGateways
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.mesh_gateway import RemoteDatacenter
from proconsul.mesh.envoy.timeouts import DETOUR_ROUND_TRIP_MS_MIN, TUNNEL_ROUND_TRIP_MS_MIN
from proconsul.mesh.envoy.tunnels import TunnelledGateway
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.rpc import methods
from proconsul.runtime.polling import next_poll

UNKNOWN_METHOD_S = 600.0
"""How often servers of Consul are asked again. They log each request."""


@dataclass(frozen=True, slots=True)
class SidecarRoute:
    """The properties of a route on which a sidecar's clusters depend. The default is a direct link."""

    next_hops: tuple[str, ...] = ()
    round_trip_ms_min: int = 0
    gateways: tuple[tuple[ClusterEndpoint | TunnelledGateway, ...], ...] = ()
    """Those of each relay, and of the destination."""
    is_redundant: bool = False
    """True if a new connection may work while an open one is silently broken."""


async def round_trips_ms(query: ProxyQuery) -> dict[str, int]:
    """Returns the step of each distant datacenter. It polls, because the servers do not store them."""
    query.make_optional()
    await next_poll(0 if query.value is None else INTERVAL_S)
    try:
        response = await query.call(
            methods.INTERNAL_ROUND_TRIPS, DCSpecificRequest(allow_stale=True)
        )
    except UnknownMethodError:
        await asyncio.sleep(0 if query.value is None else UNKNOWN_METHOD_S)
        return query.value or {}
    return response.steps_ms or {}


async def link_report(query: ProxyQuery) -> LinkReport:
    """Returns a server's view of its links. Consul has none, so Envoy's checks decide alone."""
    query.make_optional()
    try:
        report = await query.next(methods.INTERNAL_LINKS, DCSpecificRequest())
    except UnknownMethodError:
        await asyncio.sleep(UNKNOWN_METHOD_S if query.value == LinkReport() else 0)
        return LinkReport()
    return LinkReport(suspected=report.suspected, avoided=report.avoided)


async def sidecar_routes(query: ProxyQuery) -> dict[str, SidecarRoute]:
    """Returns the route of our gateways to each other datacenter."""
    query.make_optional()
    datacenters = await fetch.remote_datacenters(query)
    return {name: _route(row, datacenters) for name, row in datacenters.items()}


def _route(to: RemoteDatacenter, datacenters: Mapping[str, RemoteDatacenter]) -> SidecarRoute:
    names = dict.fromkeys((*to.next_hops, to.name))
    passed = (datacenters[name] for name in names if name in datacenters)
    gateways = tuple(row.tunnelled or row.gateways for row in passed)
    has_choice = len(to.next_hops) > 1 or any(len(group) > 1 for group in gateways)
    # A tunnel may be dialled anew from another address. A branch cannot count another's gateways.
    is_redundant = has_choice or bool(to.tunnelled) or to.is_sibling
    if to.tunnelled:
        return SidecarRoute(to.next_hops, TUNNEL_ROUND_TRIP_MS_MIN, gateways, is_redundant)
    if len(names) > 1:
        return SidecarRoute(to.next_hops, DETOUR_ROUND_TRIP_MS_MIN, gateways, is_redundant)
    return SidecarRoute(gateways=gateways, is_redundant=is_redundant)


class Barriers(NamedTuple):
    """What keeps a sidecar from dialling other datacenters itself (docs/design/tunnels.md)."""

    outbound_only: frozenset[str] = frozenset()
    has_http_proxy: bool = False


async def barriers(query: ProxyQuery) -> Barriers:
    """Returns what our servers say about outbound-only datacenters, and about their own HTTP proxy."""
    query.make_optional()
    response = await query.next(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, DCSpecificRequest())
    return Barriers(frozenset(response.outbound_only or ()), bool(response.is_behind_http_proxy))


def call_topology(
    inputs: ProxyInputs, agent: ProxyEnvironment, branches: Container[str]
) -> CallTopology:
    """Returns the topology for the routes of an Envoy, which never depend on the health of gateways."""

    def known() -> Barriers:
        return inputs.get(barriers) or Barriers()

    return CallTopology(
        is_branch=branches.__contains__,
        is_outbound_only=lambda name: name in known().outbound_only,
        is_behind_http_proxy=lambda: bool(agent.http_proxy_file) or known().has_http_proxy,
        own_gateways=lambda: OwnGateways.NONE,
    )


def sidecar_round_trip_ms(inputs: ProxyInputs, datacenter: str) -> int:
    """Returns the step that a sidecar allows for calls through gateways to another datacenter."""
    route = (inputs.get(sidecar_routes) or {}).get(datacenter, SidecarRoute())
    measured = slowest_route_ms(inputs.get(round_trips_ms) or {}, datacenter, route.next_hops)
    return max(measured, route.round_trip_ms_min)
