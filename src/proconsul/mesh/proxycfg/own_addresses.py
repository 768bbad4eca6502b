"""Collects the addresses of a gateway's own datacenter: only they may call out, and no peer may claim them.

Callers are listed one by one, because a load balancer in their network may replace a stranger's source
address with its own. `address_rules` has the rules for single rows of the catalog.
"""

import asyncio
from collections.abc import Iterator
from enum import IntEnum, auto
from ipaddress import ip_network

from proconsul.domain.catalog import types as catalog
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.mesh.envoy.source_filters import Sources
from proconsul.mesh.proxycfg import address_rules as rules
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.address_rules import OwnAddresses, ProxyAddresses
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.mesh_instances import MeshInstances, Shard, mesh_instances
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.net.local_addresses import parse_ip
from proconsul.rpc import methods
from proconsul.util.steps import Steps

GRACE_S = 300.0
"""A proxy or server is deregistered before it stops, and may go on calling for this long."""
UNKNOWN_METHOD_S = 30.0


class _UnionSlot(IntEnum):
    """The slots in which `ProxyInputs.derive` caches the results of `_union`."""

    ALL_CALLERS = auto()
    PROXY_HOSTS = auto()
    PROXY_SOURCES = auto()


def own_addresses(gateway: catalog.NodeService, inputs: ProxyInputs) -> Steps[OwnAddresses]:
    """Returns the addresses to which no route to a peer may lead."""
    proxies = yield from _proxies(inputs)
    return OwnAddresses(
        proxies.hosts | (inputs.get(_machines) or frozenset()),
        (inputs.get(_mesh_gateways) or OwnAddresses()).gateways,
        configured_networks(gateway, rules.PEERING_DESTINATIONS, inputs) or frozenset(),
    )


def own_sources(
    gateway: catalog.NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[Sources]:
    """Returns the addresses from which our proxies and servers connect to a gateway."""
    proxies = yield from _proxies(inputs)
    own = rules.sources_of([gateway.address or agent.address])
    callers = [proxies.sources]
    rows = inputs.get(fetch.servers) or ()
    servers = rules.sources_of(ip for row in rows for ip in (row.endpoint.host, *row.source_ips))
    if own & (inputs.get(_mesh_gateways) or OwnAddresses()).hosts:
        # Pods reach a gateway on a host's network from the address of their node.
        callers.append(proxies.hosts)
        servers |= rules.sources_of(row.host_ip for row in rows)
    machine = own | rules.sources_of([agent.address])
    if any(machine & sources for sources in (servers, *callers)):
        # Connections within one machine are not masqueraded.
        local = machine.union(_bridges(gateway, agent, inputs))
        callers.append(local)
        if machine & servers:
            servers |= local
    # Servers may use the routes to services, too, for the handshake of `mesh why`.
    everyone = yield from inputs.derive(_UnionSlot.ALL_CALLERS, _union, [servers, *callers])
    return Sources(
        inputs.linger("callers", everyone, GRACE_S), inputs.linger("servers", servers, GRACE_S)
    )


def federation_sources(
    gateway: catalog.NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[Sources]:
    """Returns the callers of the routes to other datacenters.

    These are our proxies and servers, the machines that hold a leaf, and the configured networks.
    """
    configured = configured_networks(gateway, rules.FEDERATION_SOURCES, inputs) or frozenset()
    found = yield from own_sources(gateway, agent, inputs)
    # They do not linger, because the servers remove them only when their leaves cannot be used any more.
    holders = inputs.get_section("the holders of leaves", _leaf_holders) or frozenset()
    if not (configured or holders):
        return found
    return Sources(configured | holders | found.of_services, configured | found.of_servers)


def configured_networks(
    gateway: catalog.NodeService, setting: str, inputs: ProxyInputs
) -> frozenset[str] | None:
    """Returns the CIDR blocks in a setting, or None if the gateway does not have it."""
    networks, invalid = rules.read_networks(gateway.proxy.config, setting)
    for text in invalid:
        inputs.leave_out(f"{text!r} in {setting}", "write it as in 10.0.0.0/8")
    return networks if networks or invalid else None


def _bridges(
    gateway: catalog.NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Iterator[str]:
    """Yields the container networks of the machine, except those that contain an advertised address."""
    advertised = list(
        filter(None, map(parse_ip, (agent.address, gateway.best_address(wan=True)[0])))
    )
    for network in agent.host.container_networks(inputs) if agent.host else ():
        if not any(ip in ip_network(network) for ip in advertised):
            yield network


def _proxies(inputs: ProxyInputs) -> Steps[ProxyAddresses]:
    """Returns the addresses of all our proxies. Only changed shards of instances are computed again."""
    kinds = catalog.API_GATEWAY, catalog.INGRESS_GATEWAY
    parts = [inputs.get(_calling_gateways, kind) or ProxyAddresses() for kind in kinds]
    for number, shard in (inputs.get(mesh_instances) or MeshInstances()).shards.items():
        parts.append((yield from inputs.derive(number, _of_shard, shard)))
    hosts = yield from inputs.derive(_UnionSlot.PROXY_HOSTS, _union, [part.hosts for part in parts])
    sources = yield from inputs.derive(
        _UnionSlot.PROXY_SOURCES, _union, [part.sources for part in parts]
    )
    return ProxyAddresses(hosts, sources)


def _union(parts: list[frozenset[str]]) -> Steps[frozenset[str]]:
    yield
    return frozenset[str]().union(*parts)


def _of_shard(shard: Shard) -> Steps[ProxyAddresses]:
    yield
    groups = (group for groups in shard.values() for group in groups)
    return rules.of_proxies(row for group in groups for row in group.rows)


async def _machines(query: ProxyQuery) -> frozenset[str]:
    response = await query.next(methods.CATALOG_LIST_NODES, DCSpecificRequest())
    return rules.of_machines(response.nodes or ())


async def _leaf_holders(query: ProxyQuery) -> frozenset[str]:
    """Returns the addresses of the machines that call without a registered proxy."""
    query.make_optional()
    try:
        response = await query.next(methods.CONNECT_CA_LEAF_HOLDERS, DCSpecificRequest())
    except UnknownMethodError:  # The server is Consul's.
        await asyncio.sleep(0 if query.value is None else UNKNOWN_METHOD_S)
        return query.value or frozenset()
    return rules.sources_of(response.addresses)


async def _calling_gateways(query: ProxyQuery, kind: str) -> ProxyAddresses:
    """Returns the addresses of the only callers that `mesh_instances` lacks."""
    return rules.of_proxies(await _of_kind(query, kind))


async def _mesh_gateways(query: ProxyQuery) -> OwnAddresses:
    """Returns the addresses of our mesh gateways and of their nodes."""
    rows = await _of_kind(query, catalog.MESH_GATEWAY)
    return OwnAddresses(rules.sources_of(row.node.address for row in rows), rules.of_gateways(rows))


async def _of_kind(query: ProxyQuery, kind: str) -> list[catalog.CheckServiceNode]:
    request = ServiceDumpRequest(service_kind=kind, use_service_kind=True)
    return (await query.next(methods.INTERNAL_SERVICE_DUMP, request)).nodes or []
