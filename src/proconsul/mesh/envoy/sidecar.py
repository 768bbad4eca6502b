"""The snapshot of a sidecar proxy, and the Envoy resources that follow from it.

A sidecar has a public listener for calls to its service, a local listener for each upstream, and one for
each exposed path. Names and settings are those of the reference's agent/xds/listeners.go.
"""

import ipaddress
import re
from collections.abc import Mapping
from copy import replace
from typing import Any

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.connection_limit.v3.connection_limit_pb2 import (
    ConnectionLimit,
)
from msgspec import Struct

from proconsul.domain.catalog.types import ExposePath
from proconsul.domain.mesh.config_entries.disconnects import Disconnect
from proconsul.domain.mesh.config_entries.upstream_config import EXACT_BALANCE, balance_problems
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.mesh.envoy import clusters, tls, udp
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.branch_callers import add_branches, fit_branches, without_branches
from proconsul.mesh.envoy.callees import ALL_CHAINS, calling
from proconsul.mesh.envoy.device_http import adapted_to_device
from proconsul.mesh.envoy.device_ports import (
    FURTHER_CLUSTER,
    DevicePorts,
    fit_further_ports,
    further_cluster,
    refusing_chains,
)
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.escape_hatches import parse_resource
from proconsul.mesh.envoy.external_target import ExternalCredentials, ExternalTarget
from proconsul.mesh.envoy.http import http_filter, routes_resource, single_route, upstream_filter
from proconsul.mesh.envoy.inbound import (
    ChainGroups,
    Inbound,
    caller_check,
    caller_leases,
    connection_guard,
)
from proconsul.mesh.envoy.jwt import with_keyless_fallback
from proconsul.mesh.envoy.leases import Leases, allow_earlier_inspection, set_leases
from proconsul.mesh.envoy.listeners import (
    SERVICE_ATTEMPTS_MAX,
    Bind,
    connect_after_handshake,
    gateway_listeners,
    inspecting_listener,
    network_filter,
    new_listener,
)
from proconsul.mesh.envoy.names import target_cluster
from proconsul.mesh.envoy.peer_callers import add_local, add_peer
from proconsul.mesh.envoy.port_subsets import with_port_subsets
from proconsul.mesh.envoy.resources import (
    RESOURCE_BYTES_MAX,
    ResourceSet,
    ResourceTooLargeError,
    XdsResource,
)
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.transparent import Interception, OutboundTargets, add_outbound, intercept
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, add_clusters
from proconsul.util.address import is_loopback

PUBLIC_LISTENER = "public_listener"
LIVENESS_LISTENER = "liveness"
LOCAL_APP = "local_app"
UPSTREAM_HATCHES = ("envoy_cluster_json", "envoy_listener_json")


class SidecarSnapshot(Struct, frozen=True):
    """Everything that one sidecar serves."""

    trust: tls.ProxyTrust
    leaf: tls.Leaf
    public: Bind
    application: ClusterEndpoint
    protocol: str
    access: ServiceAccess
    config: Mapping[str, Any] | None = None
    upstreams: tuple[tuple[Bind, ResolvedUpstream], ...] = ()
    exposed: tuple[ExposePath, ...] = ()
    agent_address: str = "127.0.0.1"
    """Exposed checks may be called only from there, and from the loopback."""
    application_socket: str = ""
    """A Unix socket that replaces `application`, except for exposed paths."""
    device: ExternalTarget | None = None
    """Set if the application is on another host, whose name may have several addresses."""
    device_ports: DevicePorts | None = None
    """Those of the device's ports that the sidecar serves."""
    has_authorizer: bool = False
    """True if an extension decides about the calls to the service."""
    application_tls: ExternalCredentials | None = None
    outbound: OutboundTargets | None = None
    interception: Interception | None = None
    """Both are set in transparent mode."""
    has_ipv6: bool = False
    """True if an application on the loopback may listen on ::1."""
    peers: tuple[tls.PeerTrust, ...] = ()
    """The cluster peers to which the service is exported."""
    datacenter: str = ""
    is_application_down: bool = False
    """True if the agent has seen that a TCP application no longer listens."""
    disconnects: tuple[Disconnect, ...] = ()
    is_outbound_only: bool = False
    """True if `public` closes every connection, and only shows the agent's check that Envoy runs."""


