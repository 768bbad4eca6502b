"""Envoy's clusters and their endpoints: how a proxy reaches the instances behind a name.

Follows the reference's agent/xds/{clusters,endpoints}.go, and adds what it lacks. There, one gateway or
server that swallows packets can stop the others. Here, an address that accepts no connection is ejected,
and pooled connections are renewed. Only `link_checks` adds active health checks, because they open
connections across the WAN all the time.

Gateways, tunnels, and sidecars that dial another site themselves announce TCP segments of 1,340 bytes. That
is the largest size that fits packets of 1,400 bytes with IPv6, too. Under random loss, TCP's rate is
proportional to it (Mathis et al., 1997): 1,220 bytes gave 87% of plain TCP, and 1,360 gave 91%. One end
suffices, so a gateway's listener also covers Consul's callers and enrolments. Servers and the built-in proxy
use the kernel's size where they pass no gateway.

If the round trip suddenly exceeds TCP's retransmission timeout, Linux can keep counting a retransmission as
outstanding, and then repairs later losses late. `TCP_USER_TIMEOUT`, which the connections of servers have,
can abort such a connection. Within 40 s of a jump to 600 ms and 2% loss on Linux 7.3, that hit 23 of 280
plain connections from 0 ms, 5 of 150 from 20 ms, and none of 230 from 50 ms. With `sysctl
net.ipv4.tcp_retrans_collapse=0`, it hit none of 200 from 0 ms. We leave that setting to the operator, because
it applies to a whole network namespace.
"""

import math
from collections.abc import Sequence

from envoy.config.cluster.v3 import circuit_breaker_pb2, outlier_detection_pb2
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3 import address_pb2, base_pb2, socket_option_pb2
from envoy.extensions.clusters.aggregate.v3 import cluster_pb2 as aggregate_pb2
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions
from google.protobuf.duration_pb2 import Duration
from google.protobuf.wrappers_pb2 import BoolValue, UInt32Value

from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.mesh.envoy import profile
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority, assignment
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, pack
from proconsul.mesh.envoy.settings import Settings
from proconsul.util.address import is_loopback

CONNECT_TIMEOUT_S = 5.0
"""Consul's default."""
SERVER_CONNECT_TIMEOUT_S = 1.0
"""Servers are on the gateway's LAN, and the next attempt goes to another one, so fail fast."""
REMOTE_CONNECT_TIMEOUT_S = 2.0
"""Leaves time for one retransmitted SYN (after 1 s) on a lossy WAN."""
EJECTION_S = 8.0
"""An endpoint that has come back is used again within 10 s, since the others may fail next."""
SERVER_EJECTION_S = (5.0, 30.0)
"""The first and the longest ejection on the routes of servers."""
REMOTE_FAILURES = 3
"""Across the WAN, fewer failed connects may be only a loss of packets. A call has one more attempt."""
HTTP_FAILURES = 5
"""Envoy counts a request's timeout or reset like a failed connect. Each request that gets a connection
resets the count, so slow requests reach this number only if they all end together."""
POOLED_S_MAX = 5.0
"""After this time, a proxy sends new HTTP requests on a new connection, unless `pools` keeps it."""
ENDPOINTS_WAIT_S = 15.0
"""As in Consul, a new cluster starts without endpoints after this time. A busy Envoy may need seconds."""
UNCERTAIN_ENDPOINTS_WAIT_S = 2.0
"""The same for endpoints that may never come, for example because their datacenter is down."""
DURATION_S_MAX = 2**31 - 1
"""This is 68 years. Envoy rejects a whole resource for Go's longest duration."""
CONNECTIONS_MAX = 16_384
BUFFER_BYTES_MAX = 256 * 1024

