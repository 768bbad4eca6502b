"""Metrics in memory, like armon/go-metrics: counters, gauges and samples, grouped in intervals of 10 s.

As in Consul, `/v1/agent/metrics` shows the newest finished interval. The last minute is kept. Prometheus gets
totals since the start. Names are Consul's full names (`consul.rpc.request`), and labels are a tuple of (name,
value) pairs. An instance is passed to all code that counts. A call costs about 0.5 microseconds. Several
threads may count: if two of them add to the same value at the same moment, one addition may be lost, but each
interval is ended only once.
"""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from typing import Any, TypeAlias

from proconsul.util import counted
from proconsul.util.metric_names import MetricNames

Labels: TypeAlias = counted.Labels
_Key: TypeAlias = str | tuple[str, Labels]

INTERVAL_S = 10.0
RETAIN_S = 60.0
SERIES_MAX = 20_000
RECENT_VALUES = 256
PROMETHEUS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_QUANTILES = (0.5, 0.9, 0.99)
_PROMETHEUS_FORBIDDEN = re.compile(r"[^a-zA-Z0-9_:]")


class Aggregate:
    """Count, sum, sum of squares, minimum and maximum of the values of one series."""

    __slots__ = ("count", "greatest", "least", "recent", "squares", "sum")

    def __init__(self, *, keep_recent: bool = False) -> None:
        self.count = 0
        self.sum = 0.0
        self.squares = 0.0
        self.least = math.inf
        self.greatest = -math.inf
        self.recent: deque[float] | None = deque(maxlen=RECENT_VALUES) if keep_recent else None

    def ingest(self, value: float, times: int = 1) -> None:
        """Adds a value as often as `times` says. The quantiles count it only once."""
        self.count += times
        self.sum += value * times
        self.squares += value * value * times
        if value < self.least:  # noqa: PLR1730 - several times faster than `min`
            self.least = value
        if value > self.greatest:  # noqa: PLR1730
            self.greatest = value
        if self.recent is not None:
            self.recent.append(value)

    def merge(self, other: Aggregate) -> None:
        """Adds the values of `other`."""
        self.count += other.count
        self.sum += other.sum
        if other.recent:
            self.recent = other.recent

    def mean(self) -> float:
        """Returns the arithmetic mean; 0 without values."""
        return self.sum / self.count if self.count else 0.0

    def stddev(self) -> float:
        """Returns the sample standard deviation as go-metrics computes it; 0 for fewer than two values."""
        if self.count < 2:
            return 0.0
        numerator = self.count * self.squares - self.sum * self.sum
        return math.sqrt(max(0.0, numerator) / (self.count * (self.count - 1)))


class Interval:
    """The metrics of `[start, start + INTERVAL_S)`. `start` is in seconds since the Unix epoch."""

    __slots__ = ("counters", "gauges", "samples", "start")

    def __init__(self, start: float) -> None:
        self.start = start
        self.counters: dict[_Key, Aggregate] = {}
        self.gauges: dict[_Key, float] = {}
        self.samples: dict[_Key, Aggregate] = {}