def sidecar_resources(snapshot: SidecarSnapshot, assembly: Assembly) -> ResourceSet:
    """Returns all Envoy resources of a sidecar. Equal snapshots give equal bytes."""
    service = snapshot.leaf.service
    config = snapshot.config
    assembly.add(service, tls.secrets, snapshot.trust, snapshot.leaf)
    assembly.add("the callers", tls.callers_secret, snapshot.trust)
    application = (snapshot.application, snapshot.application_socket, snapshot.has_ipv6)
    last_hop = (snapshot.device, snapshot.application_tls)
    assembly.add(LOCAL_APP, _application, *application, snapshot.protocol, config, *last_hop)
    _add_public_listener(assembly, snapshot)
    for bind, upstream in _usable_upstreams(snapshot, assembly):
        _add_upstream(assembly, snapshot, bind, upstream)
    if snapshot.outbound:
        add_outbound(assembly, service, snapshot.outbound, snapshot.trust.cutoffs)
    for path in snapshot.exposed:
        hosts = (snapshot.public, snapshot.application.host, snapshot.agent_address)
        part = f"exposed port {path.listener_port}"
        timeout_s = _connect_timeout_s(Settings(config))
        assembly.add(part, _exposed, path, *hosts, snapshot.has_ipv6, timeout_s)
    return assembly.finish()


def _inbound(snapshot: SidecarSnapshot) -> Inbound:
    settings = Settings(snapshot.config)
    return Inbound(
        name=PUBLIC_LISTENER,
        service=snapshot.leaf.service,
        protocol=snapshot.protocol,
        access=snapshot.access,
        cluster=LOCAL_APP,
        server_names=(),
        request_timeout_s=settings.seconds("local_request_timeout_ms"),
        connect_attempts=SERVICE_ATTEMPTS_MAX if snapshot.device else 1,
        # A hand-written cluster lacks the filter that gives a device its `Host`.
        rewrites_host=bool(snapshot.device and settings.text("envoy_local_cluster_json")),
        idle_timeout_ms=settings.number("local_idle_timeout_ms"),
        disconnects=snapshot.disconnects,
        cutoffs=snapshot.trust.cutoffs,
        is_application_down=snapshot.is_application_down,
        port=snapshot.device_ports.first if snapshot.device_ports else None,
        device_host=snapshot.device.host if snapshot.device else "",
        is_declared=bool(snapshot.device and snapshot.device.declared_address),
    )


def _add_public_listener(assembly: Assembly, snapshot: SidecarSnapshot) -> None:
    config = snapshot.config
    settings = Settings(config)
    inbound = _inbound(snapshot)
    if snapshot.is_outbound_only:
        assembly.add(LIVENESS_LISTENER, gateway_listeners, (snapshot.public,), "sidecar", ())
    elif settings.text("envoy_public_listener_json"):
        assembly.add(PUBLIC_LISTENER, _custom_public_listener, without_branches(inbound), config)
        if snapshot.interception and snapshot.interception.is_permissive:
            assembly.leave_out("permissive mode", "remove envoy_public_listener_json to use it")
        if snapshot.device and (snapshot.device.further_ports or snapshot.device.udp_ports):
            assembly.leave_out("each further port", "remove envoy_public_listener_json to use it")
        if snapshot.peers:
            assembly.leave_out("access for peers", "remove envoy_public_listener_json to allow it")
        if any(own.admits_anybody for own in snapshot.access.branches.values()):
            assembly.leave_out(
                "access for branches", "remove envoy_public_listener_json to allow it"
            )
    elif chains := _add_callers(assembly, inbound, snapshot):
        is_balanced = _is_balanced(assembly, config, "balance_inbound_connections")
        limit = settings.number("max_inbound_connections")
        assembly.add(
            PUBLIC_LISTENER,
            _public_listener,
            snapshot.public,
            chains,
            limit,
            is_balanced,
            snapshot.interception,
        )


