"""The clusters by which a sidecar or an ingress gateway calls a service, and how they fail over.

Clusters have the names that Consul gives them (agent/xds/clusters.go), since dashboards use these. Consul
fails over only when the catalog reports that no instance is healthy, which a dead datacenter never does.
Here, Envoy knows all targets in advance, and moves on when connections fail.

Statistics say which target got the calls. For HTTP, each target is a zone. Envoy has no statistics by zone
for TCP, so there the statistics of a cluster are named after its target.
"""

import zlib
from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from typing import Any

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from msgspec import Struct

from proconsul.domain.mesh.ca.called import CalledCutoffs, Callee
from proconsul.domain.mesh.call.arrival import failover_order
from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.domain.mesh.discovery_chain.compile import CONNECT_TIMEOUT_NS
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import (
    CompiledDiscoveryChain,
    DiscoveryGraphNode,
    DiscoveryResolver,
)
from proconsul.mesh.envoy import clusters, pools, timeouts, tls, udp
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.balancing import balance_cluster
from proconsul.mesh.envoy.ejection import Ejection, default_ejection, outlier_detection
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority, assignment
from proconsul.mesh.envoy.escape_hatches import parse_resource
from proconsul.mesh.envoy.leases import ANY, Leases, lease_name
from proconsul.mesh.envoy.names import (
    PORT_REQUIRED,
    caller_hints,
    entry_cluster,
    port_hints,
    target_cluster,
)
from proconsul.mesh.envoy.resources import XdsResource, digest_of
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.splicer_plan import VISITOR_HINT


class UpstreamTarget(Struct, frozen=True):
    """The instances of a service in one datacenter or peer, or the gateways that lead to them."""

    datacenter: str
    """It is empty for a peer."""
    sni: str
    identity: str
    """The SPIFFE ID that has to answer; "" for an external service."""
    endpoints: tuple[ClusterEndpoint, ...] | None
    """None while the datacenter has not answered. Envoy then keeps the endpoints that it has."""
    is_routed_by_sni: bool = False
    last_resort: UpstreamTarget | None = None
    """It replaces this target if no target is healthy. Often no agent runs the checks of external services,
    so their terminating gateways are then still tried, as in Consul."""
    aliases: tuple[str, ...] = ()
    """Further identities that may answer, such as the same one in other trusted trust domains."""
    round_trip_ms: int = 0
    """The step of `domain.federation.round_trips` for the slowest route there."""
    failover_id: str = ""
    """Its ID in the chain. `_stages` sets it for the targets of a resolver that fails over."""
    peer: str = ""
    """The peer of an imported service, as long as the peering lasts."""
    roots: tls.PeerTrust | None = None
    """These roots replace ours. Such a target is routed by SNI, and so shares no cluster with another."""
    is_remote: bool = False
    """True if it is in another datacenter than the proxy."""
    has_local_endpoints: bool = False
    """True if the endpoints come from our own catalog, so that no outage elsewhere withholds them."""
    branch_roots: str = ""
    """If it is in another datacenter that is a branch, these roots replace ours. It is routed by SNI."""
    caller_datacenter: str = ""
    """The datacenter of the proxy, for its hints. It is empty for a peer."""
    is_behind_gateways: bool = False
    """True if it is in another datacenter, and the endpoints are mesh gateways."""
    pool: pools.KeptPool | None = None
    """Without it, HTTP connections are renewed every few seconds."""
    service: str = ""
    """The name under which it runs in `datacenter`. It is empty for a peer."""

    @property
    def is_healthy(self) -> bool:
        """True if an endpoint is healthy, or if the endpoints are not known yet."""
        return self.endpoints is None or any(endpoint.healthy for endpoint in self.endpoints)


