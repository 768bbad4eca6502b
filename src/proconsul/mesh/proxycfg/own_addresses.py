"""The addresses of a gateway's own datacenter: only they may call a peer, and no peer may claim them.

Callers are listed one by one, because a load balancer in their network may replace a peer's source address
with its own. If a proxy's machine does that, the check of destinations still protects the machines in the
catalog.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import ip_address, ip_network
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
GRACE_S = 300.0
"""A proxy is deregistered before it stops, and may go on calling for this long."""
_LOOPBACK = frozenset({"127.0.0.0/8", "::1/128"})


class Addresses(NamedTuple):
    """Some addresses of this datacenter, in canonical form."""

    hosts: frozenset[str] = frozenset()
    """Without the loopback addresses, which all clusters on a machine have in common."""
    sources: frozenset[str] = frozenset()
    """The addresses or networks from which these proxies connect."""


class OwnAddresses(NamedTuple):
    """All addresses of this datacenter."""

    hosts: frozenset[str]
    gateways: frozenset[tuple[str, int]]
    """Where our mesh gateways are reached, also from the WAN. A route to them would loop."""
    proxy_sources: frozenset[str]

    def includes(self, endpoint: ClusterEndpoint) -> bool:
        """Returns True if a peer's endpoint would lead back into this datacenter."""
        names = {(endpoint.host, endpoint.port), (endpoint.name.lower(), endpoint.port)}
        is_gateway = not names.isdisjoint(self.gateways)
        return is_gateway or endpoint.host in self.hosts


def own_addresses(inputs: ProxyInputs, gateway_host: str) -> Steps[OwnAddresses]:
    """`gateway_host` is this gateway's LAN address. Only changed shards of instances are computed again."""
    callers = [inputs.get(ingress_gateways) or Addresses()]
    for number, shard in (inputs.get(mesh_instances) or MeshInstances()).shards.items():
        callers.append((yield from inputs.derive(number, _of_shard, shard)))
    gateways, machines = inputs.get(gateway_ports) or frozenset(), inputs.get(nodes) or frozenset()
    hosts = frozenset[str]().union(*(part.hosts for part in callers))
    sources = frozenset[str]().union(*(part.sources for part in callers))
    if _source(gateway_host) in machines:
        sources |= hosts  # pods reach a gateway on a host's network from the address of their node
    return OwnAddresses(machines | hosts, gateways, inputs.linger(sources, GRACE_S))


def configured_sources(gateway: catalog.NodeService, inputs: ProxyInputs) -> frozenset[str] | None:
    """Returns the networks that replace the callers from the catalog, or None if the gateway sets none."""
    texts, networks = Settings(gateway.proxy.config).texts(SOURCES_SETTING), set[str]()
    for text in texts:
        try:
            networks.add(str(ip_network(text, strict=False)))
        except ValueError:
            inputs.leave_out(f"{text!r} in {SOURCES_SETTING}", "write it as in 10.0.0.0/8")
    return frozenset(networks) if texts else None


def sources_of(hosts: Iterable[str]) -> frozenset[str]:
    """Returns the IP addresses among `hosts`, or all of the loopback network for one of its addresses."""
    return frozenset(filter(None, map(_source, hosts)))


async def nodes(query: ProxyQuery) -> frozenset[str]:
    """Returns the addresses of all machines in the catalog."""
    rows = (await query.next(methods.CATALOG_LIST_NODES, DCSpecificRequest())).nodes or ()
    return sources_of(row.address for row in rows) - _LOOPBACK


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
    hosts, sources = set[str](), set[str]()
    for row in rows:
        hosts |= sources_of((row.node.address, row.service.address))
        sources.update(_sources_of_proxy(row))
    return Addresses(frozenset(hosts - _LOOPBACK), frozenset(sources))


def _sources_of_proxy(row: catalog.CheckServiceNode) -> Iterator[str]:
    """Yields the addresses from which a proxy may connect: its own, and that of its node.

    A Kubernetes node is left out, because connections through a load balancer get its address, too.
    A proxy that is registered by a host name is taken to be in the network of its node.
    """
    own, node = _source(row.service.address), _source(row.node.address)
    if own:
        yield own
    if not node or (own and (row.node.meta or {}).get("synthetic-node") == "true"):
        return
    is_named = row.service.address and not own and node not in _LOOPBACK
    yield _network_of(node) if is_named else node


def _network_of(address: str) -> str:
    """Returns the /24 or /64 of an address. A public IPv4 address stands alone, as its /24 is shared."""
    ip = ip_address(address)
    length = 64 if ip.version == 6 else 32 if ip.is_global else 24
    return str(ip_network((ip, length), strict=False))


@lru_cache(maxsize=1 << 15)
def _source(host: str) -> str:
    """Returns a canonical IP address, or "". Loopback gives its network, where any source may occur."""
    if (ip := parse_ip(host)) is None or ip.is_unspecified:
        return ""
    if ip.is_loopback:
        return "::1/128" if ip.version == 6 else "127.0.0.0/8"
    return str(ip)
