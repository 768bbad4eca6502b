"""The snapshot of a terminating gateway, and the Envoy resources that follow from it.

The gateway accepts calls from the mesh for services that have no proxy, with their certificates and their
intentions. Follows `makeTerminatingGatewayListener` in the reference's agent/xds/listeners.go.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple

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
from proconsul.mesh.envoy.inbound import ChainGroups, Inbound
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


class _ServiceParts(NamedTuple):
    """What one service contributes to the listener."""

    inbounds: dict[str, Inbound]
    """By server name."""
    local_chains: list[tuple[str, list[bytes]]]
    """The filter chains for each server name, with their service."""
    branch_chains: ChainGroups


def terminating_gateway_resources(
    snapshot: TerminatingGatewaySnapshot, assembly: Assembly
) -> ResourceSet:
    """Returns all Envoy resources of a terminating gateway. Equal snapshots give equal bytes."""
    trust = snapshot.trust
    here = snapshot.datacenter
    domains = trust.domains
    owners: dict[str, str] = {}
    parts: list[_ServiceParts] = []
    assembly.add("the callers", tls.callers_secret, trust)
    # Shorter names come first, so that the subset `v1` of `db` is before the service `v1.db`.
    for service in sorted(snapshot.services, key=lambda service: service.leaf.service.count(".")):
        name = service.leaf.service
        wanted = assembly.share(name, None, _server_names, name, service.subsets, here, domains)
        subsets = {}
        for sni, subset in wanted or ():
            if sni not in owners:
                owners[sni] = name
                subsets[sni] = subset
            elif owners[sni].lower() != name.lower():
                assembly.leave_out(name, SHADOWED)
        if part := assembly.share_group(
            name, name, _add_service, service, subsets, trust, here, snapshot.is_dns_logical
        ):
            parts.append(part)
    groups = [group for part in parts for group in part.local_chains]
    groups += _add_exports(assembly, parts, snapshot)
    chains = _fit(assembly, groups)
    of_branches = [group for part in parts for group in part.branch_chains]
    chains += fit_branches(assembly, of_branches, chains)
    assembly.add("the listener", _listeners, snapshot.binds, chains)
    return assembly.finish()


def _server_names(
    service: str, subsets: Iterable[str], datacenter: str, domains: Iterable[str]
) -> list[tuple[str, str]]:
    """Returns the valid server names of a service, each with its subset."""
    names = (
        (service_sni(service, datacenter, domain, subset=subset), subset)
        for domain, subset in product(sorted(domains), sorted(subsets))
    )
    return [(sni, subset) for sni, subset in names if is_valid_sni(sni)]


def _add_service(
    assembly: Assembly,
    service: ExternalService,
    subsets: Mapping[str, str],
    trust: tls.ProxyTrust,
    datacenter: str,
    is_dns_logical: bool,
) -> _ServiceParts:
    """Adds the secrets, clusters and routes of a service. `subsets` has the subset of each server name."""
    name = service.leaf.service
    parts = _ServiceParts({}, [], [])
    assembly.add(name, tls.secrets, trust, service.leaf)
    for sni, subset in subsets.items():
        assembly.add(sni, _cluster, sni, service, subset, is_dns_logical)
        inbound = parts.inbounds[sni] = Inbound(
            name=service_statistics(name, datacenter),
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
            cutoffs=trust.cutoffs,
        )
        chains = add_local(assembly, without_branches(inbound), service.peers, datacenter)
        parts.local_chains.append((name, chains))
        parts.branch_chains.extend(add_branches(assembly, inbound, trust))
    return parts


def _listeners(binds: Iterable[Bind], chains: list[bytes]) -> Part:
    yield from map(with_keyless_fallback, gateway_listeners(binds, "terminating_gateway", chains))


def _add_exports(
    assembly: Assembly, parts: Iterable[_ServiceParts], snapshot: TerminatingGatewaySnapshot
) -> Iterator[tuple[str, list[bytes]]]:
    """Yields the filter chains for each server name that a peer calls, with their service."""
    here = snapshot.datacenter
    domains = snapshot.trust.domains
    inbounds = {sni: inbound for part in parts for sni, inbound in part.inbounds.items()}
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
