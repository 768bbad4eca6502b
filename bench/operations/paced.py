"""The CPU time of infrequent writes, including all the work that they cause later.

That work follows within seconds, among polls that cost as much as the writes. So a server is measured for
the same time with and without writes, and a figure is the difference in a mean slot. A slot is the time from
one write to the next.
"""

import itertools
import statistics
import time
from collections.abc import Callable, Iterator, Sequence

from bench.operations.operation import Operation, Sample, Server

SLOT_S = 1.25
"""With one second, every other write would race with the end of the history's batch of two seconds."""
SLOTS = 24
"""They last 30 s, which is a multiple of the intervals of the frequent polls."""
LEAD_IN_SLOTS = 3
"""They are not measured. So the first slot inherits as much deferred work as the last one leaves."""
OUTLIER_MS = 10.0
"""A slot that exceeds the median by more is left out, for both programs. It holds rare work that costs as
much as all the writes: a snapshot, a garbage collection, Consul's count of its state, or our inspection."""
QUIET_S = 15.0
"""After it was filled, Consul needs longer than we do to become idle."""


def idle_ms(servers: Sequence[Server]) -> list[float]:
    """Returns the CPU time of each server in a slot without requests."""
    time.sleep(QUIET_S)
    return _slot_ms(servers, lambda _sample: None, itertools.count())


def measure(
    operation: Operation, servers: Sequence[Server], numbers: Iterator[int], idle: Sequence[float]
) -> list[float]:
    """Returns the milliseconds of each server for one write. `idle` is the result of `idle_ms`."""
    busy = _slot_ms(servers, operation.run, numbers)
    return [more - less for more, less in zip(busy, idle, strict=True)]


def _slot_ms(
    servers: Sequence[Server], write: Callable[[Sample], object], numbers: Iterator[int]
) -> list[float]:
    """Returns each server's CPU time in a mean slot. The servers take turns within each slot."""
    step_s = SLOT_S / len(servers)
    deadlines = itertools.count(time.monotonic() + step_s, step_s)
    readings_ms: list[list[float]] = [[] for _ in servers]
    for number in itertools.islice(numbers, LEAD_IN_SLOTS + SLOTS + 1):
        for server, readings in zip(servers, readings_ms, strict=True):
            readings.append(server.running.cpu_s() * 1e3)
            write(Sample(server, number))
            time.sleep(max(next(deadlines) - time.monotonic(), 0))
    return [_mean_growth_ms(readings[LEAD_IN_SLOTS:]) for readings in readings_ms]


def _mean_growth_ms(readings_ms: Sequence[float]) -> float:
    slots = [after - before for before, after in itertools.pairwise(readings_ms)]
    limit = statistics.median(slots) + OUTLIER_MS
    return statistics.mean(slot for slot in slots if slot <= limit)
