"""The listeners of a transparent proxy, which select a filter chain by the address that a program dialed.

iptables redirects the connections (`connect redirect-traffic`), and the kernel remembers their original
destination. Each address has its own chain, so a change of one service closes no connection to another.

If two upstreams claim the same address, calls to it are refused. On the ports of destinations with host
names, the sidecar waits up to 2 s for the first bytes of each connection. When the set of these ports
changes, Envoy drains the open outbound connections. Escape hatches and `BalanceOutboundConnections` need a
named upstream.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Network, ip_network

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.address_pb2 import CidrRange
from envoy.config.listener.v3.listener_components_pb2 import (
    Filter,
    FilterChain,
    FilterChainMatch,
    ListenerFilter,
    ListenerFilterChainMatchPredicate,
)
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_components_pb2 import VirtualHost
from envoy.extensions.filters.listener.http_inspector.v3.http_inspector_pb2 import HttpInspector
from envoy.extensions.filters.listener.original_dst.v3.original_dst_pb2 import OriginalDst
from envoy.extensions.filters.listener.tls_inspector.v3.tls_inspector_pb2 import TlsInspector
from envoy.extensions.filters.network.direct_response.v3 import config_pb2 as direct_response_pb2
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions
from google.protobuf.message import Message
from msgspec import Struct

from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.domain.mesh.ca.called import Callee
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.mesh.virtual_ips import DEFAULT_NETWORK, reserved_networks
from proconsul.mesh.envoy import clusters, tls
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.callees import calling
from proconsul.mesh.envoy.http import http_filter, routes_resource, single_route, upstream_filter
from proconsul.mesh.envoy.leases import Leases, holding, set_leases
from proconsul.mesh.envoy.listeners import (
    Bind,
    network_filter,
    new_listener,
    tcp_filter,
)
from proconsul.mesh.envoy.names import service_statistics, source_hint
from proconsul.mesh.envoy.resources import XdsResource, encode, pack, within_limit
from proconsul.mesh.envoy.routes import virtual_host
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, UpstreamTarget, add_clusters
from proconsul.util.address import is_ip

_Ports = ListenerFilterChainMatchPredicate
OUTBOUND_LISTENER = "outbound_listener"
PASSTHROUGH = "original-destination"
INSPECTION_TIMEOUT_S = 2.0
"""How long a program that waits for its server to speak is delayed, on a port with host names."""


class Dialed(Struct, frozen=True, order=True):
    """An IP address or a host name that programs dial. The port 0 stands for all ports of an address."""

    host: str
    port: int = 0


class DirectTarget(Struct, frozen=True):
    """A service whose instances are dialed by their own addresses."""

    service: str
    names: UpstreamTarget
    connect_timeout_s: float


class OutboundTargets(Struct, frozen=True):
    """Where redirected connections go. No key is in both `upstreams` and `instances`."""

    bind: Bind
    upstreams: dict[Dialed, ResolvedUpstream]
    instances: dict[Dialed, DirectTarget]
    """The instances that are dialed directly."""
    mesh_destinations_only: bool
    ambiguous: tuple[Dialed, ...]
    """Several services claim these addresses. Calls are refused, as they would leave without mutual TLS."""
    virtual_network: IPv4Network = DEFAULT_NETWORK


class Interception(Struct, frozen=True):
    """How the public listener treats connections that were meant for the application's own port."""

    port: int
    is_permissive: bool
    is_dialed_directly: bool


