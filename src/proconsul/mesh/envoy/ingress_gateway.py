"""The snapshot of an ingress gateway, and the Envoy resources that follow from it.

The gateway accepts calls from outside of the mesh, and calls services under its own name. Follows
`makeIngressGatewayListeners` in the reference's agent/xds/listeners.go.

The services of a port share their routes in Envoy. So a route is left out if the agent cannot check its
regular expression. A service with its own `TLS.SDS` is reachable only by connections that name one of its
`Hosts` in the handshake.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import replace
from dataclasses import dataclass, field
from functools import reduce
from operator import or_
from typing import NamedTuple

from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.route.v3.route_components_pb2 import VirtualHost
from envoy.extensions.filters.listener.tls_inspector.v3.tls_inspector_pb2 import TlsInspector

from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.config_entries.ingress_tls import GatewayTLSConfig
from proconsul.domain.mesh.config_entries.kinds import (
    WILDCARD,
    IngressGatewayConfigEntry,
    IngressService,
)
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.callees import ALL_CHAINS, calling
from proconsul.mesh.envoy.clusters import alpn_of
from proconsul.mesh.envoy.edge.clients import client_chains, stall_limit
from proconsul.mesh.envoy.forged_headers import remove_twins
from proconsul.mesh.envoy.http import http_filter, routes_resource
from proconsul.mesh.envoy.leases import Leases, holding, set_leases
from proconsul.mesh.envoy.listeners import (
    Bind,
    close_idle_visitors,
    connect_after_handshake,
    new_listener,
    upstream_tcp_filter,
)
from proconsul.mesh.envoy.resources import ResourceSet, XdsResource, digest_of, encode, pack
from proconsul.mesh.envoy.routes import change_headers, virtual_host
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, add_visitor_clusters, callees_of


@dataclass(frozen=True, slots=True)
class IngressGatewaySnapshot:
    """Everything that one ingress gateway serves."""

    trust: tls.ProxyTrust
    leaf: tls.Leaf
    addresses: tuple[str, ...]
    """Each port is opened on all of them."""
    entry: IngressGatewayConfigEntry
    links: tuple[GatewayService, ...]
    """The services of each port."""
    upstreams: Mapping[str, ResolvedUpstream]
    """By name, for every service of `links`."""
    policy: GatewayPolicyConfigEntry = field(default_factory=GatewayPolicyConfigEntry)
    envoy_version: tuple[int, ...] = ()


class _Service(NamedTuple):
    """A service on one port."""

    link: GatewayService
    chain: CompiledDiscoveryChain
    settings: IngressService
    leases: Leases


def ingress_gateway_resources(snapshot: IngressGatewaySnapshot, assembly: Assembly) -> ResourceSet:
    """Returns all Envoy resources of an ingress gateway. Equal snapshots give equal bytes."""
    gateway = snapshot.leaf.service
    assembly.add(gateway, tls.secrets, snapshot.trust, snapshot.leaf)
    ports = _add_services(assembly, snapshot)
    for listener in snapshot.entry.listeners or ():
        if services := ports.get(listener.port):
            secured = snapshot.entry.tls.overridden(listener.tls)
            hosts = (
                _add_hosts(assembly, services, secured)
                if services[0].link.protocol in HTTP_PROTOCOLS
                else {}
            )
            upstreams = (snapshot.upstreams[service.link.service.name] for service in services)
            with calling(assembly, {ALL_CHAINS: callees_of(upstreams)}, snapshot.trust.cutoffs):
                assembly.add(
                    f"port {listener.port}",
                    _listeners,
                    gateway,
                    snapshot.addresses,
                    services,
                    hosts,
                    secured,
                    snapshot.policy,
                    snapshot.envoy_version,
                )
    if snapshot.policy.redirect_to_https or snapshot.policy.redirect_port:
        assembly.leave_out("the redirect to HTTPS", "it needs an API gateway")
    return assembly.finish()


def _add_services(
    assembly: Assembly, snapshot: IngressGatewaySnapshot
) -> dict[int, list[_Service]]:
    """Adds the clusters of all services, and returns the services by port."""
    gateway = snapshot.leaf.service
    entry = snapshot.entry
    declared = {
        (listener.port, service.name): service
        for listener in entry.listeners or ()
        for service in listener.services or ()
    }
    ports: dict[int, list[_Service]] = {}
    configs: dict[str, object] = {}
    for link in snapshot.links:
        name = link.service.name
        upstream = snapshot.upstreams[link.service.name]
        settings = declared.get((link.port, name)) or declared.get((link.port, WILDCARD))
        if settings is None:  # the links arrived before the entry, which may ask for TLS
            continue
        if config := entry.upstream_config(settings):
            upstream = replace(upstream, config={**(upstream.config or {}), **config})
        # Limits belong to a cluster, so a target that is reached with other limits needs another one.
        if any(configs.get(target, config) != config for target in upstream.targets):
            digest = digest_of(repr(config).encode(), 4)
            upstream = replace(upstream, chain=replace(upstream.chain, customization_hash=digest))
            name = f"{digest}~{name}"
        else:
            configs |= dict.fromkeys(upstream.targets, config)
        assembly.share_group(name, (gateway, name), add_visitor_clusters, gateway, upstream)
        ports.setdefault(link.port, []).append(
            _Service(link, upstream.chain, settings, upstream.leases)
        )
    return ports


def _listeners(
    gateway: str,
    addresses: Sequence[str],
    services: Sequence[_Service],
    hosts: Mapping[str, list[bytes]],
    secured: GatewayTLSConfig,
    policy: GatewayPolicyConfigEntry,
    envoy_version: tuple[int, ...],
) -> Part:
    """Yields the listeners and the routes of one port."""
    link = services[0].link
    if link.protocol in HTTP_PROTOCOLS:
        for routes, encoded in hosts.items():
            yield routes_resource(routes, map(VirtualHost.FromString, encoded))
        name = link.protocol
        chains = list(_http_chains(gateway, services, secured))
    else:  # a port for TCP has only one service
        name = link.service.name
        socket = tls.accepting_external(gateway, secured, ())
        proxy = upstream_tcp_filter(name, services[0].chain)
        close_idle_visitors([proxy])
        if socket is not None:
            connect_after_handshake([proxy])
        chains = [FilterChain(filters=[proxy], transport_socket=socket)]
    peerings = reduce(or_, (service.leases for service in services))
    for chain in chains:
        transport = "tls" if chain.HasField("transport_socket") else "plaintext"
        set_leases(chain, peerings | holding(chain.name, transport))
    if link.protocol in HTTP_PROTOCOLS:
        chains = [copy for chain in chains for copy in client_chains(chain, policy, envoy_version)]
    for address in addresses:
        listener = new_listener(Bind(name, address, link.port), "OUTBOUND")
        listener.filter_chains.extend(chains)
        if link.protocol in HTTP_PROTOCOLS:
            listener.socket_options.append(stall_limit(policy))
            # Adding it with the first certificate of a service would close all connections.
            listener.continue_on_listener_filters_timeout = True
            listener.listener_filters.add(
                name="envoy.filters.listener.tls_inspector", typed_config=pack(TlsInspector())
            )
        yield XdsResource.of(listener.name, listener)


def _http_chains(
    gateway: str, services: Sequence[_Service], secured: GatewayTLSConfig
) -> Iterator[FilterChain]:
    """Yields a filter chain for each service with its own certificate, and one for all others."""
    taken: set[str] = set()
    for routes, (link, _, settings, _) in {
        _routes_name(service, secured): service for service in services
    }.items():
        own = settings.own_tls(secured)
        hosts = settings.hosts if own else None
        names = {host.lower().partition(":")[0] for host in hosts or ()} - taken
        taken |= names
        if names or not own:
            yield FilterChain(
                name=routes,
                filter_chain_match={"server_names": sorted(names)} if names else None,
                filters=[http_filter(f"ingress_upstream_{routes}", link.protocol, routes)],
                transport_socket=tls.accepting_external(
                    gateway, own or secured, alpn_of(link.protocol)
                ),
            )


def _routes_name(service: _Service, secured: GatewayTLSConfig) -> str:
    """A service with its own certificate has its own routes, so that no other connection reaches it."""
    link = service.link
    return (
        f"{link.port}_{link.service.name}" if service.settings.own_tls(secured) else str(link.port)
    )


def _add_hosts(
    assembly: Assembly, services: Sequence[_Service], secured: GatewayTLSConfig
) -> dict[str, list[bytes]]:
    """Returns the encoded virtual hosts of one port, by the name of their routes."""
    by_routes: dict[str, dict[str, list[bytes]]] = {}
    taken: set[str] = set()
    for number, service in enumerate(services):
        link = service.link
        hosts = by_routes.setdefault(_routes_name(service, secured), {})
        # Envoy would reject all routes of the port for one domain that is malformed or occurs twice.
        malformed = {domain for domain in _domains(link) if not domain.isprintable()}
        for domain in sorted(malformed):
            assembly.leave_out(f"the host {domain!r}", "correct it in the ingress-gateway entry")
        if domains := sorted(_domains(link) - malformed - taken):
            taken.update(domains)
            name = f"{link.service.name} (service {number} on port {link.port})"
            if host := assembly.share(
                name, name, _encoded_host, service.chain, domains, service.settings
            ):
                hosts[name] = [host]
    return {routes: assembly.fit(hosts) for routes, hosts in by_routes.items()}


def _encoded_host(
    chain: CompiledDiscoveryChain, domains: list[str], settings: IngressService
) -> bytes:
    host = virtual_host(chain, domains)
    change_headers(host, settings)
    remove_twins(host)
    return encode(host)


def _domains(link: GatewayService) -> set[str]:
    """Returns the values of the header `Host` that lead to a service. Clients may add the port."""
    hosts = {host.lower() for host in link.hosts or ()}
    with_port = {f"{host}:{link.port}" for host in hosts if ":" not in host}
    return hosts | with_port or {f"{link.service.name.lower()}.ingress.*"}
