"""Collects the routes of a mesh gateway to cluster peers, and the route of their streams to our servers.

Follows agent/proxycfg/mesh_gateway.go. Unlike there, a name belongs to the oldest peering that claims it, and
no route leads back into our own datacenter. Without peers, it follows only the entry `mesh`
and the list of trust bundles.
"""

from collections.abc import Callable, Iterable
from copy import replace
from operator import attrgetter

from msgspec import Struct

from proconsul.domain.catalog.types import MESH_GATEWAY, NodeService
from proconsul.domain.errors import (
    MissingPermissionError,
    PermissionDeniedError,
    UnknownMethodError,
)
from proconsul.domain.peering import requests as pr
from proconsul.domain.peering.imported_names import domain_of_servers, is_mesh_domain
from proconsul.domain.peering.types import Peering
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.mesh_gateway import LocalServer
from proconsul.mesh.envoy.peer_routes import Destinations, PeerRoutes
from proconsul.mesh.envoy.source_filters import Sources
from proconsul.mesh.envoy.tls import ProxyTrust
from proconsul.mesh.proxycfg import fetch, imports, own_addresses
from proconsul.mesh.proxycfg.address_rules import PEERING_SOURCES
from proconsul.mesh.proxycfg.callers import calling_peers
from proconsul.mesh.proxycfg.destinations import GATEWAYS, DestinationFilter
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.imports import Endpoints
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import WAIT_NS, ProxyQuery
from proconsul.rpc import methods
from proconsul.runtime.scope import run_concurrently
from proconsul.util.address import parse_host_port
from proconsul.util.steps import Steps

type _Filter = Callable[[str, dict[str, Endpoints]], dict[str, Endpoints]]
"""It takes the name of a peer and its endpoints by server name, and returns the permitted ones."""


class DialedPeer(Struct, frozen=True):
    """A peer whose servers our leader dials."""

    name: str
    server_name: str
    endpoints: Endpoints


async def dialed_peers(query: ProxyQuery, gateway: str) -> list[DialedPeer]:
    """Returns the peers that our leader dials, oldest first."""
    rows = [row for row in await _peerings(query, gateway) if row.is_dialer and row.is_live]
    rows.sort(key=attrgetter("create_index"))
    listed = {row.name: _endpoints(row.addresses) for row in rows}
    query.wait_ns = imports.REFRESH_NS if imports.has_host_names(listed.values()) else WAIT_NS
    before = [row.endpoints for row in query.value or ()]
    resolved = await run_concurrently(
        "peers",
        (imports.resolve(name, {name: endpoints}, before) for name, endpoints in listed.items()),
    )
    return [
        DialedPeer(row.name, row.peer_server_name.lower(), found[row.name])
        for row, found in zip(rows, resolved, strict=True)
    ]


async def _peerings(query: ProxyQuery, gateway: str) -> list[Peering]:
    """Servers of Consul lack the first method, and want a further permission for the second."""
    try:
        request = pr.ServiceBundlesQuery(service_name=gateway)
        return (await query.next(methods.INTERNAL_DIALED_PEERINGS, request)).peerings or []
    except UnknownMethodError:
        pass
    try:
        return (await query.next(methods.PEERING_LIST, pr.PeeringQuery())).peerings or []
    except PermissionDeniedError as error:
        raise MissingPermissionError("peering:read") from error


def _endpoints(addresses: list[str]) -> Endpoints:
    found = []
    for address in addresses[: imports.ADDRESSES_MAX]:
        try:
            found.append(ClusterEndpoint(*parse_host_port(address)))
        except ValueError:
            continue
    return tuple(found)


