"""The filter chains by which a mesh gateway lets cluster peers call exported services.

Each service has a chain for each peer, so that removing one ends no other connection. TCP passes through to
the sidecar, which checks the caller. For HTTP the gateway ends TLS, because only we know the service's
routers and splitters. The server names are those of the reference's agent/xds/listeners.go.

See docs/design/peering.md.
"""

import re
from collections.abc import Iterator

from envoy.config.listener.v3.listener_components_pb2 import Filter, FilterChain
from envoy.config.route.v3.route_components_pb2 import VirtualHost
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.filters.network.set_filter_state.v3 import set_filter_state_pb2
from msgspec import Struct

from proconsul.domain.mesh.ca.called import Callee
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.peering.service_names import exported_sni
from proconsul.mesh.envoy import clusters, forwarding, profile, tls
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.http import http_filter, routes_resource
from proconsul.mesh.envoy.leases import holding, set_leases
from proconsul.mesh.envoy.listeners import SERVICE_ATTEMPTS_MAX, network_filter, tcp_filter
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.mesh.envoy.resources import edit_configs, encode
from proconsul.mesh.envoy.routes import virtual_host
from proconsul.mesh.envoy.single_identity import identity_filter
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, add_clusters

CLUSTER_PREFIX = "exported~"
NO_CLUSTER = "unknown"
"""It refuses new connections while no instance is healthy. The service's cluster would try the others, and
leave the decision to the caller, but a peer knows only the health of our gateways."""


class GatewayExport(Struct, frozen=True):
    """A service, and the peers that may call it."""

    name: str
    peers: tuple[tls.PeerTrust, ...]
    cluster: str = ""
    """For TCP: the gateway's cluster of the local service that answers."""
    upstream: ResolvedUpstream | None = None
    """For HTTP: the chain, with only local endpoints."""
    callees: frozenset[Callee] = frozenset()
    """The local services that answer."""


class GatewayExports(Struct, frozen=True):
    """Everything that a gateway serves to peers."""

    trust: tls.ProxyTrust
    services: tuple[GatewayExport, ...]
    leaf: tls.Leaf | None = None
    """It is set if a service speaks HTTP."""


def add_exports(
    assembly: Assembly, exports: GatewayExports | None
) -> tuple[list[bytes], list[str]]:
    """Adds clusters, routes and secrets. Returns the encoded filter chains, and their server names."""
    if exports is None:
        return [], []
    gateway = exports.leaf.service if exports.leaf else ""
    if exports.leaf:
        assembly.add(gateway, tls.secrets, exports.trust, exports.leaf)
    chains: dict[str, list[bytes]] = {}
    taken: set[str] = set()
    for service in exports.services:
        part = f"the export of {service.name}"
        if service.upstream:
            if not assembly.add(part, _routes, service.name, service.upstream.chain):
                continue
            assembly.share_group(part, part, add_clusters, gateway, service.upstream)
        for peer in service.peers:
            # Names come from registrations. An odd or repeated one would make Envoy reject the listener.
            name = _chain_name(service, peer, exports.trust)
            if name not in taken and is_valid_sni(name):
                taken.add(name)
                chains.setdefault(part, []).extend(
                    _add_chain(
                        assembly=assembly, name=name, service=service, peer=peer, gateway=gateway
                    )
                )
    return assembly.fit(chains), sorted(taken)


def exported_callees(exports: GatewayExports) -> dict[str, frozenset[Callee]]:
    """Returns the local services behind the chains of `add_exports`, by the name of the chain."""
    return {
        _chain_name(service, peer, exports.trust): service.callees
        for service in exports.services
        for peer in service.peers
    }


def _chain_name(service: GatewayExport, peer: tls.PeerTrust, trust: tls.ProxyTrust) -> str:
    return exported_sni(service.name, peer.name, trust.domain).lower()


def _add_chain(
    assembly: Assembly, name: str, service: GatewayExport, peer: tls.PeerTrust, gateway: str
) -> list[bytes]:
    if service.upstream is None:
        chain = assembly.share(name, None, _passing_chain, name, service.name, service.cluster)
    else:
        assembly.add(f"the roots of the peer {peer.name}", tls.peer_secret, peer)
        protocol = service.upstream.chain.protocol
        chain = assembly.share(
            name, None, _terminating_chain, name, service.name, protocol, peer, gateway
        )
    return [chain] if chain else []


def _statistics(service: str) -> str:
    return f"mesh_gateway_local_peered.{re.sub('[.:]', '_', service)}"


def _passing_chain(name: str, service: str, cluster: str) -> bytes:
    proxy = tcp_filter(_statistics(service), cluster, SERVICE_ATTEMPTS_MAX)
    return encode(
        FilterChain(name=name, filter_chain_match={"server_names": [name]}, filters=[proxy])
    )


def _terminating_chain(
    name: str, service: str, protocol: str, peer: tls.PeerTrust, gateway: str
) -> bytes:
    proxy = http_filter(_statistics(service), protocol, CLUSTER_PREFIX + service)
    for manager in edit_configs([proxy], HttpConnectionManager):
        profile.linger(manager, protocol)
        forwarding.set_early(manager, forwarding.PEER_NAME, peer.name)
        manager.forward_client_cert_details = manager.SANITIZE_SET
        # Consul's sidecars would take a subject or a DNS name that ends in `;URI=...` for the caller.
        manager.set_current_client_cert_details.cert = True
        manager.set_current_client_cert_details.uri = True
    chain = FilterChain(
        name=name,
        filter_chain_match={"server_names": [name]},
        transport_socket_connect_timeout=clusters.duration(10),
        transport_socket=tls.accepting(
            gateway, protocol, callers=tls.validation(()), peer=peer.name
        ),
        filters=[_identity_check(peer), _upstream_hint(peer.name, protocol), proxy],
    )
    set_leases(chain, holding(name) | holding(name, "http"))  # for TCP, its clusters do not exist
    return encode(chain)


def _identity_check(peer: tls.PeerTrust) -> Filter:
    """Returns the filter that refuses a certificate unless its only URI is a service of this peer."""
    name = forwarding.SEGMENT
    return identity_filter(f"{re.escape(peer.origin)}/ns/{name}/dc/{name}/svc/{name}")


def _upstream_hint(peer: str, protocol: str) -> Filter:
    """Gives each peer its own connections to sidecars, which outlast changes for other peers."""
    alpn = ",".join((forwarding.gateway_hint(peer), *clusters.alpn_of(protocol)))
    state = set_filter_state_pb2.Config()
    value = state.on_new_connection.add(object_key="envoy.network.application_protocols")
    value.format_string.text_format_source.inline_string = alpn
    return network_filter("set_filter_state", state)


def _routes(service: str, chain: CompiledDiscoveryChain) -> Part:
    host = virtual_host(chain, ["*"])
    if not {forwarding.CLIENT_CERT, forwarding.PEER_NAME}.isdisjoint(_changed_headers(host)):
        raise ValueError(
            f"a router or splitter changes {forwarding.CLIENT_CERT} or {forwarding.PEER_NAME}, which"
            " identify the caller, so remove that from its RequestHeaders"
        )
    yield routes_resource(CLUSTER_PREFIX + service, [host])


def _changed_headers(host: VirtualHost) -> Iterator[str]:
    for route in host.routes:
        for step in (route, *route.route.weighted_clusters.clusters):
            yield from (option.header.key.lower() for option in step.request_headers_to_add)
            yield from map(str.lower, step.request_headers_to_remove)