class ResolvedUpstream(Struct, frozen=True):
    """A service that a proxy calls. `targets` has all targets of the chain, by their IDs."""

    chain: CompiledDiscoveryChain
    targets: Mapping[str, UpstreamTarget]
    config: Mapping[str, Any] | None = None
    is_for_visitors: bool = False
    """True at an API or ingress gateway."""
    device_port: int = 0
    """The port that every target must have, or 0 for the first or only one."""
    is_udp: bool = False

    def to_device_port(self, port: int) -> ResolvedUpstream:
        """Returns the upstream for one TCP port of a device, with clusters of its own."""
        return replace(self._with_prefix(f"port-{port}"), device_port=port)

    def to_udp_port(self, port: int, cutoffs: Mapping[str, CalledCutoffs]) -> ResolvedUpstream:
        """Returns the upstream for one UDP port of a device. `cutoffs` are by datacenter.

        A UDP listener has no chain that could hold leases. Instead, the clusters are named after the called
        services, their revocations and their peerings. New names replace the listener, which ends its flows,
        and leave behind the pooled connections, which may lead to a revoked machine.
        """
        counts = [
            (datacenter, service, cutoffs.get(datacenter, CalledCutoffs()).concerning(service))
            for datacenter, service in sorted(self.callees)
        ]
        version = digest_of(ascii((counts, sorted(self.leases.held))).encode(), 6)
        return replace(self._with_prefix(f"udp-{port}-{version}"), device_port=port, is_udp=True)

    def _with_prefix(self, prefix: str) -> ResolvedUpstream:
        prefix = f"{prefix}-{self.chain.customization_hash}".removesuffix("-")
        return replace(self, chain=replace(self.chain, customization_hash=prefix))

    @property
    def leases(self) -> Leases:
        """The leases of the filter chain that accepts the calls. They end when a target's peering is deleted.

        Envoy would keep a connection to a removed cluster open.
        """
        peered = {row.peer for row in self.targets.values() if row.peer}
        named = {row.peer for row in (self.chain.targets or {}).values() if row.peer}
        deleted = {lease_name("peer", name): None for name in named - peered}
        return Leases(
            {lease_name("peer", name): 0 for name in peered}, {f"peer/{ANY}": 0, **deleted}
        )

    @property
    def callees(self) -> frozenset[Callee]:
        """The services of our own mesh to which calls may go."""
        return frozenset(
            (row.datacenter, row.service) for row in self.targets.values() if row.service
        )

    @property
    def is_distant(self) -> bool:
        """True if all its targets are in other datacenters or peers."""
        named = (self.chain.targets or {}).items()
        return all(target.peer or self.targets[key].is_remote for key, target in named)

    @property
    def is_plain(self) -> bool:
        """True if no config entry routes the calls. As in Consul, escape hatches apply only then."""
        resolver = (self.chain.nodes or {})[self.chain.start_node].resolver
        if resolver is None or not resolver.default:
            return False
        return (self.chain.targets or {})[resolver.target].service == self.chain.service_name


class _Cluster(Struct, frozen=True):
    """The settings of one cluster."""

    name: str
    statistics: str
    """The name of its statistics, or "" for `name`."""
    source: str
    sni: str
    identities: tuple[str, ...]
    protocol: str
    connect_timeout_s: float
    ejection: Ejection
    endpoints_wait_s: float
    has_other_instances: bool
    """True if a second attempt leads to another instance, and not only through another gateway."""
    config: Mapping[str, Any] | None
    is_plain: bool
    balancer: LoadBalancer | None
    peer: str
    branch: str
    caller_datacenter: str
    dials_wan: bool
    marks_visitors: bool
    pool: pools.KeptPool | None
    device_port: int
    is_udp: bool


def callees_of(upstreams: Iterable[ResolvedUpstream]) -> frozenset[Callee]:
    """Returns the services to which the calls for any of these upstreams may go."""
    return frozenset(callee for upstream in upstreams for callee in upstream.callees)


def add_visitor_clusters(assembly: Assembly, source: str, upstream: ResolvedUpstream) -> None:
    """Adds the clusters of an API or ingress gateway, whose calls have their own budget at a relay."""
    add_clusters(assembly, source, replace(upstream, is_for_visitors=True))


def add_clusters(assembly: Assembly, source: str, upstream: ResolvedUpstream) -> None:
    """Adds the clusters by which the service `source` calls an upstream, with their endpoints."""
    chain = upstream.chain
    for target in upstream.targets.values():
        if target.roots:
            assembly.add(target.peer, tls.called_peer_secret, target.roots)
        if target.branch_roots:
            assembly.add(
                target.datacenter, tls.branch_secret, target.datacenter, target.branch_roots
            )
    for key, node in sorted((chain.nodes or {}).items()):
        if node.resolver is None:
            continue
        stages = _stages(upstream, node.resolver)
        first = target_cluster(chain, node.resolver.target)
        names = [first, *(f"failover-target~{number}~{first}" for number in range(1, len(stages)))]
        # A target keeps its cluster while it is critical. Envoy would give another target's endpoints to
        # the old version of that cluster, which has the wrong server name.
        for number, name in enumerate(names):
            _add_stage(
                assembly=assembly,
                name=name,
                source=source,
                upstream=upstream,
                node=node,
                stages=stages[number:],
            )
        if (entry := entry_cluster(chain, key)) != first:
            assembly.add(entry, clusters.aggregate, entry, names)


