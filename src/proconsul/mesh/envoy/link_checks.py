"""Envoy's active health checks between mesh gateways (ADR 45).

Each check sends a ClientHello on a new connection, and expects a banner. That costs about 1 kB, or 4 kB with
padding. So checks are frequent only where a failure gives Envoy something else to choose.
"""

from __future__ import annotations

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.health_check_pb2 import HealthCheck

from proconsul.domain.federation.gateway_banner import BANNER_PATTERN, client_hello
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.timeouts import check_timeout_s

CHECK_INTERVAL_S = 1.5
"""Two checks in a row must fail, which takes at most 7.2 s on a near link."""
SLOW_INTERVAL_S = 15.0
"""The interval for a healthy endpoint that has no alternative, or that no call has needed yet."""


def check_routes(
    cluster: Cluster, server_name: str, round_trip_ms: int, *, for_servers: bool
) -> None:
    """Makes a gateway leave a route for the next one, also if it drops only large packets."""
    timeout_s = check_timeout_s(round_trip_ms, is_binding=for_servers)
    _add_check(cluster, client_hello(server_name, is_padded=True), timeout_s)
    # Servers reconnect by the detour. A service's connection cannot move, but may outlast the outage.
    if for_servers:
        cluster.close_connections_on_host_health_failure = True
        cluster.ClearField("outlier_detection")  # an ejection would close them, too


def check_gateways(cluster: Cluster, server_name: str, round_trip_ms: int) -> None:
    """Makes a gateway prefer those gateways of one datacenter that respond."""
    timeout_s = check_timeout_s(round_trip_ms, is_binding=False)
    check = _add_check(cluster, client_hello(server_name), timeout_s)
    check.no_traffic_healthy_interval.CopyFrom(duration(SLOW_INTERVAL_S))


def check_addresses(
    cluster: Cluster, server_name: str, round_trip_ms: int, *, has_several: bool
) -> None:
    """Makes a gateway dial only addresses at which the destination responds. Open connections stay."""
    timeout_s = check_timeout_s(round_trip_ms, is_binding=True)
    check = _add_check(cluster, client_hello(server_name), timeout_s)
    check.no_traffic_healthy_interval.CopyFrom(duration(SLOW_INTERVAL_S))
    if not has_several:
        check.interval.CopyFrom(duration(SLOW_INTERVAL_S))
    check.unhealthy_interval.CopyFrom(duration(CHECK_INTERVAL_S))
    check.healthy_threshold.value = 1  # a second check might wait for the slow interval
    make_binding(cluster)


def make_binding(cluster: Cluster) -> None:
    """Makes a gateway avoid an endpoint that fails its checks, even if no other one is left."""
    cluster.ClearField("outlier_detection")  # one lost packet would leave no route
    cluster.common_lb_config.healthy_panic_threshold.value = 0


def _add_check(cluster: Cluster, hello: bytes, timeout_s: float) -> HealthCheck:
    return cluster.health_checks.add(
        timeout=duration(timeout_s),
        interval=duration(CHECK_INTERVAL_S),
        no_traffic_interval=duration(CHECK_INTERVAL_S),
        interval_jitter=duration(0.1),
        unhealthy_edge_interval=duration(0.05),
        unhealthy_threshold={"value": 2},
        healthy_edge_interval=duration(0.5),
        healthy_threshold={"value": 2},
        reuse_connection={"value": False},  # a firewall may keep only established connections
        tcp_health_check={
            "send": {"text": hello.hex()},  # Envoy would not send "binary"
            "receive": [{"text": part.encode().hex()} for part in BANNER_PATTERN],
        },
    )
