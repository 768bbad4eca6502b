"""Metrics in memory, like armon/go-metrics: counters, gauges and samples, grouped in intervals of 10 s.

As in Consul, `/v1/agent/metrics` shows the newest finished interval. The last minute is kept. Prometheus gets
totals since the start. Names are Consul's full names (`consul.rpc.request`), and labels are a tuple of (name,
value) pairs. An instance is passed to all code that counts. Several threads may count: if two of them add
to the same value at the same moment, an addition may be lost, but each interval is ended only once.
"""

import math
import operator
import re
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from functools import partial
from typing import Any

from proconsul.telemetry import recording
from proconsul.telemetry.metric_names import MetricNames

type Labels = recording.Labels
type _Key = str | tuple[str, Labels]

INTERVAL_S = 10.0
RETAIN_S = 60.0
SERIES_MAX = 20_000
RECENT_VALUES = 256
PENDING_MAX = 32
"""How many values of a series are collected before they are added up."""
PROMETHEUS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_QUANTILES = (0.5, 0.9, 0.99)
_PROMETHEUS_FORBIDDEN = re.compile(r"[^a-zA-Z0-9_:]")


class Aggregate:
    """Count, sum, sum of squares, minimum and maximum of the values of one series."""

    __slots__ = ("count", "earlier", "greatest", "least", "recent", "squares", "sum")

    def __init__(self, *, keep_recent: bool = False) -> None:
        self.count = 0
        self.sum = 0.0
        self.earlier = (0, 0.0)
        """The count and the sum of the same series in all earlier intervals."""
        self.squares = 0.0
        self.least = math.inf
        self.greatest = -math.inf
        self.recent: deque[float] | None = deque(maxlen=RECENT_VALUES) if keep_recent else None

    def ingest_all(self, values: list[float]) -> None:
        """Adds all `values`. The list must not be empty."""
        count = len(values)
        total = sum(values)
        squares = sum(map(operator.mul, values, values, strict=True))
        least = min(values)
        greatest = max(values)
        # Python changes threads only at calls and loops, so that no other thread sees half of this update.
        self.count += count
        self.sum += total
        self.squares += squares
        self.least = least if least < self.least else self.least
        self.greatest = greatest if greatest > self.greatest else self.greatest
        if self.recent is not None:
            self.recent.extend(values)

    def totals(self) -> tuple[int, float]:
        """Returns the count and the sum since the start."""
        return self.earlier[0] + self.count, self.earlier[1] + self.sum

    def mean(self) -> float:
        """Returns the arithmetic mean; 0 without values."""
        return self.sum / self.count if self.count else 0.0

    def stddev(self) -> float:
        """Returns the sample standard deviation as go-metrics computes it; 0 for fewer than two values."""
        if self.count < 2:
            return 0.0
        numerator = self.count * self.squares - self.sum * self.sum
        return math.sqrt(max(0.0, numerator) / (self.count * (self.count - 1)))


class Series:
    """The values of one metric in one interval. They are added up in batches, which costs less for each."""

    __slots__ = ("_aggregate", "pending", "updated_at")

    def __init__(self, aggregate: Aggregate) -> None:
        self._aggregate = aggregate
        self.pending: list[float] = []
        self.updated_at = math.inf
        """The time of the newest value, in seconds since the Unix epoch. It is infinite before the first."""

    def aggregate(self) -> Aggregate:
        """Returns the aggregate of all values so far."""
        values, self.pending = self.pending, []
        if values:
            self._aggregate.ingest_all(values)
        return self._aggregate


class Interval:
    """The metrics of `[start, start + INTERVAL_S)`. `start` is in seconds since the Unix epoch."""

    __slots__ = ("counters", "gauges", "samples", "start")

    def __init__(self, start: float) -> None:
        self.start = start
        self.counters: dict[_Key, Series] = {}
        self.gauges: dict[_Key, float] = {}
        self.samples: dict[_Key, Series] = {}