def stream_servers(servers: Iterable[LocalServer], inputs: ProxyInputs) -> Endpoints | None:
    """Returns where our servers accept the streams of peers, or None if those do not pass gateways.

    As in Consul, all servers share the connections. A follower refuses a stream at once, and the dialer's
    next attempt reaches the next server. That heals faster than waiting for the gateway to learn the leader.
    """
    if not ((mesh := inputs.get(fetch.mesh)) and mesh.peers_through_gateways):
        return None
    found = tuple(
        replace(row.endpoint, port=row.grpc_tls_port) for row in servers if row.grpc_tls_port
    )
    if not found:
        inputs.leave_out("the route of peers to our servers", "set ports.grpc_tls on the servers")
    return found


def collect_peer_routes(
    gateway: NodeService,
    agent: ProxyEnvironment,
    trust: ProxyTrust,
    permitted: DestinationFilter,
    inputs: ProxyInputs,
) -> Steps[PeerRoutes | None]:
    """Returns None if there is no peer to route to."""
    domains = trust.domains
    mesh = inputs.get(fetch.mesh)
    peers = calling_peers(inputs, trust, gateway.service, MESH_GATEWAY)
    dialed = mesh and mesh.peers_through_gateways and inputs.get(dialed_peers, gateway.service)
    if not (peers or dialed):
        return None
    own = yield from own_addresses.own_addresses(gateway, inputs)

    def is_ours(endpoint: ClusterEndpoint) -> bool:
        return own.includes(endpoint.host, endpoint.port, endpoint.name)

    def usable(peer: str, found: dict[str, Endpoints]) -> dict[str, Endpoints]:
        listed = {row for endpoints in found.values() for row in endpoints}
        outside = imports.reachable(
            peer=peer, endpoints=listed, own_address=agent.address, inputs=inputs, is_ours=is_ours
        )
        allowed = set(permitted(GATEWAYS, outside))
        return {name: tuple(filter(allowed.__contains__, rows)) for name, rows in found.items()}

    services: dict[str, dict[str, Endpoints]] = {}
    for peer in peers:
        _add_imported(
            services=services, peer=peer.name, domain=peer.domain, usable=usable, inputs=inputs
        )
        yield
    configured = own_addresses.configured_networks(gateway, PEERING_SOURCES, inputs)
    if configured is None:
        sources = yield from own_addresses.own_sources(gateway, agent, inputs)
    else:
        sources = Sources(configured, configured)
    return PeerRoutes(services, _servers(dialed or (), domains, usable, inputs), sources)


def _add_imported(
    services: dict[str, dict[str, Endpoints]],
    peer: str,
    domain: str,
    usable: _Filter,
    inputs: ProxyInputs,
) -> None:
    """The datacenters of a federation share their trust domain, and so may have equal server names."""
    if not is_mesh_domain(domain):
        inputs.leave_out(f"the peer {peer}", "its trust domain does not have the form <id>.consul")
        return
    by_name = services.setdefault(domain, {})
    imported = inputs.get_section(f"the services of the peer {peer}", imports.services, peer)
    routes = {}
    for found in (imported or {}).values():
        if found.names is None or found.names.trust_domain != domain:
            inputs.leave_out(f"a service of the peer {peer}", imports.REFUSED_NAMES)
        elif found.names.sni in by_name:
            reason = "an older peering has its server name, so call it with the gateway mode remote"
            inputs.leave_out(f"a service of the peer {peer}", reason)
        else:
            routes[found.names.sni] = found.endpoints
    by_name |= usable(peer, routes)


def _servers(
    dialed: Iterable[DialedPeer], own_domains: tuple[str, ...], usable: _Filter, inputs: ProxyInputs
) -> Destinations:
    servers: dict[str, Endpoints] = {}
    for peer in dialed:
        part = f"the route to the servers of the peer {peer.name}"
        if domain_of_servers(peer.server_name) in ("", *own_domains):
            inputs.leave_out(part, "their name is invalid or in our own trust domain")
        elif peer.server_name in servers:
            inputs.leave_out(part, "an older peering has their name, so delete one of the two")
        else:
            servers |= usable(peer.name, {peer.server_name: peer.endpoints})
    return servers