def _add_upstream(
    assembly: Assembly, snapshot: SidecarSnapshot, bind: Bind, upstream: ResolvedUpstream
) -> None:
    service = snapshot.leaf.service
    key = (service, bind.name)
    assembly.share_group(bind.listener, key, add_clusters, service, upstream)
    if upstream.is_udp:
        port = upstream.device_port
        assembly.add(bind.listener, udp.upstream_listener, bind, upstream.chain, port)
        return
    hatches = upstream.config if upstream.config and upstream.is_plain else None
    is_balanced = _is_balanced(assembly, upstream.config, "balance_outbound_connections")
    # Each thread has its own pool. Exact balancing gives all infrequent calls to the first thread.
    is_balanced |= upstream.is_distant
    with calling(assembly, {ALL_CHAINS: upstream.callees}, snapshot.trust.cutoffs):
        assembly.add(
            bind.listener,
            _upstream_listener,
            bind,
            upstream.chain,
            upstream.leases,
            hatches,
            is_balanced,
        )


def _add_callers(assembly: Assembly, inbound: Inbound, snapshot: SidecarSnapshot) -> list[bytes]:
    """Returns the filter chains of the public listener. If not all fit, those of the first port do."""
    groups, of_branches = _add_groups(assembly, inbound, snapshot)
    chains = [chain for group in groups for chain in group]
    ports = snapshot.device_ports
    if ports and snapshot.device:
        chains += refusing_chains(snapshot.device, snapshot.peers, snapshot.trust)
    chains += fit_branches(assembly, of_branches, chains)
    if ports and (ports.further or ports.served.udp):
        chains += _add_further_ports(assembly, inbound, snapshot, ports, chains)
    return chains


def _add_further_ports(
    assembly: Assembly,
    first: Inbound,
    snapshot: SidecarSnapshot,
    ports: DevicePorts,
    others: list[bytes],
) -> list[bytes]:
    """Adds the clusters of the further ports, and returns their filter chains."""
    timeout_s = _connect_timeout_s(Settings(snapshot.config))
    for name, numbers in ((FURTHER_CLUSTER, ports.further), (udp.UDP_CLUSTER, ports.served.udp)):
        if numbers:
            assembly.add(name, further_cluster, name, snapshot.application.host, numbers, timeout_s)
    groups: ChainGroups = []
    of_branches: ChainGroups = []
    for inbound in ports.further_inbounds(first, has_authorizer=snapshot.has_authorizer):
        own, own_of_branches = _add_groups(assembly, inbound, snapshot)
        groups += own
        of_branches += own_of_branches
    return fit_further_ports(assembly, groups, of_branches, others)


def _add_groups(
    assembly: Assembly, inbound: Inbound, snapshot: SidecarSnapshot
) -> tuple[ChainGroups, ChainGroups]:
    """Returns the chains of one port for our own cluster and each peer, and those for each branch.

    Envoy counts connections for each filter chain, so with a limit each group has only its first.
    """
    groups = [add_local(assembly, without_branches(inbound), snapshot.peers, snapshot.datacenter)]
    groups += (
        add_peer(
            assembly=assembly,
            inbound=inbound,
            peer=peer,
            domains=snapshot.trust.domains,
            service="*",
        )
        for peer in snapshot.peers
    )
    count = 1 if Settings(snapshot.config).number("max_inbound_connections") else None
    of_branches = add_branches(assembly, inbound, snapshot.trust)
    return [chains[:count] for chains in groups], [chains[:count] for chains in of_branches]


def _is_balanced(assembly: Assembly, config: Mapping[str, Any] | None, key: str) -> bool:
    """Returns True if a listener is to spread its connections evenly over Envoy's threads."""
    value = Settings(config).text(key) if config else ""
    assembly.problems += balance_problems(key, value)
    return value == EXACT_BALANCE


