"""Which addresses in the catalog count as those of our own datacenter.

Mesh gateways apply these rules. The status and `migrate check` use them to predict what a gateway refuses, so
this module does not load Envoy's types.

A proxy's addresses count until 5 minutes after its deregistration. A node of Kubernetes counts only if the
gateway is on its host's network. A proxy that is registered by a host name admits its node's private /24, or
its /64. A caller on the gateway's own machine admits the container bridges that the agent sees there.

See docs/design/peering.md, docs/design/tunnels.md.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from proconsul.domain.catalog import types as catalog
from proconsul.mesh.envoy.settings import Settings
from proconsul.net.local_addresses import parse_ip
from proconsul.util.address import Address

FEDERATION_SOURCES = "federation_source_cidrs"
PEERING_SOURCES = "peering_source_cidrs"
PEERING_DESTINATIONS = "peering_destination_cidrs"
_LOOPBACK = frozenset({"127.0.0.0/8", "::1/128"})
_MACHINE_META = frozenset({"consul-network-segment", "synthetic-node"})
"""Every agent gives its node the first key, and a node of Kubernetes has the second."""


class ProxyAddresses(NamedTuple):
    """The addresses of some proxies, in canonical form."""

    hosts: frozenset[str] = frozenset()
    """Without the loopback addresses, which all clusters on a machine have in common."""
    sources: frozenset[str] = frozenset()
    """The addresses or networks from which these proxies connect."""


class OwnAddresses(NamedTuple):
    """The addresses to which no route to a peer may lead."""

    hosts: frozenset[str] = frozenset()
    gateways: frozenset[Address] = frozenset()
    """Where our mesh gateways are reached, also from the WAN. A route to them would loop."""
    shared: frozenset[str] = frozenset()
    """The CIDR blocks in which the operator lets peers use `hosts`."""

    def includes(self, host: str, port: int, name: str = "") -> bool:
        """Returns True if an address is ours. `name` is the host name that was resolved to `host`."""
        host = _canonical(host)
        if not self.gateways.isdisjoint({(host, port), (name.lower(), port)}):
            return True
        return host in self.hosts and not any(
            ip_address(host) in ip_network(network) for network in self.shared
        )


def read_networks(config: object, setting: str) -> tuple[frozenset[str], list[str]]:
    """Returns the CIDR blocks in a setting of a proxy's `Config`, and its invalid items."""
    networks = set[str]()
    invalid = list[str]()
    for text in Settings(config).texts(setting):
        try:
            networks.add(str(ip_network(text, strict=False)))
        except ValueError:
            invalid.append(text)
    return frozenset(networks), invalid


def sources_of(hosts: Iterable[str]) -> frozenset[str]:
    """Returns the IP addresses among `hosts`, or all of the loopback network for one of its addresses."""
    return frozenset(filter(None, map(_source, hosts)))


def of_machines(nodes: Iterable[catalog.Node]) -> frozenset[str]:
    """Returns the addresses of our machines. An external node may be anywhere, even at a peer."""
    machines = (node for node in nodes if not _MACHINE_META.isdisjoint(node.meta or ()))
    return sources_of(node.address for node in machines) - _LOOPBACK


def of_gateways(rows: Iterable[catalog.CheckServiceNode]) -> frozenset[Address]:
    """Returns the LAN and WAN addresses of mesh gateways."""
    found = (row.best_address(wan=wan) for row in rows for wan in (False, True))
    return frozenset((_canonical(host), port) for host, port in found)


def _canonical(host: str) -> str:
    return str(parse_ip(host) or host.lower())


def of_proxies(rows: Iterable[catalog.CheckServiceNode]) -> ProxyAddresses:
    """Returns the addresses of proxies and of their nodes."""
    hosts = set[str]()
    sources = set[str]()
    for row in rows:
        hosts |= sources_of((row.node.address, row.service.address))
        sources.update(_sources_of_proxy(row))
    return ProxyAddresses(frozenset(hosts - _LOOPBACK), frozenset(sources))


def _sources_of_proxy(row: catalog.CheckServiceNode) -> Iterator[str]:
    """Yields the addresses from which a proxy may connect: its own, and that of its node.

    A Kubernetes node is left out, because connections through a load balancer get its address, too.
    A proxy that is registered by a host name is taken to be in the network of its node.
    """
    own = _source(row.service.address)
    node = _source(row.node.address)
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
