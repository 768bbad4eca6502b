"""When a proxy stops using an endpoint that the catalog calls healthy: Envoy's outlier detection.

An endpoint is ejected for 8 s after a failed TCP connect, or after five failed HTTP requests without a
connected one in between. Across the WAN it takes three failed connects in a row, because fewer may be only a
loss of packets. A remote target that has a failover target is ejected for 20 s, and never for a single
failure. An application's 5xx eject at most a tenth of the instances, as in Consul. A `PassiveHealthCheck`
replaces all these rules with Consul's.

Envoy counts a request's timeout like a failed connect. So five requests that time out together can eject an
endpoint, and with it a remote target.

Envoy ejects on its main thread. If that is busy with new clusters for half a second, a TCP connection can
spend all its attempts on a dead target. So a failover through gateways changes only endpoints.

See docs/design/calls.md.
"""

from collections.abc import Sequence

from envoy.config.cluster.v3.outlier_detection_pb2 import OutlierDetection
from msgspec import Struct

from proconsul.mesh.envoy import clusters
from proconsul.mesh.envoy.settings import Settings

CONSUL_PERCENT = 10
"""Consul leaves Envoy's limit in place, so it ejects none of fewer than ten endpoints."""
REMOTE_TARGET_EJECTION_S = 20.0
"""The catalog does not report a dead datacenter, and each new trial of it delays calls."""
_PERCENT_STEPS = (75, 50, 25, CONSUL_PERCENT, 0)
"""There are few, because Envoy replaces a cluster when its limit changes."""


class Ejection(Struct, frozen=True):
    """The default outlier detection of an upstream's cluster."""

    failures: int
    percent_max: int
    duration_s: float = clusters.EJECTION_S
    counts_responses: bool = False
    """True if an application's 5xx count. All settings are then Consul's."""


def default_ejection(
    healthy: Sequence[int], total: int, *, is_http: bool, is_remote: bool, has_fallback: bool
) -> Ejection:
    """Returns a policy that always leaves an endpoint for calls.

    `healthy` has the number of healthy endpoints of each target in the cluster, and `total` includes the
    critical ones. `is_remote` describes the first healthy target. `has_fallback` means a later cluster.
    """
    first = next(filter(None, healthy), 0)
    fails_over = has_fallback or sum(healthy) > first
    failures = clusters.HTTP_FAILURES if is_http else 1
    # HTTP requests fail over one by one, so slow ones need not be able to eject the whole local target.
    if fails_over and (is_remote or not is_http):
        return Ejection(
            max(failures, 2 if first == 1 else 1),  # a single failure moves no call elsewhere
            100 if has_fallback else (100 * sum(healthy) - 1) // total,
            REMOTE_TARGET_EJECTION_S if is_remote else clusters.EJECTION_S,
        )
    if is_remote:
        failures = max(failures, clusters.REMOTE_FAILURES)
    percent = next(step for step in _PERCENT_STEPS if step * total < 100 * max(first, 1))
    if is_http and percent and first * CONSUL_PERCENT >= 100:
        return Ejection(failures, CONSUL_PERCENT, counts_responses=True)
    return Ejection(failures, max(percent, 1) if first > 1 else 0)


def outlier_detection(default: Ejection, check: Settings, *, is_peer: bool) -> OutlierDetection:
    """Returns the default, unless `check` is a `PassiveHealthCheck`, which means what it does in Consul."""
    detection = OutlierDetection()
    if failures := check.number("consecutive_5xx") or check.number("max_failures"):
        detection.consecutive_5xx.value = failures
    if failures := check.number("consecutive_gateway_failure"):
        detection.consecutive_gateway_failure.value = failures
    if percent := check.number("enforcing_consecutive_gateway_failure"):
        detection.enforcing_consecutive_gateway_failure.value = min(percent, 100)
    if interval_s := check.seconds("interval"):
        detection.interval.CopyFrom(clusters.duration(interval_s))
    if base_s := check.seconds("base_ejection_time"):
        detection.base_ejection_time.CopyFrom(clusters.duration(base_s))
    if (percent := check.number("enforcing_consecutive_5xx")) is not None:
        detection.enforcing_consecutive_5xx.value = min(percent, 100)
    if (percent := check.number("max_ejection_percent")) is not None:
        detection.max_ejection_percent.value = min(percent, 100)
    elif not detection.ListFields():
        if not default.counts_responses:
            detection = clusters.eject_unreachable(
                default.failures, default.percent_max, default.duration_s
            )
            # Among many critical endpoints, the percentage may be less than one endpoint.
            detection.always_eject_one_host.value = default.percent_max > 0
    elif is_peer or default.percent_max == 100:
        detection.max_ejection_percent.value = 100
    elif default.percent_max:
        # Consul documents this, and Envoy did it unasked before 1.28.
        detection.always_eject_one_host.value = True
    return detection