def _usable_upstreams(
    snapshot: SidecarSnapshot, assembly: Assembly
) -> list[tuple[Bind, ResolvedUpstream]]:
    """Leaves out upstreams whose `envoy_cluster_json` is invalid, or is named like another's cluster.

    Envoy has one cluster for a name, so the calls for one service would reach the other.
    """
    usable = []
    owners: dict[str, str] = {}
    for bind, upstream in snapshot.upstreams:
        settings = Settings(upstream.config)
        hatches = [name for name in UPSTREAM_HATCHES if settings.text(name)]
        if hatches and not upstream.is_plain:
            reason = "config entries route this upstream, so remove either them or the setting"
            assembly.leave_out(f"{hatches[0]} of {bind.listener}", reason)
        elif "envoy_cluster_json" in hatches:
            owners = owners or _cluster_owners(snapshot)
            (target,) = upstream.targets.values()
            name = assembly.share(bind.listener, bind.name, _custom_cluster_name, upstream.config)
            if name is None:
                continue
            if owners.setdefault(name, target.identity) != target.identity:
                reason = f"{name} leads elsewhere, so rename it in envoy_cluster_json"
                assembly.leave_out(bind.listener, reason)
                continue
        usable.append((bind, upstream))
    return usable


def _custom_cluster_name(config: Mapping[str, Any] | None) -> str:
    return parse_resource(Settings(config), "envoy_cluster_json", Cluster).name


def _cluster_owners(snapshot: SidecarSnapshot) -> dict[str, str]:
    """Returns the identity behind each generated cluster, by the cluster's name."""
    upstreams = [upstream for _, upstream in snapshot.upstreams]
    upstreams += snapshot.outbound.upstreams.values() if snapshot.outbound else ()
    return {LOCAL_APP: LOCAL_APP} | {
        target_cluster(upstream.chain, key): target.identity
        for upstream in upstreams
        for key, target in upstream.targets.items()
    }


def _connect_timeout_s(settings: Settings) -> float:
    return settings.seconds("local_connect_timeout_ms") or clusters.CONNECT_TIMEOUT_S


def _application(
    endpoint: ClusterEndpoint,
    socket_path: str,
    has_ipv6: bool,
    protocol: str,
    config: Mapping[str, Any] | None,
    device: ExternalTarget | None,
    credentials: ExternalCredentials | None,
) -> Part:
    settings = Settings(config)
    transport = tls.calling_target(credentials, protocol) if credentials else None
    timeout_s = _connect_timeout_s(settings)
    if settings.text("envoy_local_cluster_json"):
        cluster = parse_resource(settings, "envoy_local_cluster_json", Cluster)
        if transport:
            cluster.transport_socket.CopyFrom(transport)
        yield XdsResource.of(cluster.name, cluster)
        return
    if socket_path:
        resource = clusters.socket_cluster(LOCAL_APP, socket_path, timeout_s, protocol)
    else:
        resource = clusters.local_cluster(
            name=LOCAL_APP,
            endpoint=endpoint,
            connect_timeout_s=timeout_s,
            protocol=protocol,
            has_ipv6=has_ipv6,
            transport=transport,
        )
    if device and protocol in HTTP_PROTOCOLS:
        resource = adapted_to_device(resource, device)
    if device:
        resource = with_port_subsets(resource)
    yield clusters.with_capacity(resource, settings.number("max_inbound_connections") or 0)


def _public_listener(
    bind: Bind,
    chains: list[bytes],
    connections_max: int | None,
    is_balanced: bool,
    interception: Interception | None,
) -> Part:
    listener = inspecting_listener(bind, chains)
    if interception and 0 < interception.port < 65536 and interception.port != bind.port:
        intercept(listener, interception, LOCAL_APP)
    if not (interception and interception.is_permissive):
        allow_earlier_inspection(listener)
    if connections_max:
        limit = ConnectionLimit(
            stat_prefix="inbound_connection_limit", max_connections={"value": connections_max}
        )
        for chain in listener.filter_chains:
            chain.filters.insert(0, network_filter("connection_limit", limit))
    if is_balanced:
        listener.connection_balance_config.exact_balance.SetInParent()
    yield with_keyless_fallback(XdsResource.of(bind.listener, listener))