class Metrics:
    """The metrics of one agent. `wall` returns seconds since the epoch; without it, there is one interval.

    `lock` is held while an interval ends. Threads that share an instance need a reentrant lock, because
    Python may collect garbage at any time, and that is counted here, too.
    """

    def __init__(
        self,
        wall: Callable[[], float] = lambda: 0.0,
        lock: AbstractContextManager[object] | None = None,
    ) -> None:
        self._wall = wall
        self._lock = lock if lock is not None else nullcontext()
        start = self._align(wall())
        self._current = Interval(start)
        self._ends = start + INTERVAL_S
        self._finished: deque[Interval] = deque(maxlen=int(RETAIN_S / INTERVAL_S))
        self._counter_totals: dict[_Key, Aggregate] = {}
        self._sample_totals: dict[_Key, Aggregate] = {}
        self._gauge_last: dict[_Key, float] = {}
        self.names = MetricNames()
        """The form of the names in `summary` and `prometheus`."""
        self.dropped = 0
        """Values that were ignored because there were already `SERIES_MAX` series of their kind."""

    def incr(self, name: str, value: float = 1, labels: Labels = ()) -> None:
        """Adds `value` to a counter."""
        if (notes := counted.current()) is not None and notes.has_room:
            notes.counters.append((self._count, name, value, labels))
        self._count(name, value, labels, 1)

    def sample(self, name: str, value: float, labels: Labels = ()) -> None:
        """Records one value. Consul's timers are in milliseconds."""
        if (notes := counted.current()) is not None and notes.has_room:
            notes.timers.append((self._record, name, labels))
        self._record(name, value, labels, 1)

    def gauge(self, name: str, value: float, labels: Labels = ()) -> None:
        """Sets a value that stays until it is set again."""
        gauges = self._interval().gauges
        key: _Key = (name, labels) if labels else name
        if key not in gauges and len(gauges) >= SERIES_MAX:
            self.dropped += 1
            return
        gauges[key] = value

    def shift(self, name: str, by: float) -> None:
        """Adds `by` to a gauge without labels, which begins at 0."""
        current = self._interval().gauges
        before = current[name] if name in current else self._gauge_last.get(name, 0.0)
        self.gauge(name, before + by)

    def counter(self, name: str, labels: Labels = ()) -> float:
        """Returns the total of a counter, for tests."""
        key: _Key = (name, labels) if labels else name
        total = self._counter_totals.get(key)
        now = self._current.counters.get(key)
        return (total.sum if total else 0.0) + (now.sum if now else 0.0)

    def finished(self, since: float) -> list[Interval]:
        """Returns the finished intervals that began after `since`, the oldest first."""
        self._interval()
        return [interval for interval in list(self._finished) if interval.start > since]

    def summary(self) -> dict[str, Any]:
        """Returns the body of `/v1/agent/metrics`: the newest finished interval, or the present one."""
        running = self._interval()
        interval = self._finished[-1] if self._finished else running
        stamp = datetime.fromtimestamp(interval.start, UTC)
        gauges = [
            {"Name": name, "Value": _number(value), "Labels": dict(labels)}
            for name, labels, value in self._shown(interval.gauges, is_gauge=True)
        ]
        return {
            "Timestamp": stamp.strftime("%Y-%m-%d %H:%M:%S +0000 UTC"),
            "Gauges": gauges,
            "Points": [],
            "Counters": [_sampled(*entry) for entry in self._shown(interval.counters)],
            "Samples": [_sampled(*entry) for entry in self._shown(interval.samples)],
        }

    def prometheus(self) -> str:
        """Returns the text exposition format 0.0.4: totals since the start, and the last values of gauges."""
        current = self._interval()
        counters = _totalled(self._counter_totals, current.counters)
        samples = _totalled(self._sample_totals, current.samples)
        gauges = {**self._gauge_last, **current.gauges}
        lines: list[str] = []
        seen: set[str] = set()

        def head(name: str, kind: str) -> str:
            flat = _PROMETHEUS_FORBIDDEN.sub("_", name)
            if flat not in seen:
                seen.add(flat)
                lines.extend((f"# HELP {flat} {flat}", f"# TYPE {flat} {kind}"))
            return flat

        for name, labels, value in self._shown(gauges, is_gauge=True):
            lines.append(f"{head(name, 'gauge')}{_braces(labels)} {_number(value)}")
        for name, labels, total in self._shown(counters):
            lines.append(f"{head(name, 'counter')}{_braces(labels)} {_number(total.sum)}")
        for name, labels, total in self._shown(samples):
            flat = head(name, "summary")
            values = sorted(total.recent or ())
            for quantile in _QUANTILES:
                at = (
                    values[min(len(values) - 1, int(quantile * len(values)))]
                    if values
                    else math.nan
                )
                shown = _braces((*labels, ("quantile", str(quantile))))
                lines.append(f"{flat}{shown} {_number(at)}")
            lines.append(f"{flat}_sum{_braces(labels)} {_number(total.sum)}")
            lines.append(f"{flat}_count{_braces(labels)} {total.count}")
        return "\n".join(lines) + "\n" if lines else ""

    def _shown(
        self, series: dict[_Key, Any], *, is_gauge: bool = False
    ) -> Iterable[tuple[str, Labels, Any]]:
        for name, labels, value in _sorted(series):
            shown = self.names.of(name, is_gauge=is_gauge)
            if shown is not None:
                yield shown, labels, value

    def _count(self, name: str, value: float, labels: Labels, times: int) -> None:
        series, key = self._interval().counters, (name, labels) if labels else name
        (series.get(key) or self._added(series, key, Aggregate())).ingest(value, times)

    def _record(self, name: str, value: float, labels: Labels, times: int) -> None:
        series, key = self._interval().samples, (name, labels) if labels else name
        found = series.get(key) or self._added(series, key, Aggregate(keep_recent=True))
        found.ingest(value, times)

    def _added(self, series: dict[_Key, Aggregate], key: _Key, new: Aggregate) -> Aggregate:
        """Returns `new`, and keeps it if there is room."""
        if len(series) < SERIES_MAX:
            series[key] = new
        else:
            self.dropped += 1
        return new

    def _interval(self) -> Interval:
        now = self._wall()
        # The clock may be set back, which must not stop the intervals, so any jump begins a new one.
        if self._ends - INTERVAL_S <= now < self._ends:
            return self._current
        with self._lock:
            fresh = Interval(self._align(now))
            # Checked again, because another thread or a garbage collection may have ended the interval.
            if not self._ends - INTERVAL_S <= now < self._ends:
                done, self._current = self._current, fresh
                self._ends = fresh.start + INTERVAL_S
                self._finish(done)
            return self._current

    def _finish(self, done: Interval) -> None:
        self._finished.append(done)
        _merge_into(self._counter_totals, done.counters)
        _merge_into(self._sample_totals, done.samples)
        for key, value in list(done.gauges.items()):  # another thread may still add one
            if key in self._gauge_last or len(self._gauge_last) < SERIES_MAX:
                self._gauge_last[key] = value

    @staticmethod
    def _align(now: float) -> float:
        return now - now % INTERVAL_S


