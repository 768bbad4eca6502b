"""How Envoy takes a detour, and how a relay forwards it. docs/design/tunnels.md says why none loops.

`mesh_gateway` decides which routes get these settings.

A gateway's listener passes everything that is not TLS to the transit listener on the loopback, which removes
one PROXY header. If a second header follows, the onward listener removes it, and uses the relay's own route
to the destination. That may be a detour with one header.

    route                           endpoints                                   checked for
    with a direct link              the destination's gateways, and then each   the destination's banner,
                                    relay's as a priority, with one header      except in the last priority
    without one, and one relay      the relay's gateways, with one header       nothing (see below)
    without one, and more relays    see `uplinks`
    from a transit listener         the destination's gateways                  the destination's banner

If a single relay has several gateways, all services share one check of each. Consul's gateways have no
banner. Such a datacenter is dialled directly and without checks, unless the caller is a spoke or the setting
of the relays names that datacenter.

Simpler rules do not prevent loops. If relays never took detours, two datacenters that disagree about who
relays would still loop. Detours only for local callers fail because load balancers and NAT hide where a
connection comes from. Detours only through a relay that reaches the destination fail because two relays
believe that of each other for seconds after it has died. A second port would have to be opened in every
firewall and every Kubernetes service.
"""

from collections.abc import Iterable, Sequence

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.base_pb2 import TransportSocket
from envoy.config.core.v3.socket_option_pb2 import SocketOption
from envoy.config.listener.v3.listener_components_pb2 import Filter, FilterChain, ListenerFilter
from envoy.extensions.filters.http.router.v3.router_pb2 import Router
from envoy.extensions.filters.listener.proxy_protocol.v3.proxy_protocol_pb2 import ProxyProtocol
from envoy.extensions.filters.network.connection_limit.v3.connection_limit_pb2 import (
    ConnectionLimit,
)
from envoy.extensions.filters.network.http_connection_manager.v3 import (
    http_connection_manager_pb2 as http_pb2,
)
from envoy.extensions.transport_sockets.proxy_protocol.v3.upstream_proxy_protocol_pb2 import (
    ProxyProtocolUpstreamTransport,
)
from envoy.extensions.transport_sockets.raw_buffer.v3.raw_buffer_pb2 import RawBuffer

from proconsul.domain.federation.gateway_banner import BANNER_NODE, PADDING_BYTES
from proconsul.mesh.envoy import clusters, listeners, tunnels
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.endpoints import RELAY_MATCH, ClusterEndpoint, Priority
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.resources import XdsResource, encode, pack

TRANSIT = "transit"
"""The listener for streams with one PROXY header, which go straight to their destination."""
ONWARD = "onward"
"""The listener for streams with two PROXY headers, which may pass a second relay."""
TRANSIT_PORT = 8306
LINK_NAME = f"link.{BANNER_NODE}"
"""Both listeners respond to this server name with a banner, and no other listener does."""
CHECKS = "mesh_gateway_checks"
UNLOGGED = frozenset(
    {CHECKS, tunnels.STATISTICS, f"mesh_gateway.{TRANSIT}", f"mesh_gateway.{ONWARD}"}
)
"""The statistics prefixes of filters without access logs. The last listener logs each relayed stream."""
SPLICED_CALLS_MAX = 6144
"""It exceeds a site's budgets, because only the splicer can evict an unfinished handshake."""
CHECKS_RESERVED = 1024
"""The number of connections that a relay's circuit breaker for a destination reserves for checks."""
_SO_SNDBUF = 7
_SO_RCVBUF = 8
_LOOPBACK_BUFFER_BYTES = 128 * 1024


def reliable_banner(text: str, *, is_padded: bool = False) -> Filter:
    """Returns a filter whose response contains `text`, and is retransmitted if it is lost.

    `direct_response` closes with the ClientHello unread, which resets the connection. The HTTP filter reads
    it, refuses its first byte, and closes in order. `text` is the `Server` header of that refusal.
    """
    manager = http_pb2.HttpConnectionManager(
        stat_prefix=CHECKS,
        codec_type="HTTP1",
        server_name=f"{text} {'.' * PADDING_BYTES}" if is_padded else text,
        route_config={"name": "none"},
        http_filters=[{"name": "envoy.filters.http.router", "typed_config": pack(Router())}],
    )
    return listeners.network_filter("http_connection_manager", manager)


