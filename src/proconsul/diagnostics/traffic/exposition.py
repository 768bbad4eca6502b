"""Writes the counters of all proxies in Prometheus's text format.

Metrics have Envoy's names and Consul's labels, so that a query also works for directly scraped Envoys.

    envoy_cluster_upstream_rq_xx, _rq_time       responses by class, and their latency
    envoy_cluster_upstream_rq                    responses with 403, which include denials by intentions
    envoy_cluster_zone_upstream_rq*              the same for each `consul_failover_target`
    envoy_cluster_upstream_cx_*                  attempts to connect, their failures, and bytes
    envoy_cluster_ssl_connection_error           failed handshakes
    envoy_cluster_grpc_{server,client}_errors    failed gRPC calls

Each datacenter has an equal claim to `DOCUMENT_BYTES_MAX`, and its further proxies are gaps.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import get_args

from proconsul.domain.mesh.traffic import (
    RESPONSES,
    Callee,
    ClusterSample,
    CounterName,
    SampledProxy,
)
from proconsul.telemetry.metrics import prometheus_labels
from proconsul.util.errors import WireError

BUCKETS_MS = (1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000, 60000)
"""Envoy's default bounds up to a minute."""
_OTHER_COUNTERS = tuple(name for name in get_args(CounterName) if name not in RESPONSES)
DOCUMENT_BYTES_MAX = 128 << 20
"""The limit for the lines of all clusters. They can have 500 times the size of their samples."""
BRANCH_BYTES_MAX = 4 << 20
"""The most that one branch contributes to a scrape."""
BRANCH_PROXIES_MAX = 1000
_LINE_BYTES = 80
"""The size of a line without its common labels, roughly."""
_TCP_LINES = 1 + len(_OTHER_COUNTERS)
_HTTP_LINES = _TCP_LINES + len(RESPONSES) + len(BUCKETS_MS) + 3


class _Families:
    """Groups the lines by metric, as the format demands."""

    def __init__(self) -> None:
        self._lines: dict[str, bytearray] = {}

    def add(self, name: str, kind: str, labels: str, value: int, *, suffix: str = "") -> None:
        if name not in self._lines:
            self._lines[name] = bytearray(f"# TYPE {name} {kind}\n".encode())
        self._lines[name] += f"{name}{suffix}{{{labels}}} {value}\n".encode(errors="replace")

    def encode(self) -> bytes:
        return b"".join(self._lines.values())


def expose_samples(
    datacenters: Mapping[str, Sequence[SampledProxy] | None], branches: Collection[str] = ()
) -> bytes:
    """Returns the document. A datacenter or proxy that was not read has only its `up` gauge, which is 0.

    So have the largest proxies of a datacenter that exceeds its equal share of `DOCUMENT_BYTES_MAX`. Small
    datacenters come first, and leave the rest of their shares to the others. A branch has lower limits.
    """
    families = _Families()
    capacity = DOCUMENT_BYTES_MAX
    names = sorted(datacenters, key=lambda name: sum(map(_size, datacenters[name] or ())))
    for position, name in enumerate(names):
        proxies = datacenters[name]
        if name in branches and len(proxies or ()) > BRANCH_PROXIES_MAX:
            proxies = None
        place = _escaped(("consul_source_datacenter", name))
        families.add("proconsul_mesh_datacenter_up", "gauge", place, int(proxies is not None))
        reserved = capacity - capacity // (len(names) - position)
        if name in branches:
            reserved = max(reserved, capacity - BRANCH_BYTES_MAX)
        for proxy in sorted(proxies or (), key=_size):
            capacity -= _add_proxy(families, place, proxy, capacity - reserved)
    return families.encode()


def _size(proxy: SampledProxy) -> int:
    return len(proxy.sample.encoded)


def _escaped(*labels: tuple[str, str]) -> str:
    return prometheus_labels(labels)[1:-1]


def _add_proxy(families: _Families, place: str, proxy: SampledProxy, capacity: int) -> int:
    """Returns the bytes of `capacity` that are used up. If the proxy does not fit, these are all."""
    source = (
        place
        + ","
        + _escaped(
            ("consul_source_service", proxy.service),
            ("node", proxy.node),
            ("proxy_id", proxy.sample.proxy_id),
        )
    )
    clusters = None
    if capacity and not proxy.sample.gap:
        with suppress(WireError):  # one datacenter must not fail the scrape of all
            clusters = proxy.sample.clusters()
    labelled = []
    size = 0
    for cluster in clusters or ():
        labels = f"{source},{_escaped(*_cluster_labels(cluster))}"
        lines = _TCP_LINES if cluster.protocol == "tcp" else _HTTP_LINES
        size += lines * (len(labels.encode(errors="replace")) + _LINE_BYTES)
        if size > capacity:
            families.add("proconsul_mesh_proxy_up", "gauge", source, 0)
            return capacity
        labelled.append((labels, cluster))
    families.add("proconsul_mesh_proxy_up", "gauge", source, int(clusters is not None))
    for labels, cluster in labelled:
        _add_cluster(families, labels, cluster)
    return size


def _cluster_labels(cluster: ClusterSample) -> Iterator[tuple[str, str]]:
    callee = cluster.callee
    if callee.local_reply:
        yield "reason", callee.local_reply
        return
    yield "envoy_cluster_name", cluster.name
    if callee.service:
        yield "consul_destination_service", callee.service
        yield "consul_destination_datacenter", callee.datacenter
        yield "consul_destination_target", _target(callee)
    if callee.peer:
        yield "consul_destination_peer", callee.peer
    if cluster.zone:
        yield "consul_failover_target", _target(cluster.zone)


def _target(callee: Callee) -> str:
    parts = (callee.subset, callee.service, "default", callee.peer or callee.datacenter)
    return ".".join(filter(None, parts))


def _add_cluster(families: _Families, labels: str, cluster: ClusterSample) -> None:
    """Counters at zero are included, because `rate` would miss their first increase."""
    if cluster.callee.local_reply:
        total = sum(cluster.counters.values())
        families.add("proconsul_mesh_local_replies_total", "counter", labels, total)
        return
    prefix = "envoy_cluster_zone_" if cluster.zone else "envoy_cluster_"
    if cluster.zone is None:
        families.add(f"{prefix}upstream_cx_active", "gauge", labels, cluster.open)
        for name in _OTHER_COUNTERS:
            value = cluster.counters.get(name, 0)
            families.add(prefix + name.replace(".", "_"), "counter", labels, value)
    if cluster.protocol == "tcp":
        return
    for digit, name in enumerate(RESPONSES, 1):
        with_class = f'{labels},envoy_response_code_class="{digit}"'
        families.add(
            f"{prefix}upstream_rq_xx", "counter", with_class, cluster.counters.get(name, 0)
        )
    with_code = f'{labels},envoy_response_code="403"'
    families.add(f"{prefix}upstream_rq", "counter", with_code, cluster.forbidden)
    histogram = f"{prefix}upstream_rq_time"
    times = cluster.latency_ms.items()
    buckets = [0] * (len(BUCKETS_MS) + 1)
    for time_ms, count in times:
        buckets[bisect_right(BUCKETS_MS, time_ms)] += count
    for bound, faster in zip((*BUCKETS_MS, "+Inf"), accumulate(buckets), strict=True):
        families.add(histogram, "histogram", f'{labels},le="{bound}"', faster, suffix="_bucket")
    total_ms = sum(time_ms * count for time_ms, count in times)
    families.add(histogram, "histogram", labels, total_ms, suffix="_sum")
    families.add(histogram, "histogram", labels, sum(cluster.latency_ms.values()), suffix="_count")