def _merge_into(totals: dict[_Key, Aggregate], series: dict[_Key, Aggregate]) -> None:
    for key, aggregate in list(series.items()):
        total = totals.get(key)
        if total is None:
            if len(totals) >= SERIES_MAX:
                continue
            total = totals[key] = Aggregate()
        total.merge(aggregate)


def _totalled(
    totals: dict[_Key, Aggregate], current: dict[_Key, Aggregate]
) -> dict[_Key, Aggregate]:
    result: dict[_Key, Aggregate] = {}
    _merge_into(result, totals)
    _merge_into(result, current)
    return result


def _sorted(series: dict[_Key, Any]) -> Iterable[tuple[str, Labels, Any]]:
    split = [
        ((key, ()) if isinstance(key, str) else key, value) for key, value in list(series.items())
    ]
    split.sort(key=lambda entry: entry[0])
    for (name, labels), value in split:
        yield name, labels, value


def _sampled(name: str, labels: Labels, total: Aggregate) -> dict[str, Any]:
    return {
        "Name": name,
        "Count": total.count,
        "Rate": _number(total.sum / INTERVAL_S),
        "Sum": _number(total.sum),
        "Min": _number(total.least),
        "Max": _number(total.greatest),
        "Mean": _number(total.mean()),
        "Stddev": _number(total.stddev()),
        "Labels": dict(labels),
    }


def _number(value: float) -> float:
    """Returns whole numbers without a fraction, as Go prints them."""
    return int(value) if math.isfinite(value) and value == int(value) else value


def _braces(labels: Labels) -> str:
    if not labels:
        return ""
    shown = ",".join(
        '{}="{}"'.format(
            _PROMETHEUS_FORBIDDEN.sub("_", name),
            value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n"),
        )
        for name, value in labels
    )
    return "{" + shown + "}"
