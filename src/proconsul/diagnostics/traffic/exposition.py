"""Writes the counters of all proxies in Prometheus's text format.

Metrics have Envoy's names and Consul's labels, so that a query also works for directly scraped Envoys.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import get_args

from proconsul.domain.mesh.traffic import (
    RESPONSES,
    Callee,
    ClusterSample,
    CounterName,
    SampledProxy,
)
from proconsul.telemetry.metrics import Labels, prometheus_labels
from proconsul.util.errors import WireError

BUCKETS_MS = (1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000, 60000)
"""Envoy's default bounds up to a minute."""
_OTHER_COUNTERS = tuple(name for name in get_args(CounterName) if name not in RESPONSES)


class _Families:
    """Groups the lines by metric, as the format demands."""

    def __init__(self) -> None:
        self._lines = defaultdict[str, list[str]](list)

    def add(self, name: str, kind: str, labels: Labels, value: int, *, suffix: str = "") -> None:
        line = f"{name}{suffix}{prometheus_labels(labels)} {value}\n"
        self._lines[f"# TYPE {name} {kind}\n"].append(line)

    def encode(self) -> bytes:
        text = "".join(head + "".join(lines) for head, lines in self._lines.items())
        return text.encode(errors="replace")


def expose_samples(datacenters: Mapping[str, Sequence[SampledProxy] | None]) -> bytes:
    """Returns the document. A datacenter or proxy that was not read has only its `up` gauge, which is 0."""
    families = _Families()
    for datacenter, proxies in datacenters.items():
        place = (("consul_source_datacenter", datacenter),)
        families.add("proconsul_mesh_datacenter_up", "gauge", place, int(proxies is not None))
        for proxy in proxies or ():
            labels = (
                *place,
                ("consul_source_service", proxy.service),
                ("node", proxy.node),
                ("proxy_id", proxy.sample.proxy_id),
            )
            try:
                clusters = None if proxy.sample.gap else proxy.sample.clusters()
            except WireError:  # one datacenter must not fail the scrape of all
                clusters = None
            families.add("proconsul_mesh_proxy_up", "gauge", labels, int(clusters is not None))
            for cluster in clusters or ():
                _add_cluster(families, (*labels, *_cluster_labels(cluster)), cluster)
    return families.encode()


def _cluster_labels(cluster: ClusterSample) -> Iterator[tuple[str, str]]:
    callee = cluster.callee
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


def _add_cluster(families: _Families, labels: Labels, cluster: ClusterSample) -> None:
    """Counters at zero are included, because `rate` would miss their first increase."""
    prefix = "envoy_cluster_zone_" if cluster.zone else "envoy_cluster_"
    if cluster.zone is None:
        families.add(f"{prefix}upstream_cx_active", "gauge", labels, cluster.open)
        for name in _OTHER_COUNTERS:
            value = cluster.counters.get(name, 0)
            families.add(prefix + name.replace(".", "_"), "counter", labels, value)
    if cluster.protocol == "tcp":
        return
    for digit, name in enumerate(RESPONSES, 1):
        with_class = (*labels, ("envoy_response_code_class", str(digit)))
        families.add(
            f"{prefix}upstream_rq_xx", "counter", with_class, cluster.counters.get(name, 0)
        )
    histogram = f"{prefix}upstream_rq_time"
    times = cluster.latency_ms.items()
    for bound in (*map(str, BUCKETS_MS), "+Inf"):
        faster = sum(count for time_ms, count in times if time_ms < float(bound))
        families.add(histogram, "histogram", (*labels, ("le", bound)), faster, suffix="_bucket")
    total_ms = sum(time_ms * count for time_ms, count in times)
    families.add(histogram, "histogram", labels, total_ms, suffix="_sum")
    families.add(histogram, "histogram", labels, sum(cluster.latency_ms.values()), suffix="_count")
