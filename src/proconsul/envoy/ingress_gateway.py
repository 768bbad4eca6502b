"""The snapshot of an ingress gateway, and the Envoy resources that follow from it.

The gateway accepts calls from outside of the mesh, and calls services under its own name. Follows
`makeIngressGatewayListeners` in the reference's agent/xds/listeners.go.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from envoy.config.route.v3.route_components_pb2 import VirtualHost

from proconsul.domain.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.gateways import GatewayService
from proconsul.envoy import tls
from proconsul.envoy.assembly import Assembly, Part
from proconsul.envoy.clusters import alpn_of
from proconsul.envoy.http import http_filter, routes_resource
from proconsul.envoy.listeners import Bind, new_listener, upstream_tcp_filter
from proconsul.envoy.resources import ResourceSet, XdsResource, encode
from proconsul.envoy.routes import virtual_host
from proconsul.envoy.upstreams import ResolvedUpstream, add_clusters

_Services = Sequence[tuple[GatewayService, CompiledDiscoveryChain]]


@dataclass(frozen=True, slots=True)
class IngressGatewaySnapshot:
    """Everything that one ingress gateway serves."""

    trust: tls.Trust
    leaf: tls.Leaf
    addresses: tuple[str, ...]
    """Each port is opened on all of them."""
    has_tls: bool
    links: tuple[GatewayService, ...]
    """The services of each port."""
    upstreams: Mapping[str, ResolvedUpstream]
    """By name, for every service of `links`."""


def ingress_gateway_resources(snapshot: IngressGatewaySnapshot, assembly: Assembly) -> ResourceSet:
    """Returns all Envoy resources of an ingress gateway. Equal snapshots give equal bytes."""
    gateway = snapshot.leaf.service
    assembly.add(gateway, tls.secrets, snapshot.trust, snapshot.leaf)
    for name in sorted(snapshot.upstreams):
        upstream = snapshot.upstreams[name]
        assembly.share_group(name, (gateway, name), add_clusters, gateway, upstream)
    ports: dict[int, list[tuple[GatewayService, CompiledDiscoveryChain]]] = {}
    for link in snapshot.links:
        ports.setdefault(link.port, []).append((link, snapshot.upstreams[link.service.name].chain))
    certificate = gateway if snapshot.has_tls else ""
    for port, services in ports.items():
        is_http = services[0][0].protocol in HTTP_PROTOCOLS
        hosts = _add_hosts(assembly, services) if is_http else []
        assembly.add(f"port {port}", _listeners, snapshot.addresses, services, hosts, certificate)
    return assembly.finish()


def _listeners(
    addresses: Sequence[str], services: _Services, hosts: list[bytes], certificate: str
) -> Part:
    """Yields the listeners of one port. `certificate` is a service's name, or "" for no TLS."""
    link, chain = services[0]
    if link.protocol in HTTP_PROTOCOLS:
        yield routes_resource(str(link.port), map(VirtualHost.FromString, hosts))
        name, alpn = link.protocol, alpn_of(link.protocol)
        proxy = http_filter(f"ingress_upstream_{link.port}", link.protocol, str(link.port))
    else:  # a port for TCP has only one service
        name, alpn = link.service.name, ()
        proxy = upstream_tcp_filter(name, chain)
    socket = tls.accepting(certificate, callers=None, alpn=alpn) if certificate else None
    for address in addresses:
        listener = new_listener(Bind(name, address, link.port), "OUTBOUND")
        listener.filter_chains.add(filters=[proxy], transport_socket=socket)
        yield XdsResource.of(listener.name, listener)


def _add_hosts(assembly: Assembly, services: _Services) -> list[bytes]:
    """Returns the encoded virtual hosts of one port."""
    hosts: dict[str, list[bytes]] = {}
    taken: set[str] = set()
    for number, (link, chain) in enumerate(services):
        # Envoy would reject all routes of the port for one domain that is malformed or occurs twice.
        malformed = {domain for domain in _domains(link) if not domain.isprintable()}
        for domain in sorted(malformed):
            assembly.leave_out(f"the host {domain!r}", "correct it in the ingress-gateway entry")
        if domains := sorted(_domains(link) - malformed - taken):
            taken.update(domains)
            name = f"{link.service.name} (service {number} on port {link.port})"
            if host := assembly.share(name, name, _encoded_host, chain, domains):
                hosts[name] = [host]
    return assembly.fit(hosts)


def _encoded_host(chain: CompiledDiscoveryChain, domains: list[str]) -> bytes:
    return encode(virtual_host(chain, domains))


def _domains(link: GatewayService) -> set[str]:
    """Returns the values of the header `Host` that lead to a service. Clients may add the port."""
    hosts = {host.lower() for host in link.hosts or ()}
    with_port = {f"{host}:{link.port}" for host in hosts if ":" not in host}
    return hosts | with_port or {f"{link.service.name.lower()}.ingress.*"}