class Metrics:
    """The metrics of one agent. `wall` returns seconds since the epoch; without it, there is one interval.

    `lock` is held while an interval ends or a series begins. Threads that share an instance need a
    reentrant lock, because Python may collect garbage at any time, and that is counted here, too.

    A counter or summary with labels is forgotten after `retention_s` without a value, because labels name
    things that come and go, such as services. The others stay, so that alerts notice rare events. Gauges
    stay too, because many are set only when they change.
    """

    def __init__(
        self,
        wall: Callable[[], float] = lambda: 0.0,
        lock: AbstractContextManager[object] | None = None,
        retention_s: float = math.inf,
    ) -> None:
        self._wall = wall
        self._retention_s = retention_s
        self._lock = lock if lock is not None else nullcontext()
        start = self._align(wall())
        self._current = Interval(start)
        self._ends = start + INTERVAL_S
        self._finished: deque[Interval] = deque(maxlen=int(RETAIN_S / INTERVAL_S))
        self._newest = Interval(0.0)
        """The newest value of every series, from whichever interval."""
        self.names = MetricNames()
        """The form of the names in `summary` and `prometheus`."""
        self.dropped = 0
        """Values that were ignored because there were already `SERIES_MAX` series of their kind."""

    def incr(self, name: str, value: float = 1, labels: Labels = ()) -> None:
        """Adds `value` to a counter."""
        if (recorded := recording.current()) is not None and recorded.has_capacity:
            recorded.counters.append((self.incr, name, value, labels))
        # The usual case is written out here and in `sample`, because each write records seven values.
        key = (name, labels) if labels else name
        interval = self._current
        series = interval.counters.get(key)
        now = self._wall()
        if series is None or not interval.start <= now < self._ends:
            series = self._counter(key)
        series.updated_at = now
        series.pending.append(value)
        if len(series.pending) >= PENDING_MAX:
            series.aggregate()

    def sample(self, name: str, value: float, labels: Labels = ()) -> None:
        """Records one value. Consul's timers are in milliseconds."""
        if (recorded := recording.current()) is not None and recorded.has_capacity:
            recorded.timers.append((self.sample, name, labels))
        key = (name, labels) if labels else name
        interval = self._current
        series = interval.samples.get(key)
        now = self._wall()
        if series is None or not interval.start <= now < self._ends:
            series = self._timer(key)
        series.updated_at = now
        series.pending.append(value)
        if len(series.pending) >= PENDING_MAX:
            series.aggregate()

    def gauge(self, name: str, value: float, labels: Labels = ()) -> None:
        """Sets a value that stays until it is set again."""
        gauges = self._interval().gauges
        key: _Key = (name, labels) if labels else name
        if key not in gauges and len(gauges) >= SERIES_MAX:
            self.dropped += 1
            return
        gauges[key] = value
        if key in self._newest.gauges or len(self._newest.gauges) < SERIES_MAX:
            self._newest.gauges[key] = value

    def shift(self, name: str, by: float) -> None:
        """Adds `by` to a gauge without labels, which begins at 0."""
        current = self._interval().gauges
        before = current[name] if name in current else self._newest.gauges.get(name, 0.0)
        self.gauge(name, before + by)

    def declare(self, counters: Iterable[str], timers: Iterable[str] = ()) -> None:
        """Shows series to Prometheus before their first value, which `rate` would otherwise miss."""
        for names, newest in ((counters, self._newest.counters), (timers, self._newest.samples)):
            for name in names:
                newest.setdefault(name, Series(Aggregate()))

    def forget_gauges(self, prefixes: tuple[str, ...], *, with_labels: bool = False) -> None:
        """Stops showing these gauges to Prometheus until they are set again, by default only plain ones."""
        for key in list(self._newest.gauges):
            name = key if isinstance(key, str) else key[0] if with_labels else ""
            if name.startswith(prefixes):
                del self._newest.gauges[key]

    def counter(self, name: str, labels: Labels = ()) -> float:
        """Returns the total of a counter, for tests."""
        key: _Key = (name, labels) if labels else name
        newest = self._newest.counters.get(key)
        return newest.aggregate().totals()[1] if newest else 0.0

    def finished(self, since: float) -> list[Interval]:
        """Returns the finished intervals that began after `since`, the oldest first."""
        self._interval()
        return [interval for interval in list(self._finished) if interval.start > since]

    def summary(self) -> dict[str, Any]:
        """Returns the body of `/v1/agent/metrics`: the newest finished interval, or the present one."""
        running = self._interval()
        interval = self._finished[-1] if self._finished else running
        stamp = datetime.fromtimestamp(interval.start, UTC)
        return {
            "Timestamp": stamp.strftime("%Y-%m-%d %H:%M:%S +0000 UTC"),
            "Gauges": self._render(interval.gauges, _gauge_row, is_gauge=True),
            "Points": [],
            "Counters": self._render(interval.counters, _sample_row),
            "Samples": self._render(interval.samples, _sample_row),
        }

    def prometheus(self) -> str:
        """Returns the text exposition format 0.0.4: totals since the start, and the last values of gauges."""
        seen: set[str] = set()
        kept = (*self.finished(self._wall() - RETAIN_S), self._current)
        recent = {series for interval in kept for series in list(interval.samples.values())}

        def lines(kind: str, name: str, labels: Labels, value: Any) -> str:
            flat = _PROMETHEUS_FORBIDDEN.sub("_", name)
            head = "" if flat in seen else f"# HELP {flat} {flat}\n# TYPE {flat} {kind}\n"
            seen.add(flat)
            if kind == "summary":
                return head + _quantiles(flat, labels, value.aggregate(), is_recent=value in recent)
            shown = value if kind == "gauge" else value.aggregate().totals()[1]
            return f"{head}{flat}{prometheus_labels(labels)} {_number(shown)}\n"

        newest = self._newest
        gauges = self._render(newest.gauges, partial(lines, "gauge"), is_gauge=True)
        counters = self._render(self._retained(newest.counters), partial(lines, "counter"))
        summaries = self._render(self._retained(newest.samples), partial(lines, "summary"))
        return "".join(gauges + counters + summaries)

    def _retained(self, newest: dict[_Key, Series]) -> dict[_Key, Series]:
        """Returns the series that have not expired."""
        oldest = self._wall() - self._retention_s
        return {
            key: series
            for key, series in newest.copy().items()
            if series.updated_at >= oldest or isinstance(key, str)
        }

    def _render[T](
        self,
        series: dict[_Key, Any],
        show: Callable[[str, Labels, Any], T],
        *,
        is_gauge: bool = False,
    ) -> list[T]:
        """Shows the series that the settings allow, sorted by name and labels."""
        rows = [
            (shown, labels, value)
            for key, value in series.copy().items()
            for name, labels in [(key, ()) if isinstance(key, str) else key]
            for shown in self.names.of(name, is_gauge=is_gauge)
        ]
        return [show(*row) for row in sorted(rows, key=operator.itemgetter(0, 1))]

    def _counter(self, key: _Key) -> Series:
        counters = self._interval().counters
        return counters.get(key) or self._add_series(
            counters, self._newest.counters, key, Aggregate()
        )

    def _timer(self, key: _Key) -> Series:
        samples = self._interval().samples
        return samples.get(key) or self._add_series(
            samples, self._newest.samples, key, Aggregate(keep_recent=True)
        )

    def _add_series(
        self,
        current: dict[_Key, Series],
        newest: dict[_Key, Series],
        key: _Key,
        aggregate: Aggregate,
    ) -> Series:
        """Returns a new series that continues the key's earlier totals, and keeps it within the limit."""
        new = Series(aggregate)
        if len(current) >= SERIES_MAX:
            self.dropped += 1
            return new
        with self._lock:  # another thread may add the same series
            if current.setdefault(key, new) is new:
                if (last := newest.get(key)) is not None:
                    aggregate.earlier = last.aggregate().totals()
                if last is not None or len(newest) < SERIES_MAX:
                    newest[key] = new
        return current[key]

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
                self._finished.append(done)
                for newest in (self._newest.counters, self._newest.samples):
                    for key in set(newest).difference(self._retained(newest)):
                        newest.pop(key, None)
            return self._current

    @staticmethod
    def _align(now: float) -> float:
        return now - now % INTERVAL_S


def _quantiles(flat: str, labels: Labels, newest: Aggregate, *, is_recent: bool) -> str:
    """Returns the lines of a summary for Prometheus. Old values have no quantiles, so that alerts end."""
    values = sorted(newest.recent or ()) if is_recent else []
    lines = []
    for quantile in _QUANTILES:
        at = _number(values[int(quantile * len(values))]) if values else "NaN"
        lines.append(f"{flat}{prometheus_labels((*labels, ('quantile', str(quantile))))} {at}\n")
    (count, total) = newest.totals()
    shown = prometheus_labels(labels)
    return f"{''.join(lines)}{flat}_sum{shown} {_number(total)}\n{flat}_count{shown} {count}\n"


def _gauge_row(name: str, labels: Labels, value: float) -> dict[str, Any]:
    return {"Name": name, "Value": _number(value), "Labels": dict(labels)}


def _sample_row(name: str, labels: Labels, series: Series) -> dict[str, Any]:
    total = series.aggregate()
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
    return int(value) if value % 1 == 0 else value


def prometheus_labels(labels: Labels) -> str:
    """Returns the escaped labels in braces, or "" without any."""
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