def add_outbound(
    assembly: Assembly, source: str, outbound: OutboundTargets, cutoffs: Cutoffs
) -> None:
    """Adds the outbound listener of the service `source`, with its routes and clusters."""
    filters = dict.fromkeys(outbound.ambiguous, _encoded(_refusal()))
    http_hosts: dict[int, dict[str, CompiledDiscoveryChain | None]] = {}
    callees = defaultdict[str, frozenset[Callee]](frozenset)
    for dialed in outbound.ambiguous:
        if not is_ip(dialed.host):
            http_hosts.setdefault(dialed.port, {})[dialed.host] = None
    for dialed, upstream in outbound.upstreams.items():
        chain = upstream.chain
        name = dialed_name(dialed, upstream)
        assembly.share_group(name, (source, name), add_clusters, source, upstream)
        if chain.protocol in HTTP_PROTOCOLS and not is_ip(dialed.host):
            http_hosts.setdefault(dialed.port, {})[dialed.host] = chain
            callees[_host_routes_name(dialed.port)] |= upstream.callees
        else:
            callees[name] = upstream.callees
            built = assembly.share(name, name, _upstream_filter, name, chain, upstream.leases)
            filters[dialed], routes = built or (_encoded(_refusal()), [])
            assembly.resources += routes
    for dialed, target in outbound.instances.items():
        name = f"passthrough~{target.names.sni}"
        assembly.add(name, _direct_cluster, name, source, target)
        statistics = service_statistics(target.service, target.names.datacenter)
        own_name = f"{name}~{dialed.host}"
        filters[dialed] = _encoded(tcp_filter(statistics, name, 1), own_name)
        callees[own_name] = frozenset({(target.names.datacenter, target.service)})
    if is_open := not outbound.mesh_destinations_only:
        assembly.add(PASSTHROUGH, _passthrough_cluster)
    for port, hosts in http_hosts.items():
        assembly.add(_host_routes_name(port), _host_routes, port, hosts, is_open)
    with calling(assembly, dict(callees), cutoffs):
        assembly.add(
            OUTBOUND_LISTENER,
            _listener,
            outbound.bind,
            filters,
            sorted(http_hosts),
            is_open,
            outbound.virtual_network,
        )


def dialed_name(dialed: Dialed, upstream: ResolvedUpstream) -> str:
    """Returns the name of the filter chain and of the routes for one address of an upstream."""
    return f"{upstream.chain.service_name}:{dialed.host}:{dialed.port}"


def _encoded(proxy: Filter, name: str = "") -> bytes:
    """Returns a filter chain that has no match yet. Its connections last while a chain has its name."""
    return encode(FilterChain(name=name, filters=[proxy]))


def _upstream_filter(
    name: str, chain: CompiledDiscoveryChain, leases: Leases
) -> tuple[bytes, list[XdsResource]]:
    proxy, routes = upstream_filter(chain.service_name, chain, name)
    filter_chain = FilterChain(name=name, filters=[proxy])
    set_leases(filter_chain, leases | holding(name))
    return encode(filter_chain), [routes]


def _host_routes_name(port: int) -> str:
    return f"destinations~{port}"


def _host_routes(
    port: int, chains: dict[str, CompiledDiscoveryChain | None], is_open: bool
) -> Part:
    """A host without a chain has no routes, so Envoy responds with 404."""
    hosts = []
    for host, chain in chains.items():
        domains = [host, f"{host}:{port}"]
        hosts.append(
            virtual_host(chain, domains) if chain else VirtualHost(name=host, domains=domains)
        )
    others = [single_route(PASSTHROUGH, 0)] if is_open else []
    yield routes_resource(_host_routes_name(port), hosts + others)


def _listener(
    bind: Bind,
    filters: dict[Dialed, bytes],
    http_ports: Sequence[int],
    is_open: bool,
    virtual: IPv4Network,
) -> Part:
    listener = new_listener(bind, "OUTBOUND")
    listener.listener_filters.append(_listener_filter("original_dst", OriginalDst()))
    if inspected := {*http_ports, *(dialed.port for dialed in filters if not is_ip(dialed.host))}:
        elsewhere = _Ports(not_match=_any_port(inspected))
        for name, config in ("tls_inspector", TlsInspector()), ("http_inspector", HttpInspector()):
            inspector = _listener_filter(name, config, disabled_on=elsewhere)
            listener.listener_filters.append(inspector)
        listener.listener_filters_timeout.CopyFrom(clusters.duration(INSPECTION_TIMEOUT_S))
        listener.continue_on_listener_filters_timeout = True
    listener.filter_chains.extend(within_limit(_filter_chains(filters, http_ports, virtual)))
    others = tcp_filter(f"upstream.{PASSTHROUGH}", PASSTHROUGH, 1) if is_open else _refusal()
    listener.default_filter_chain.filters.append(others)
    if is_open:
        set_leases(listener.default_filter_chain, holding(PASSTHROUGH))
    yield XdsResource.of(listener.name, listener)


