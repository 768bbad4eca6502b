"""The addresses of a gateway's own datacenter: only they may call a peer, and no peer may claim them.

The callers are summarised as networks, so that the gateway's listener does not change with every new proxy.
A load balancer that replaces source addresses makes a peer look like one of ours. The check of destinations
then still protects the machines in the catalog.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_network
from typing import NamedTuple

from proconsul.domain.catalog import types as catalog
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.mesh_instances import MeshInstances, Shard, mesh_instances
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.net.local_addresses import parse_ip
from proconsul.rpc import methods
from proconsul.util.steps import Steps

SOURCES_SETTING = "peering_source_cidrs"
NETWORKS_MAX = 256
"""Each network costs a filter chain for each peer. Above this number, private networks are widened."""
_LOOPBACK = ("127.0.0.0/8", "::1/128")


class Addresses(NamedTuple):
    """Some addresses of this datacenter, in canonical form."""

    hosts: frozenset[str] = frozenset()
    """Without the loopback addresses, which all clusters on a machine have in common."""
    networks: frozenset[str] = frozenset()
    """The networks from which these hosts connect."""


class OwnAddresses(NamedTuple):
    """All addresses of this datacenter."""

    hosts: frozenset[str]
    gateways: frozenset[tuple[str, int]]
    """Where our mesh gateways are reached, also from the WAN. A route to them would loop."""
    proxy_networks: tuple[str, ...]

    def includes(self, endpoint: ClusterEndpoint) -> bool:
        """Returns True if a peer's endpoint would lead back into this datacenter."""
        names = {(endpoint.host, endpoint.port), (endpoint.name.lower(), endpoint.port)}
        is_gateway = not names.isdisjoint(self.gateways)
        return is_gateway or endpoint.host in self.hosts


def own_addresses(inputs: ProxyInputs) -> Steps[OwnAddresses]:
    """Only the changed shards of the mesh's instances are computed again."""
    callers = [inputs.get(ingress_gateways) or Addresses()]
    for number, shard in (inputs.get(mesh_instances) or MeshInstances()).shards.items():
        callers.append((yield from inputs.derive(number, _of_shard, shard)))
    networks = frozenset().union(*(part.networks for part in callers))
    gateways = inputs.get(gateway_ports) or frozenset()
    hosts = (inputs.get(nodes) or Addresses()).hosts.union(*(part.hosts for part in callers))
    return OwnAddresses(hosts, gateways, (yield from inputs.derive(0, _summarised, networks)))


def configured_networks(
    gateway: catalog.NodeService, inputs: ProxyInputs
) -> tuple[str, ...] | None:
    """Returns the networks that replace those from the catalog, or None if the gateway sets none."""
    texts, networks = Settings(gateway.proxy.config).texts(SOURCES_SETTING), set[str]()
    for text in texts:
        try:
            networks.add(str(ip_network(text, strict=False)))
        except ValueError:
            inputs.leave_out(f"{text!r} in {SOURCES_SETTING}", "write it as in 10.0.0.0/8")
    return tuple(sorted(networks)) if texts else None


def exact_networks(hosts: Iterable[str]) -> tuple[str, ...]:
    """Returns a network for each address. The kernel chooses any source for a call within the loopback."""
    ips = {ip for ip in map(parse_ip, hosts) if ip is not None}
    networks = {_LOOPBACK[ip.version == 6] if ip.is_loopback else str(ip_network(ip)) for ip in ips}
    return tuple(sorted(networks))


async def nodes(query: ProxyQuery) -> Addresses:
    """Returns the addresses of all machines in the catalog."""
    rows = (await query.next(methods.CATALOG_LIST_NODES, DCSpecificRequest())).nodes or ()
    return _addresses(row.address for row in rows)


async def ingress_gateways(query: ProxyQuery) -> Addresses:
    """Returns the addresses of the only callers that `mesh_instances` lacks."""
    return _of_instances(await _of_kind(query, catalog.INGRESS_GATEWAY))


async def gateway_ports(query: ProxyQuery) -> frozenset[tuple[str, int]]:
    """Returns the LAN and WAN addresses of our mesh gateways."""
    rows = await _of_kind(query, catalog.MESH_GATEWAY)
    found = (row.best_address(wan=wan) for row in rows for wan in (False, True))
    return frozenset((str(parse_ip(host) or host.lower()), port) for host, port in found)


async def _of_kind(query: ProxyQuery, kind: str) -> list[catalog.CheckServiceNode]:
    request = ServiceDumpRequest(service_kind=kind, use_service_kind=True)
    return (await query.next(methods.INTERNAL_SERVICE_DUMP, request)).nodes or []


def _of_shard(shard: Shard) -> Steps[Addresses]:
    yield
    groups = (group for groups in shard.values() for group in groups)
    return _of_instances(row for group in groups for row in group.rows)


def _of_instances(rows: Iterable[catalog.CheckServiceNode]) -> Addresses:
    """A proxy in a container may connect from its own address, or from that of its node."""
    return _addresses(host for row in rows for host in (row.node.address, row.service.address))


def _addresses(hosts: Iterable[str]) -> Addresses:
    found = [pair for pair in map(_canonical, set(hosts)) if pair]
    return Addresses(
        frozenset(host for host, network in found if network not in _LOOPBACK),
        frozenset(network for _, network in found),
    )


@lru_cache(maxsize=1 << 15)
def _canonical(host: str) -> tuple[str, str] | None:
    """Returns an IP address and its network. The neighbours of a public IPv4 address are strangers."""
    if (ip := parse_ip(host)) is None or ip.is_unspecified:
        return None
    if ip.is_loopback:
        return str(ip), _LOOPBACK[ip.version == 6]
    length = 64 if ip.version == 6 else 32 if ip.is_global else 24
    return str(ip), str(ip_network((ip, length), strict=False))


def _summarised(networks: frozenset[str]) -> Steps[tuple[str, ...]]:
    yield
    if len(networks) > NETWORKS_MAX:
        networks = frozenset(map(_widened, networks))
    return tuple(sorted(networks))


def _widened(text: str) -> str:
    network = ip_network(text)
    return str(network.supernet(8)) if network.prefixlen in (24, 64) else text