def _custom_public_listener(inbound: Inbound, config: Mapping[str, Any] | None) -> Part:
    """The operator's own listener gets mutual TLS and intentions, too."""
    listener = parse_resource(Settings(config), "envoy_public_listener_json", Listener)
    guard = connection_guard(inbound.access)
    callers = caller_check(inbound.access)
    socket = tls.accepting(inbound.service, inbound.protocol, callers=callers)
    of_tcp = caller_leases(replace(inbound, protocol="tcp"))
    leases = Leases(of_tcp.of_shared_chain().held, admitted=of_tcp.admitted())
    chains = [*listener.filter_chains]
    if listener.HasField("default_filter_chain"):
        chains.append(listener.default_filter_chain)
    if len(chains) * (guard.ByteSize() + socket.ByteSize()) > RESOURCE_BYTES_MAX:
        raise ResourceTooLargeError
    for chain in chains:
        set_leases(chain, leases)
        connect_after_handshake(chain.filters)
        chain.filters.insert(0, guard)
        chain.transport_socket.CopyFrom(socket)
    yield XdsResource.of(listener.name, listener)


def _upstream_listener(
    bind: Bind,
    chain: CompiledDiscoveryChain,
    leases: Leases,
    config: Mapping[str, Any] | None,
    is_balanced: bool,
) -> Part:
    settings = Settings(config)
    listener = new_listener(bind, "OUTBOUND")
    if not (bind.socket_path or is_loopback(bind.host)):
        listener.socket_options.extend(clusters.dead_peer_options())
    if settings.text("envoy_listener_json"):
        listener = parse_resource(settings, "envoy_listener_json", Listener)
    else:
        proxy, routes = upstream_filter(bind.name, chain, listener.name)
        set_leases(listener.filter_chains.add(filters=[proxy]), leases)
        yield routes
    if is_balanced:
        listener.connection_balance_config.exact_balance.SetInParent()
    yield XdsResource.of(listener.name, listener)


def _exposed(
    path: ExposePath, public: Bind, application: str, agent: str, has_ipv6: bool, timeout_s: float
) -> Part:
    """Yields a listener without TLS that leads to one path of the application."""
    protocol = path.protocol.lower() or "http"
    name = re.sub("[^a-zA-Z0-9]", "", path.path)
    cluster = f"exposed_cluster_{path.local_path_port}" + ("" if protocol == "http" else "_http2")
    endpoint = ClusterEndpoint(application, path.local_path_port)
    yield clusters.local_cluster(
        name=cluster,
        endpoint=endpoint,
        connect_timeout_s=timeout_s,
        protocol=protocol,
        has_ipv6=has_ipv6,
    )
    bind = replace(public, name=f"exposed_path_{name}", port=path.listener_port)
    listener = new_listener(bind, "INBOUND")
    route = single_route(cluster, 0, path.path or "/")
    yield routes_resource(listener.name, [route])
    proxy = http_filter(f"exposed_path_filter_{name}_{path.listener_port}", protocol, listener.name)
    match = listener.filter_chains.add(filters=[proxy]).filter_chain_match
    # On a kernel without IPv6, Envoy rejects a listener that mentions such an address.
    callers = {"127.0.0.0/8", agent} | ({"::1"} if ":" in bind.host else set())
    for caller in sorted(callers) if path.parsed_from_check else ():
        network = ipaddress.ip_network(caller)
        match.source_prefix_ranges.add(
            address_prefix=str(network.network_address), prefix_len={"value": network.prefixlen}
        )
    yield XdsResource.of(listener.name, listener)
