"""Computes calls, errors and latency from Envoy's counters. It does no I/O.

A call counts once, with the outcome that the application saw. For HTTP that is the last response, since Envoy
counts those that it retries under other names. For TCP it is a connection of the application.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import replace
from typing import NamedTuple

from msgspec import Struct, field

from proconsul.domain.mesh.traffic import (
    RESPONSES,
    Callee,
    ClusterSample,
    CounterName,
    MeasuredCall,
    ProxySample,
)


class CallTally(Struct):
    """Numbers of calls, or their rates. `errors + rejected <= calls` and `forbidden <= rejected`."""

    calls: float = 0.0
    errors: float = 0.0
    rejected: float = 0.0
    forbidden: float = 0.0
    bytes: float = 0.0
    open: int = 0
    latency_ms: Counter[int] = field(default_factory=Counter)
    is_failover: bool = False

    def add(self, other: CallTally, duration_s: float = 1.0) -> None:
        """Adds the numbers of another tally, or with a duration their rates."""
        self.calls += other.calls / duration_s
        self.errors += other.errors / duration_s
        self.rejected += other.rejected / duration_s
        self.forbidden += other.forbidden / duration_s
        self.bytes += other.bytes / duration_s
        self.open += other.open
        self.latency_ms.update(other.latency_ms)

    def percentile_ms(self, share: float) -> float | None:
        """Returns the time within which this share of responses came, or None without any.

        It interpolates within a bucket, which is 1 ms wide below 100 ms, and at most a tenth above.
        """
        rank = share * self.latency_ms.total()
        for lower_ms, count in sorted(self.latency_ms.items()):
            if 0 < rank <= count:
                width_ms: int = 10 ** max(0, len(str(lower_ms)) - 2)
                return round(lower_ms + width_ms * rank / count, 1)
            rank -= count
        return None


class SamplePair(NamedTuple):
    """Two samples of a proxy of `service`. `last.follows(first)` holds."""

    service: str
    first: ProxySample
    last: ProxySample

    @property
    def duration_s(self) -> float:
        return self.last.read_at - self.first.read_at


def measure_calls(pairs: Iterable[SamplePair]) -> list[MeasuredCall]:
    """Returns the rates of each active pair of services, summed over proxies and subsets."""
    rates = defaultdict[tuple[str, Callee, str], CallTally](CallTally)
    for pair in pairs:
        for callee, protocol, tally in count_calls(pair.first.clusters(), pair.last.clusters()):
            rates[pair.service, replace(callee, subset=""), protocol].add(tally, pair.duration_s)
    return [
        MeasuredCall(
            source=source,
            destination=source if callee.local_reply else callee.service,
            destination_datacenter=callee.datacenter,
            destination_peer=callee.peer,
            protocol=protocol,
            rate=round(tally.calls, 3),
            errors=round(tally.errors, 3),
            rejected=round(tally.rejected, 3),
            forbidden=round(tally.forbidden, 3),
            open=min(tally.open, 1 << 53),  # a sum of forged values must still be encodable
            bytes=round(tally.bytes, 3),
            p50=tally.percentile_ms(0.5),
            p95=tally.percentile_ms(0.95),
            p99=tally.percentile_ms(0.99),
            local_reply=callee.local_reply,
        )
        for (source, callee, protocol), tally in rates.items()
    ]


def count_calls(
    before: Sequence[ClusterSample], after: Sequence[ClusterSample]
) -> Iterator[tuple[Callee, str, CallTally]]:
    """Yields the calls between two samples of a proxy, with their target and protocol.

    A target may occur several times, and an idle one does not occur.
    """
    earlier = {(sample.name, sample.zone): sample for sample in before}
    groups = defaultdict[tuple[Callee, str], list[ClusterSample]](list)
    for sample in after:
        change = _increase(earlier.get((sample.name, sample.zone)), sample)
        groups[sample.callee, sample.protocol].append(change)
    for (requested, protocol), changes in groups.items():
        if protocol == "tcp":
            tallies = [(requested, _connections(change)) for change in changes]
        else:
            tallies = _requests(requested, changes)
        for callee, tally in tallies:
            if tally.calls or tally.open or tally.bytes:
                yield callee, protocol, tally


def _increase(before: ClusterSample | None, after: ClusterSample) -> ClusterSample:
    """Returns the difference of two samples. After a counter reset, that is the later sample."""
    if before is None or not Counter(before.counters) <= Counter(after.counters):
        return after
    return replace(
        after,
        counters=_subtract(after.counters, before.counters),
        latency_ms=_subtract(after.latency_ms, before.latency_ms),
        forbidden=max(0, after.forbidden - before.forbidden),
    )


def _subtract[T](after: dict[T, int], before: dict[T, int]) -> dict[T, int]:
    """Returns the positive differences, faster than `Counter` does."""
    return {key: rise for key, count in after.items() if (rise := count - before.get(key, 0)) > 0}


def _connections(change: ClusterSample) -> CallTally:
    counters = Counter(change.counters)
    established = counters["upstream_rq_total"]
    unconnected = (
        counters["upstream_cx_none_healthy"]
        + counters["upstream_cx_connect_attempts_exceeded"]
        + counters["upstream_cx_overflow"]
    )
    # In TLS 1.3, an intention's denial arrives after the handshake. Errors within it are retried.
    denied = max(0, counters["ssl.connection_error"] - counters["upstream_cx_connect_fail"])
    return CallTally(
        calls=established + unconnected,
        errors=min(denied, established) + unconnected,
        bytes=counters["upstream_cx_rx_bytes_total"] + counters["upstream_cx_tx_bytes_total"],
        open=change.open,
        is_failover=change.is_failover,
    )


def count_resets(counters: Mapping[CounterName, int]) -> int:
    """Returns the requests that Envoy has cut off. It resets the stream, or closes a connection of HTTP/1."""
    closed = counters.get("upstream_cx_destroy_local_with_active_rq", 0)
    return counters.get("upstream_rq_tx_reset") or closed


def _requests(requested: Callee, changes: list[ClusterSample]) -> list[tuple[Callee, CallTally]]:
    """Gives each zone its responses. Those that no instance has sent stay with the requested target."""
    total = Counter[CounterName]()
    for change in changes:
        if change.zone is None:
            total.update(change.counters)
    if not any(total[name] for name in RESPONSES):
        # If the application hangs, its callers give up before Envoy has any response to count.
        abandoned = min(total["upstream_rq_total"], count_resets(total))
        return [(requested, CallTally(calls=abandoned, errors=abandoned))]
    with_zones = {change.name for change in changes if change.zone is not None}
    tallies = []
    for change in changes:
        if change.zone is not None or change.name not in with_zones:
            tally = _responses(Counter(change.counters), Counter(change.latency_ms))
            tally.is_failover = change.is_failover
            tallies.append((change.zone or requested, tally))
    # Only errors lack a zone. Other differences arise because the counters are read in turn.
    unzoned = max(0, total["upstream_rq_5xx"] - sum(tally.errors for _, tally in tallies))
    tallies.append((requested, CallTally(calls=unzoned, errors=unzoned)))
    _add_grpc_statuses([tally for _, tally in tallies], total)
    forbidden = sum(change.forbidden for change in changes if change.zone is None)
    _add_forbidden([tally for _, tally in tallies], forbidden)
    return tallies


def _add_forbidden(tallies: list[CallTally], forbidden: int) -> None:
    """Gives each zone the same share of its rejections, since Envoy has no zones for gRPC's statuses."""
    rejected = max(sum(tally.rejected for tally in tallies), forbidden, 1)
    for tally in tallies:
        tally.forbidden = tally.rejected * forbidden / rejected


def _responses(counters: Counter[CounterName], latency_ms: Counter[int]) -> CallTally:
    return CallTally(
        calls=sum(counters[name] for name in RESPONSES),
        errors=counters["upstream_rq_5xx"],
        rejected=counters["upstream_rq_4xx"],
        latency_ms=latency_ms,
    )


def _add_grpc_statuses(tallies: list[CallTally], total: Counter[CounterName]) -> None:
    """Spreads the failures that came with HTTP status 200 over the zones, for which Envoy lacks them.

    Envoy's own errors have both a gRPC status and a 5xx, and must not count twice.
    """
    errors = max(0, total["grpc.server_errors"] - total["upstream_rq_5xx"])
    rejected = total["grpc.client_errors"]
    successes = [tally.calls - tally.errors - tally.rejected for tally in tallies]
    whole = max(sum(successes), errors + rejected, 1)
    for tally, part in zip(tallies, successes, strict=True):
        tally.errors += errors * part / whole
        tally.rejected += rejected * part / whole