def _stages(upstream: ResolvedUpstream, resolver: DiscoveryResolver) -> list[list[UpstreamTarget]]:
    """Returns the targets of each cluster, in the order in which they are tried.

    Targets are priorities of one cluster, unless each needs its own server name.
    """
    order = failover_order(resolver)
    unreachable = (resolver.failover and resolver.failover.unreachable) or ()
    chosen = {key: upstream.targets[key] for key in order if key not in unreachable}
    if not any(target.is_healthy for target in chosen.values()):
        chosen = {key: upstream.targets[key].last_resort or upstream.targets[key] for key in order}
    targets = [
        replace(target, failover_id=key) if resolver.failover else target
        for key, target in chosen.items()
    ]
    if not any(target.is_routed_by_sni for target in targets):
        return [targets]
    return [[target] for target in targets]


def _add_stage(
    assembly: Assembly,
    name: str,
    source: str,
    upstream: ResolvedUpstream,
    node: DiscoveryGraphNode,
    stages: Sequence[Sequence[UpstreamTarget]],
) -> None:
    """Adds the cluster for the first of `stages`."""
    targets = stages[0]
    resolver = node.resolver or DiscoveryResolver()
    has_fallback = any(stage[0].is_healthy for stage in stages[1:])
    healthy = [sum(row.healthy for row in target.endpoints or ()) for target in targets]
    totals = [len(target.endpoints or ()) for target in targets]
    if has_fallback and not any(healthy):
        # The cluster gets no calls, so it keeps its settings. A new version would forget its ejections,
        # and Envoy ejects nothing while it builds one.
        healthy = totals
    has_choice = has_fallback or sum(healthy) > 1
    used = next((target for target in targets if target.is_healthy), targets[0])
    ejection = default_ejection(
        healthy,
        sum(totals),
        is_http=upstream.chain.protocol in HTTP_PROTOCOLS,
        is_remote=used.is_remote or bool(used.peer),
        has_fallback=has_fallback,
    )
    # A short timeout would blame a gateway for a packet that the link behind it has lost.
    is_hurried = has_fallback or (has_choice and not used.is_remote)
    is_certain = any(row.has_local_endpoints and row.endpoints is not None for row in targets)
    cluster = _Cluster(
        name=name,
        statistics=_statistics(name, upstream.chain, resolver, targets),
        source=source,
        sni=targets[0].sni,
        identities=tuple(
            uri
            for target in targets
            if target.identity
            for uri in sorted((target.identity, *target.aliases))
        ),
        protocol=upstream.chain.protocol,
        connect_timeout_s=_connect_timeout_s(resolver, targets, is_hurried=is_hurried),
        ejection=ejection,
        endpoints_wait_s=clusters.ENDPOINTS_WAIT_S
        if is_certain
        else clusters.UNCERTAIN_ENDPOINTS_WAIT_S,
        has_other_instances=has_fallback or (has_choice and not targets[0].is_routed_by_sni),
        config=upstream.config,
        is_plain=upstream.is_plain,
        balancer=node.load_balancer or None,
        peer=targets[0].peer if targets[0].roots else "",
        branch=targets[0].datacenter if targets[0].branch_roots else "",
        caller_datacenter=targets[0].caller_datacenter,
        marks_visitors=upstream.is_for_visitors and targets[0].is_remote,
        dials_wan=any(row.is_remote and not row.has_local_endpoints for row in targets),
        pool=_pool(stages),
        device_port=upstream.device_port,
        is_udp=upstream.is_udp,
    )
    # Endpoints change often. If they are a part of their own, the cluster is not computed again.
    are_separate = assembly.add(name, _separate_endpoints, cluster, targets)
    assembly.add(name, _cluster, cluster, () if are_separate else targets)


def _pool(stages: Sequence[Sequence[UpstreamTarget]]) -> pools.KeptPool | None:
    """Returns the pool of the first stage, unless several targets share it."""
    pool = stages[0][0].pool if len(stages[0]) == 1 else None
    return replace(pool, has_other_routes=True) if pool and len(stages) > 1 else pool


def _connect_timeout_s(
    resolver: DiscoveryResolver, targets: Sequence[UpstreamTarget], *, is_hurried: bool
) -> float:
    """A configured timeout is kept. The default is below Consul's only if `is_hurried`."""
    if resolver.connect_timeout_ns != CONNECT_TIMEOUT_NS:
        return resolver.connect_timeout_ns / 1e9
    timeout_s = timeouts.handshake_timeout_s(
        max(timeouts.UNMEASURED_ROUND_TRIP_MS if row.peer else row.round_trip_ms for row in targets)
    )
    return timeout_s if is_hurried else max(timeout_s, clusters.CONNECT_TIMEOUT_S)