# Envoy takes Linux's numbers as they are. An idle connection is probed after KEEPALIVE_IDLE_S; less would
# cost traffic in an idle federation. The probes keep NAT entries alive. A service's connection outlasts an
# outage of half an hour, which is twice as long as the kernel retransmits data. Servers reconnect by
# themselves, so their connections end if data or probes stay unacknowledged for USER_TIMEOUT_MS.
SOL_SOCKET = 1
SO_KEEPALIVE = 9
IPPROTO_TCP = 6
TCP_MAXSEG = 2
TCP_KEEPIDLE = 4
TCP_KEEPINTVL = 5
TCP_KEEPCNT = 6
TCP_USER_TIMEOUT = 18
KEEPALIVE_IDLE_S = 15
KEEPALIVE_INTERVAL_S = 15
KEEPALIVE_PROBES = 120
SERVER_KEEPALIVE_INTERVAL_S = 3
USER_TIMEOUT_MS = 10_000
WAN_KEEPALIVE_IDLE_S = 50
"""For gateways' listeners and the routes of servers. Load balancers often forget a connection after 60 s."""
SEGMENT_BYTES_MAX = 1340
"""Packets between sites then have at most 1,400 bytes, also with IPv6. Smaller segments would cost over a
tenth of the throughput on a lossy link. Either end's SYN limits both directions."""