def mark_detours(cluster: Cluster, marks: int = 1) -> None:
    """Sends PROXY headers to the endpoints that are relays: one for each relay that a stream may pass.

    A cluster needs this before it has any. Envoy gives new endpoints to the old version of a cluster, too,
    and uses that until the first checks of the new version have ended.
    """
    socket = TransportSocket(
        name="envoy.transport_sockets.raw_buffer", typed_config=pack(RawBuffer())
    )
    for _ in range(marks):
        marked = ProxyProtocolUpstreamTransport(config={"version": "V2"}, transport_socket=socket)
        socket = TransportSocket(
            name="envoy.transport_sockets.upstream_proxy_protocol", typed_config=pack(marked)
        )
    cluster.transport_socket_matches.add(name="relay", transport_socket=socket).match.update(
        RELAY_MATCH
    )


def transit_limit(cluster: str, own_limit: int | None = None, *, is_tunnelled: bool) -> Filter:
    """Returns a filter that reserves capacity in a cluster for checks, and for the relay's own calls.

    Relayed calls get half of `own_limit`, which is the cluster's circuit breaker if an operator has set one.
    """
    calls_max = clusters.CONNECTIONS_MAX - CHECKS_RESERVED
    if own_limit is not None:
        calls_max = max(own_limit // 2, 1)
    if is_tunnelled:
        calls_max = min(calls_max, SPLICED_CALLS_MAX)
    limit = ConnectionLimit(stat_prefix=cluster, max_connections={"value": calls_max})
    return listeners.network_filter("connection_limit", limit)


def transit_chain(name: str = TRANSIT) -> bytes:
    """Returns the filter chain that passes marked streams on to `TRANSIT` or `ONWARD`."""
    proxy = listeners.tcp_filter(f"mesh_gateway.{name}", name, attempts=1)
    return encode(
        FilterChain(
            name=name, filter_chain_match={"transport_protocol": "raw_buffer"}, filters=[proxy]
        )
    )


def transit_bind(name: str, binds: Sequence[Bind], splicer_directory: str) -> Bind:
    """Returns the address of `TRANSIT` or `ONWARD`. Only TCP passes on the reset of a broken transfer.

    A gateway without a splicer has no tunnel that could send such a reset, and uses an abstract socket.
    """
    if not splicer_directory:
        return Bind(name, "", 0, f"@proconsul-{name}-{min(binds).host}:{min(binds).port}")
    hosts = tunnels.loopback_hosts(splicer_directory, {"": (TRANSIT, ONWARD)})
    return Bind(name, hosts[name], TRANSIT_PORT)


def transit_listener(bind: Bind, chains: Iterable[bytes]) -> Part:
    """Yields the listener behind `transit_chain`, which removes one PROXY header, and its cluster."""
    name = bind.name
    listener = listeners.inspecting_listener(bind, chains)
    listener.ClearField("socket_options")  # A local peer cannot vanish silently.
    listener.stat_prefix = f"mesh_gateway.{name}"
    header = ListenerFilter(
        name="envoy.filters.listener.proxy_protocol", typed_config=pack(ProxyProtocol())
    )
    listener.listener_filters.insert(0, header)
    if bind.socket_path:
        cluster = clusters.socket_cluster(
            name, bind.socket_path, clusters.SERVER_CONNECT_TIMEOUT_S, "tcp"
        )
    else:
        listener.socket_options.extend(_small_buffers())
        cluster = _loopback_cluster(bind)
    # Each destination has its own circuit breaker. A common one would let a busy route fail all checks.
    yield clusters.with_capacity(cluster, 2**32 - 1)
    yield XdsResource.of(listener.name, listener)


def _loopback_cluster(bind: Bind) -> XdsResource:
    cluster = Cluster(
        name=bind.name,
        per_connection_buffer_limit_bytes={"value": clusters.BUFFER_BYTES_MAX},
        circuit_breakers=clusters.circuit_breakers(),
        upstream_bind_config={"socket_options": _small_buffers()},
    )
    return clusters.with_inline_endpoints(
        cluster, (Priority((ClusterEndpoint(bind.host, bind.port),)),)
    )


def _small_buffers() -> list[SocketOption]:
    """Without a limit, a stalled call would hold megabytes in each loopback connection."""
    return [
        SocketOption(level=clusters.SOL_SOCKET, name=name, int_value=_LOOPBACK_BUFFER_BYTES)
        for name in (_SO_SNDBUF, _SO_RCVBUF)
    ]
