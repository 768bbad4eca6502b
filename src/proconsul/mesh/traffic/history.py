"""The last few reports of each agent, in the leader's memory. It does no I/O."""

from collections.abc import Iterable
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.mesh.traffic import ProxySample

WINDOW_S = 10.0
"""Rates are averages over this time, once the samples cover it."""
RETENTION_S = 20.0
BYTES_MAX = 64 << 20
"""The limit for all samples on the leader. Beyond it, proxies are reported as gaps."""


class _Report(NamedTuple):
    received_at: float
    samples: dict[str, ProxySample]
    size: int


def _as_gaps(proxy_ids: Iterable[str]) -> dict[str, ProxySample]:
    return {name: ProxySample(name, traffic.TOO_LARGE.id) for name in proxy_ids}


class SampleHistory:
    """Stores reports by node name, in lower case. The caller limits how often a node reports."""

    def __init__(self) -> None:
        self._reports: dict[str, list[_Report]] = {}
        self.size = 0
        """The bytes of all encoded clusters. `size <= BYTES_MAX`."""

    def add(self, node: str, samples: Iterable[ProxySample], now: float) -> None:
        """Keeps a report. Without capacity, the samples of the node that uses the most become gaps."""
        reports = self._reports.setdefault(node, [])
        while len(reports) > 1 and now - reports[1].received_at >= WINDOW_S:
            self.size -= reports.pop(0).size
        by_id = {sample.proxy_id: sample for sample in samples}
        size = sum(len(sample.encoded) for sample in by_id.values())
        if self.size + size > BYTES_MAX:
            self._evict_above(sum(report.size for report in reports) + size)
        if self.size + size > BYTES_MAX:
            by_id = _as_gaps(by_id)
            size = 0
        reports.append(_Report(now, by_id, size))
        self.size += size

    def _evict_above(self, size: int) -> None:
        """Drops the samples of the node that has the most, if it has more than `size` bytes."""
        reports = max(self._reports.values(), key=lambda kept: sum(row.size for row in kept))
        if (held := sum(report.size for report in reports)) > size:
            last = reports[-1]
            reports[:] = [_Report(last.received_at, _as_gaps(last.samples), 0)]
            self.size -= held

    def expire(self, now: float) -> None:
        """Drops the reports that are older than `RETENTION_S`."""
        for node, reports in list(self._reports.items()):
            while reports and now - reports[0].received_at >= RETENTION_S:
                self.size -= reports.pop(0).size
            if not reports:
                del self._reports[node]

    def latest(self, node: str, proxy_id: str, since: float) -> ProxySample | None:
        """Returns the latest sample of a proxy, unless it was received before `since`."""
        reports = self._reports.get(node)
        if not reports or reports[-1].received_at < since:
            return None
        return reports[-1].samples.get(proxy_id)

    def baseline(self, node: str, latest: ProxySample) -> ProxySample | None:
        """Returns the oldest sample with which the latest can be compared, if there is one."""
        samples = (report.samples.get(latest.proxy_id) for report in self._reports.get(node, ()))
        return next((sample for sample in samples if sample and latest.follows(sample)), None)
