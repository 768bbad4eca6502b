"""Envoy's active health checks between mesh gateways (docs/design/tunnels.md).

Each check sends a ClientHello on a new connection, and expects a banner. That costs about 1 kB. So a healthy
link is checked just often enough to leave it within a minute, and the servers report suspicions sooner.

Envoy cannot check only under traffic, since it knows only whether a cluster has ever had a call. A gateway
leaves a healthy endpoint only after two failed checks, because checks also time out while Envoy's main thread
is busy. No check closes a connection.

The short interval of 5 s applies to a suspected link, to a tunnel's stand-in that has a detour, and among
several gateways of one datacenter once they have had a call. The last case costs a computed 0.5 GB a month
for each gateway.

Envoy runs no checks while it builds clusters, so a fault at that moment gets its detour later. A change of
the relays, or of the step of a relay's round trip, rebuilds most clusters. With four gateways on two busy
cores, such a detour took 13 s.

Checks on a persistent connection would be cheaper, but would pass a firewall that admits no new connections.
"""

from collections.abc import Iterable

from envoy.config.cluster.v3.cluster_pb2 import Cluster

from proconsul.domain.federation.gateway_banner import BANNER_PATTERN, client_hello
from proconsul.mesh.envoy.clusters import EJECTION_S, duration, eject_unreachable
from proconsul.mesh.envoy.endpoints import Priority
from proconsul.mesh.envoy.timeouts import check_timeout_s

IDLE_INTERVAL_S = 50.0
ALERT_INTERVAL_S = 5.0
"""Two checks in a row must fail, which then takes at most 10.7 s on a near link."""
FAILING_INTERVAL_S = 1.5


def add_check(
    cluster: Cluster,
    server_name: str,
    round_trip_ms: int,
    checked: Iterable[Priority],
    *,
    for_servers: bool,
    is_alert: bool = False,
    is_only_route: bool = False,
    slowdown: int = 1,
) -> None:
    """Makes a gateway prefer the `checked` endpoints that respond. Open connections stay.

    A change of `is_alert` replaces the cluster, which Envoy then checks immediately. With `is_only_route`,
    it dials no address at which the destination does not respond. `slowdown` multiplies the idle interval.
    """
    unused_s = ALERT_INTERVAL_S if is_alert else IDLE_INTERVAL_S * slowdown
    # The servers' signal passes only one of several gateways, and servers try the others by themselves.
    has_several = not for_servers and any(len(row.endpoints) > 1 for row in checked)
    cluster.health_checks.add(
        timeout=duration(check_timeout_s(round_trip_ms, is_binding=for_servers or is_only_route)),
        interval=duration(ALERT_INTERVAL_S if has_several else unused_s),
        no_traffic_healthy_interval=duration(unused_s),
        no_traffic_interval=duration(FAILING_INTERVAL_S),
        unhealthy_interval=duration(FAILING_INTERVAL_S),
        interval_jitter=duration(0.1),
        unhealthy_edge_interval=duration(0.05),
        unhealthy_threshold={"value": 2},
        healthy_threshold={"value": 1},  # a second check might wait for the long interval
        reuse_connection={"value": False},  # a firewall may keep only established connections
        tcp_health_check={
            "send": {"text": client_hello(server_name).hex()},  # Envoy would not send "binary"
            "receive": [{"text": part.encode().hex()} for part in BANNER_PATTERN],
        },
    )
    if is_only_route:
        make_binding(cluster)


def make_binding(cluster: Cluster) -> None:
    """Makes a gateway avoid an endpoint that fails its checks, even if no other one is left."""
    cluster.ClearField("outlier_detection")  # one lost packet would leave no route
    cluster.common_lb_config.healthy_panic_threshold.value = 0


def eject_reluctantly(cluster: Cluster) -> None:
    """Lets a binding cluster leave a link that admits no new connections, which no ping notices.

    That takes three of a call's four attempts, and never applies to all endpoints.
    """
    cluster.outlier_detection.CopyFrom(eject_unreachable(3, 99, EJECTION_S))