def _filter_chains(
    filters: dict[Dialed, bytes], http_ports: Sequence[int], virtual: IPv4Network
) -> Iterator[FilterChain]:
    """Envoy selects by the port first and never backtracks, so each port repeats the chains for all ports."""
    by_port: dict[int, dict[str, bytes]] = {port: {} for port in (0, *http_ports)}
    for dialed, proxy in filters.items():
        by_port.setdefault(dialed.port, {})[dialed.host] = proxy
    for port, own in sorted(by_port.items()):
        for host, proxy in sorted((own | by_port[0]).items()):
            if is_ip(host):
                match = FilterChainMatch(prefix_ranges=[_range(host)])
            else:
                match = FilterChainMatch(server_names=[host])
            yield _chain(port, match, proxy)
        # Calls for a denied service must not leave the host, and calls for this listener must not loop.
        reserved = [_range(str(network)) for network in reserved_networks(virtual)]
        yield _chain(port, FilterChainMatch(prefix_ranges=reserved), _encoded(_refusal()))
        if port in http_ports:
            name = _host_routes_name(port)
            alpn = ["http/1.0", "http/1.1", "h2c"]
            http = FilterChainMatch(transport_protocol="raw_buffer", application_protocols=alpn)
            yield _chain(port, http, _encoded(http_filter(f"upstream_{name}", "http", name), name))


def _chain(port: int, match: FilterChainMatch, encoded: bytes) -> FilterChain:
    if port:
        match.destination_port.value = port
    chain = FilterChain(filter_chain_match=match)
    chain.MergeFromString(encoded)
    return chain


def intercept(listener: Listener, wanted: Interception, application: str) -> None:
    """Changes a public listener. Permissive mode adds only chains, so a switch spares other calls."""
    if wanted.is_dialed_directly:
        listener.continue_on_listener_filters_timeout = True
    else:  # the application may be the first to speak
        (inspector,) = listener.listener_filters
        inspector.MergeFrom(ListenerFilter(filter_disabled=_any_port([wanted.port])))
    listener.listener_filters.insert(0, _listener_filter("original_dst", OriginalDst()))
    if not wanted.is_permissive:
        return
    for chain in list(listener.filter_chains) if wanted.is_dialed_directly else ():
        direct = listener.filter_chains.add()
        direct.CopyFrom(chain)
        direct.name += "~direct"
        direct.filter_chain_match.destination_port.value = wanted.port
        if not direct.filter_chain_match.server_names:  # the chains of peers have their own
            direct.filter_chain_match.server_names.append("*.consul")
    listener.filter_chains.add(
        filter_chain_match={"destination_port": {"value": wanted.port}},
        filters=[tcp_filter("permissive_public_listener", application, 1)],
    )


def _passthrough_cluster() -> Part:
    cluster = _original_destination(PASSTHROUGH, clusters.CONNECT_TIMEOUT_S)
    options = HttpProtocolOptions(
        use_downstream_protocol_config={"http_protocol_options": {}, "http2_protocol_options": {}}
    )
    cluster.typed_extension_protocol_options[options.DESCRIPTOR.full_name].CopyFrom(pack(options))
    yield XdsResource.of(PASSTHROUGH, cluster)


def _direct_cluster(name: str, source: str, direct: DirectTarget) -> Part:
    cluster = _original_destination(name, direct.connect_timeout_s)
    target = direct.names
    identities = sorted((target.identity, *target.aliases))
    socket = tls.calling(source, target.sni, identities, [source_hint(source)])
    cluster.transport_socket.CopyFrom(socket)
    yield XdsResource.of(name, cluster)


def _original_destination(name: str, connect_timeout_s: float) -> Cluster:
    cluster = clusters.new_cluster(name, connect_timeout_s)
    cluster.ClearField("outlier_detection")
    cluster.type = cluster.ORIGINAL_DST
    cluster.lb_policy = cluster.CLUSTER_PROVIDED
    return cluster


def _refusal() -> Filter:
    return network_filter("direct_response", direct_response_pb2.Config())


def _listener_filter(
    name: str, settings: Message, disabled_on: _Ports | None = None
) -> ListenerFilter:
    name = f"envoy.filters.listener.{name}"
    return ListenerFilter(name=name, typed_config=pack(settings), filter_disabled=disabled_on)


def _any_port(ports: Iterable[int]) -> _Ports:
    rules = [
        _Ports(destination_port_range={"start": port, "end": port + 1}) for port in sorted(ports)
    ]
    return _Ports(or_match={"rules": rules}) if len(rules) > 1 else rules[0]


def _range(address: str) -> CidrRange:
    network = ip_network(address)
    return CidrRange(address_prefix=str(network[0]), prefix_len={"value": network.prefixlen})
