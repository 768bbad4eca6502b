"""The snapshot of a terminating gateway, and the Envoy resources that follow from it.

The gateway accepts calls from the mesh for services that have no proxy, with their certificates and their
intentions. Follows `makeTerminatingGatewayListener` in the reference's agent/xds/listeners.go.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import product

from proconsul.domain.mesh.config_entries.disconnects import Disconnect
from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.domain.mesh.config_entries.terminating_gateway import LinkedService
from proconsul.domain.peering.service_names import exported_sni
from proconsul.mesh.envoy import clusters, profile, tls
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.balancing import balance_cluster
from proconsul.mesh.envoy.branch_callers import add_branches, fit_branches, without_branches
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, preferring_healthy
from proconsul.mesh.envoy.inbound import Inbound
from proconsul.mesh.envoy.jwt import with_keyless_fallback
from proconsul.mesh.envoy.listeners import SERVICE_ATTEMPTS_MAX, Bind, gateway_listeners
from proconsul.mesh.envoy.names import SHADOWED, is_valid_sni, service_sni, service_statistics
from proconsul.mesh.envoy.peer_callers import add_local, add_peer
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX, ResourceSet, ResourceTooLargeError


@dataclass(frozen=True, slots=True)
class ExternalService:
    """A service behind the gateway."""

    link: LinkedService
    leaf: tls.Leaf
    protocol: str
    access: ServiceAccess
    subsets: Mapping[str, tuple[ClusterEndpoint, ...]]
    """The instances of each subset. The subset "" has all of them."""
    connect_timeout_s: float = clusters.CONNECT_TIMEOUT_S
    balancer: LoadBalancer | None = None
    rewrites_host: bool = False
    peers: tuple[tls.PeerTrust, ...] = ()
    """The cluster peers to which the service is exported."""
    exported_as: Mapping[str, str] = field(default_factory=dict)
    """The names by which peers may call it over TCP, each with its subset."""
    disconnects: tuple[Disconnect, ...] = ()


@dataclass(frozen=True, slots=True)
class TerminatingGatewaySnapshot:
    """Everything that one terminating gateway serves."""

    datacenter: str
    trust: tls.ProxyTrust
    binds: tuple[Bind, ...]
    services: tuple[ExternalService, ...]
    is_dns_logical: bool = False
    """True if a host name stands for one endpoint, and not for one at each of its addresses."""


def terminating_gateway_resources(
    snapshot: TerminatingGatewaySnapshot, assembly: Assembly
) -> ResourceSet:
    """Returns all Envoy resources of a terminating gateway. Equal snapshots give equal bytes."""
    inbounds: dict[str, Inbound] = {}
    assembly.add("the callers", tls.callers_secret, snapshot.trust)
    domains = sorted(snapshot.trust.domains)
    # Shorter names come first, so that the subset `v1` of `db` is before the service `v1.db`.
    for service in sorted(snapshot.services, key=lambda service: service.leaf.service.count(".")):
        name = service.leaf.service
        assembly.add(name, tls.secrets, snapshot.trust, service.leaf)
        for domain, subset in product(domains, sorted(service.subsets)):
            sni = service_sni(name, snapshot.datacenter, domain, subset=subset)
            if sni in inbounds and inbounds[sni].service.lower() != name.lower():
                assembly.leave_out(name, SHADOWED)
            if sni in inbounds or not is_valid_sni(sni):
                continue
            assembly.add(sni, _cluster, sni, service, subset, snapshot.is_dns_logical)
            inbounds[sni] = Inbound(
                name=service_statistics(name, snapshot.datacenter),
                service=name,
                protocol=service.protocol,
                access=service.access,
                cluster=sni,
                server_names=(sni,),
                connect_attempts=SERVICE_ATTEMPTS_MAX,
                bytes_max=RESOURCE_BYTES_MAX // len(service.subsets),
                balancer=service.balancer,
                rewrites_host=service.rewrites_host,
                disconnects=service.disconnects,
                cutoffs=snapshot.trust.cutoffs,
            )
    chains = _fit(assembly, _add_inbounds(assembly, inbounds, snapshot))
    of_branches = [
        group
        for inbound in inbounds.values()
        for group in add_branches(assembly, inbound, snapshot.trust)
    ]
    chains += fit_branches(assembly, of_branches, chains)
    assembly.add("the listener", _listeners, snapshot.binds, chains)
    return assembly.finish()


def _listeners(binds: Iterable[Bind], chains: list[bytes]) -> Part:
    yield from map(with_keyless_fallback, gateway_listeners(binds, "terminating_gateway", chains))


def _add_inbounds(
    assembly: Assembly, inbounds: Mapping[str, Inbound], snapshot: TerminatingGatewaySnapshot
) -> Iterator[tuple[str, list[bytes]]]:
    """Yields the filter chains for each server name, with their service."""
    here = snapshot.datacenter
    domains = snapshot.trust.domains
    services = {service.leaf.service: service for service in snapshot.services}
    for inbound in inbounds.values():
        peers = services[inbound.service].peers
        yield inbound.service, add_local(assembly, without_branches(inbound), peers, here)
    exported = {name: row for row in snapshot.services for name in row.exported_as}
    for name, service in sorted(exported.items()):
        own = service.leaf.service
        subset = service.exported_as[name]
        target = inbounds.get(service_sni(own, here, domains[0], subset=subset))
        for peer in service.peers:
            is_valid = is_valid_sni(exported_sni(name, peer.name, domains[0]))
            if target and target.service == own and is_valid:
                yield (
                    own,
                    add_peer(
                        assembly=assembly, inbound=target, peer=peer, domains=domains, service=name
                    ),
                )


def _fit(assembly: Assembly, groups: Iterable[tuple[str, list[bytes]]]) -> list[bytes]:
    """Returns the filter chains. If they are too large, the chains for single callers are dropped first."""
    every: dict[str, list[bytes]] = {}
    needed: dict[str, list[bytes]] = {}
    size = 0
    for service, chains in groups:
        every.setdefault(service, []).extend(chains)
        needed.setdefault(service, []).extend(chains[:1])
        size += sum(map(len, chains))
    if size <= RESOURCE_BYTES_MAX:
        return assembly.fit(every)
    assembly.leave_out("the filter chain of each caller", ResourceTooLargeError())
    return assembly.fit(needed)


def _cluster(name: str, service: ExternalService, subset: str, is_dns_logical: bool) -> Part:
    cluster = clusters.new_cluster(name, service.connect_timeout_s, service.protocol)
    clusters.renew_connections(cluster, service.protocol, profile.EXTERNAL_IDLE_MS)
    balance_cluster(cluster, service.balancer)
    if service.link.ca_file:
        alpn = () if service.protocol == "tcp" else clusters.alpn_of(service.protocol)
        cluster.transport_socket.CopyFrom(tls.calling_external(service.link, alpn))
    priorities = (preferring_healthy(service.subsets[subset]),)
    return clusters.with_endpoints(cluster, priorities, is_dns_logical=is_dns_logical)