def duration(seconds: float) -> Duration:
    """Returns a protobuf duration, rounded up to the millisecond, and at most `DURATION_S_MAX`."""
    ms = math.ceil(round(min(seconds, DURATION_S_MAX) * 1000, 6))
    return Duration(seconds=ms // 1000, nanos=ms % 1000 * 1_000_000)


def socket_address(host: str, port: int) -> address_pb2.Address:
    return address_pb2.Address(
        socket_address=address_pb2.SocketAddress(address=host, port_value=port)
    )


def dead_peer_options(
    *, for_servers: bool = False, idle_s: int = KEEPALIVE_IDLE_S
) -> list[socket_option_pb2.SocketOption]:
    """Returns socket options by which a proxy notices a peer that has vanished silently.

    The limit for unacknowledged data also ends a connection whose reader pauses, which services may do.
    """
    interval_s = SERVER_KEEPALIVE_INTERVAL_S if for_servers else KEEPALIVE_INTERVAL_S
    values = [
        (SOL_SOCKET, SO_KEEPALIVE, 1),
        (IPPROTO_TCP, TCP_KEEPIDLE, WAN_KEEPALIVE_IDLE_S if for_servers else idle_s),
        (IPPROTO_TCP, TCP_KEEPINTVL, interval_s),
        (IPPROTO_TCP, TCP_KEEPCNT, KEEPALIVE_PROBES),
    ]
    if for_servers:
        values.append((IPPROTO_TCP, TCP_USER_TIMEOUT, USER_TIMEOUT_MS))
    return [
        socket_option_pb2.SocketOption(level=level, name=name, int_value=value)
        for level, name, value in values
    ]


def wan_options(idle_s: int = WAN_KEEPALIVE_IDLE_S) -> list[socket_option_pb2.SocketOption]:
    """Returns the options for a socket between sites, which is probed after `idle_s` of silence."""
    return [*dead_peer_options(idle_s=idle_s), _segment_option()]


def limit_segments(cluster: Cluster) -> None:
    """Lets the calls of a cluster cross a link that drops large packets silently (RFC 2923)."""
    cluster.upstream_bind_config.socket_options.append(_segment_option())


def _segment_option() -> socket_option_pb2.SocketOption:
    return socket_option_pb2.SocketOption(
        level=IPPROTO_TCP, name=TCP_MAXSEG, int_value=SEGMENT_BYTES_MAX
    )


def alpn_of(protocol: str) -> tuple[str, ...]:
    """Returns the names that a TLS handshake offers for a service's protocol."""
    return ("h2", "http/1.1") if protocol in profile.HTTP2_PROTOCOLS else ("http/1.1",)


def new_cluster(
    name: str, connect_timeout_s: float, protocol: str = "tcp", *, for_servers: bool = False
) -> Cluster:
    """Returns a cluster that has no endpoints yet."""
    failures = HTTP_FAILURES if protocol in HTTP_PROTOCOLS else 1
    ejection_s = SERVER_EJECTION_S if for_servers else (EJECTION_S, EJECTION_S)
    cluster = Cluster(
        name=name,
        connect_timeout=duration(connect_timeout_s),
        per_connection_buffer_limit_bytes=UInt32Value(value=BUFFER_BYTES_MAX),
        circuit_breakers=circuit_breakers(),
        outlier_detection=eject_unreachable(failures, 100, *ejection_s),
        ignore_health_on_host_removal=True,
        upstream_bind_config={"socket_options": dead_peer_options(for_servers=for_servers)},
    )
    # Ejected and critical hosts are avoided only as long as another host is left. Without one, it is better
    # to try than to refuse. "Below 1 percent" means that none is left.
    cluster.common_lb_config.healthy_panic_threshold.value = 1.0
    cluster.common_lb_config.update_merge_window.SetInParent()  # else changes of health wait for 1 s
    if protocol in HTTP_PROTOCOLS:
        _set_http_options(cluster, protocol)
    return cluster


def tolerate_loss(cluster: Cluster) -> None:
    """Makes a gateway's cluster for calls across the WAN keep an endpoint despite lost packets."""
    cluster.outlier_detection.consecutive_local_origin_failure.value = REMOTE_FAILURES


def renew_connections(cluster: Cluster, protocol: str, idle_ms: int = 0) -> None:
    """Limits the age of pooled HTTP connections, and optionally the idle time of those for HTTP/1.

    Calls then leave a silent route, and follow the changes of the instances behind a gateway.
    """
    _set_http_options(cluster, protocol, idle_ms, POOLED_S_MAX)


def _set_http_options(
    cluster: Cluster, protocol: str, idle_ms: int = 0, age_s_max: float = 0.0
) -> None:
    options = profile.pool_options(protocol, idle_ms)
    if age_s_max:
        options.common_http_protocol_options.max_connection_duration.CopyFrom(duration(age_s_max))
    set_pool_options(cluster, options)


def set_pool_options(cluster: Cluster, options: HttpProtocolOptions) -> None:
    """Replaces the cluster's settings for HTTP connections."""
    cluster.typed_extension_protocol_options[options.DESCRIPTOR.full_name].CopyFrom(pack(options))


def with_endpoints(
    cluster: Cluster,
    priorities: tuple[Priority, ...],
    *,
    is_dns_logical: bool = False,
    wait_s: float = ENDPOINTS_WAIT_S,
) -> list[XdsResource]:
    """Returns the cluster, and then its endpoints.

    The endpoints are a resource of their own (EDS), which takes addresses only. If one of them has a host
    name, all are part of the cluster instead.
    """
    endpoints, has_names = assignment(cluster.name, priorities)
    if has_names:
        _resolve_by_dns(cluster)
        if is_dns_logical and [len(priority.endpoints) for priority in priorities] == [1]:
            cluster.type = Cluster.LOGICAL_DNS
        cluster.load_assignment.MergeFromString(endpoints.body)
        return [XdsResource.of(cluster.name, cluster)]
    cluster.type = Cluster.EDS
    source = cluster.eds_cluster_config.eds_config
    source.CopyFrom(FROM_AGENT)
    source.initial_fetch_timeout.CopyFrom(duration(wait_s))
    return [XdsResource.of(cluster.name, cluster), endpoints]


def with_inline_endpoints(cluster: Cluster, priorities: tuple[Priority, ...]) -> XdsResource:
    """Returns a cluster that contains its endpoints, so that Envoy does not wait for them."""
    endpoints, has_names = assignment(cluster.name, priorities)
    cluster.load_assignment.MergeFromString(endpoints.body)
    if has_names:
        _resolve_by_dns(cluster)
    return XdsResource.of(cluster.name, cluster)


def aggregate(name: str, members: Sequence[str]) -> Part:
    """Yields the cluster that leads to the first member that has a usable endpoint."""
    cluster = Cluster(
        name=name,
        lb_policy=Cluster.CLUSTER_PROVIDED,
        circuit_breakers=circuit_breakers(),
        common_lb_config={"healthy_panic_threshold": {"value": 0}},
    )
    cluster.cluster_type.name = "envoy.clusters.aggregate"
    cluster.cluster_type.typed_config.CopyFrom(pack(aggregate_pb2.ClusterConfig(clusters=members)))
    yield XdsResource.of(name, cluster)


def local_cluster(
    name: str,
    endpoint: ClusterEndpoint,
    connect_timeout_s: float,
    protocol: str,
    has_ipv6: bool = False,
    transport: base_pb2.TransportSocket | None = None,
) -> XdsResource:
    """Returns the cluster for one fixed address, such as a port of a sidecar's own application.

    With `has_ipv6`, Envoy tries ::1 if nothing answers on 127.0.0.1.
    """
    cluster = new_cluster(name, connect_timeout_s, protocol)
    cluster.ClearField("outlier_detection")
    is_local = is_loopback(endpoint.host)
    _set_http_options(
        cluster, protocol, profile.APPLICATION_IDLE_MS if is_local else profile.EXTERNAL_IDLE_MS
    )
    if transport:
        cluster.transport_socket.CopyFrom(transport)
    endpoints, has_name = assignment(name, (Priority((endpoint,)),))
    cluster.load_assignment.MergeFromString(endpoints.body)
    if has_name:
        _resolve_by_dns(cluster)
    elif has_ipv6 and endpoint.host == "127.0.0.1":
        for group in cluster.load_assignment.endpoints:
            for member in group.lb_endpoints:
                member.endpoint.additional_addresses.add(
                    address=socket_address("::1", endpoint.port)
                )
    return XdsResource.of(name, cluster)


def socket_cluster(name: str, path: str, connect_timeout_s: float, protocol: str) -> XdsResource:
    """Returns the cluster for the Unix socket of a sidecar's own application."""
    cluster = new_cluster(name, connect_timeout_s, protocol)
    cluster.ClearField("outlier_detection")
    _set_http_options(cluster, protocol, profile.APPLICATION_IDLE_MS)
    cluster.ClearField("upstream_bind_config")  # its options are for TCP
    cluster.load_assignment.cluster_name = name
    cluster.load_assignment.endpoints.add().lb_endpoints.add().endpoint.address.pipe.path = path
    return XdsResource.of(name, cluster)


def _resolve_by_dns(cluster: Cluster) -> None:
    cluster.type = Cluster.STRICT_DNS
    cluster.dns_lookup_family = Cluster.V4_PREFERRED
    cluster.respect_dns_ttl = True
    cluster.dns_refresh_rate.CopyFrom(duration(10))
    cluster.dns_failure_refresh_rate.base_interval.CopyFrom(duration(1))
    cluster.dns_failure_refresh_rate.max_interval.CopyFrom(duration(5))
    # A name that does not resolve must not hold up the listener of all other datacenters.
    cluster.wait_for_warm_on_init.CopyFrom(BoolValue(value=False))


def circuit_breakers() -> circuit_breaker_pb2.CircuitBreakers:
    """Returns high limits. Envoy's 1,024 connections and 3 retries at a time are too few for a failover."""
    limit = UInt32Value(value=CONNECTIONS_MAX)
    return circuit_breaker_pb2.CircuitBreakers(
        thresholds=[
            circuit_breaker_pb2.CircuitBreakers.Thresholds(
                max_connections=limit,
                max_pending_requests=limit,
                max_requests=limit,
                max_retries=limit,
            )
        ]
    )


def with_capacity(resource: XdsResource, connections: int) -> XdsResource:
    """Returns the cluster with a circuit breaker that admits at least this many connections."""
    if connections <= CONNECTIONS_MAX:
        return resource
    cluster = Cluster.FromString(resource.body)
    cluster.circuit_breakers.thresholds[0].max_connections.value = min(connections, 2**32 - 1)
    return XdsResource.of(cluster.name, cluster)


def set_limits(cluster: Cluster, limits: Settings) -> None:
    """Replaces those circuit breakers that the `limits` of an upstream name."""
    thresholds = cluster.circuit_breakers.thresholds[0]
    for name, threshold in (
        ("max_connections", thresholds.max_connections),
        ("max_pending_requests", thresholds.max_pending_requests),
        ("max_concurrent_requests", thresholds.max_requests),
    ):
        if (limit := limits.number(name)) is not None:
            threshold.value = limit


def eject_unreachable(
    failures: int, percent_max: int, first_s: float, longest_s: float = 0.0
) -> outlier_detection_pb2.OutlierDetection:
    """Returns an outlier detection that counts failed connections in a row, and ignores responses."""
    off = UInt32Value(value=0)
    all_of_them = UInt32Value(value=100)
    return outlier_detection_pb2.OutlierDetection(
        split_external_local_origin_errors=True,
        consecutive_local_origin_failure=UInt32Value(value=failures),
        enforcing_consecutive_local_origin_failure=all_of_them,
        max_ejection_percent=UInt32Value(value=percent_max),
        interval=duration(1),
        base_ejection_time=duration(first_s),
        max_ejection_time=duration(longest_s or first_s),
        enforcing_consecutive_5xx=off,
        enforcing_consecutive_gateway_failure=off,
        enforcing_success_rate=off,
        enforcing_local_origin_success_rate=off,
    )