def _statistics(
    name: str,
    chain: CompiledDiscoveryChain,
    resolver: DiscoveryResolver,
    targets: Sequence[UpstreamTarget],
) -> str:
    """Returns the name for the statistics of a TCP cluster that leads to a failover target, or ""."""
    used = next((target for target in targets if target.is_healthy), targets[0]).failover_id
    if chain.protocol in HTTP_PROTOCOLS or used in {"", resolver.target}:
        return ""
    # Clusters with equal statistics would overwrite each other's gauges, so the prefix is unique.
    return f"failover-{zlib.crc32(name.encode(errors='replace')):08x}~{target_cluster(chain, used)}"


def _separate_endpoints(wanted: _Cluster, targets: Sequence[UpstreamTarget]) -> Part:
    """Yields nothing if the endpoints are unknown or have host names, or for an escape hatch."""
    is_known = any(target.endpoints is not None for target in targets)
    if is_known and not Settings(wanted.config).text("envoy_cluster_json"):
        endpoints, has_names = assignment(wanted.name, _priorities(targets))
        if not has_names:
            yield endpoints


def _priorities(targets: Sequence[UpstreamTarget]) -> tuple[Priority, ...]:
    return tuple(
        Priority(target.endpoints or (), target.datacenter, target.failover_id)
        for target in targets
    )


def _alpn(wanted: _Cluster, *, is_custom: bool) -> tuple[str, ...]:
    hints = caller_hints(wanted.source, wanted.caller_datacenter)
    if wanted.device_port:
        return *port_hints(wanted.device_port, hints, is_udp=wanted.is_udp), PORT_REQUIRED
    # Servers in Go refuse a handshake that offers no protocol that they know.
    return (
        *hints,
        *([VISITOR_HINT] if wanted.marks_visitors else []),
        *([pools.POOL_HINT] if wanted.pool and not is_custom else []),
        *clusters.alpn_of(wanted.protocol),
    )


def _cluster(wanted: _Cluster, targets: Sequence[UpstreamTarget]) -> Part:
    settings = Settings(wanted.config)
    priorities = _priorities(targets)
    is_custom = wanted.is_plain and bool(settings.text("envoy_cluster_json"))
    alpn = _alpn(wanted, is_custom=is_custom)
    if is_custom:
        cluster = parse_resource(settings, "envoy_cluster_json", Cluster)
        socket = tls.calling(
            wanted.source,
            wanted.sni,
            wanted.identities,
            alpn,
            peer=wanted.peer,
            branch=wanted.branch,
        )
        cluster.transport_socket.CopyFrom(socket)
        yield XdsResource.of(cluster.name, cluster)
        if cluster.type == Cluster.EDS:
            name = cluster.eds_cluster_config.service_name or cluster.name
            yield assignment(name, priorities)[0]
        return
    cluster = clusters.new_cluster(wanted.name, wanted.connect_timeout_s, wanted.protocol)
    if wanted.peer or wanted.dials_wan:
        clusters.limit_segments(cluster)
    cluster.alt_stat_name = wanted.statistics
    balance_cluster(cluster, wanted.balancer)
    awaits = wanted.protocol not in HTTP_PROTOCOLS and wanted.has_other_instances
    socket = tls.calling(
        wanted.source,
        wanted.sni,
        wanted.identities,
        alpn,
        awaits_application=awaits,
        names_port=bool(wanted.device_port),
        peer=wanted.peer,
        branch=wanted.branch,
    )
    cluster.transport_socket.CopyFrom(socket)
    cluster.common_lb_config.healthy_panic_threshold.value = 0  # critical instances get no calls
    if wanted.is_udp:
        udp.carry_flows(cluster)
    elif wanted.pool:
        pools.keep_connections(cluster, wanted.protocol, wanted.pool)
    else:
        clusters.renew_connections(cluster, wanted.protocol)
    limits = settings.block("limits")
    check = Settings([owner.block("passive_health_check").values for owner in (limits, settings)])
    detection = outlier_detection(wanted.ejection, check, is_peer=bool(wanted.peer))
    cluster.outlier_detection.CopyFrom(detection)
    clusters.set_limits(cluster, limits)
    resources = clusters.with_endpoints(cluster, priorities, wait_s=wanted.endpoints_wait_s)
    is_known = any(target.endpoints is not None for target in targets)
    yield from resources if is_known else resources[:1]
