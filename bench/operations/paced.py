"""The CPU time of infrequent writes, including all the work that they cause later.

That work follows within seconds, among polls that cost more than a write does. So a server is measured in
periods that hold the same polls, with and without writes, and a figure is the difference for one write.
The median of the periods leaves out rare work of both programs, such as a snapshot of Raft, or our
inspection of the site every 30 s.
"""

import itertools
import statistics
import time
from collections.abc import Iterator, Sequence

from bench.operations.operation import Operation, Sample, Server

PERIOD_S = 10.0
"""It is a multiple of the intervals of the frequent polls."""
WRITES_PER_PERIOD = 8
"""With ten, every second write would race with the end of the history's batch of two seconds."""
LEAD_IN_WRITES = 4
"""They are not measured. So the first period inherits as much deferred work as the last one leaves."""
PERIODS = 3
QUIET_S = 20.0
"""After it was filled, Consul needs this much longer to become idle."""


def idle_ms(servers: Sequence[Server]) -> list[float]:
    """Returns the CPU time of each server in a period without requests."""
    time.sleep(QUIET_S)
    readings = [_cpu_ms(servers)]
    for _ in range(PERIODS):
        time.sleep(PERIOD_S)
        readings.append(_cpu_ms(servers))
    return _median_growth(readings)


def measure(
    operation: Operation, servers: Sequence[Server], numbers: Iterator[int], idle: Sequence[float]
) -> list[float]:
    """Returns the milliseconds of each server for one write. `idle` is the result of `idle_ms`."""
    step_s = PERIOD_S / WRITES_PER_PERIOD / len(servers)
    deadlines = itertools.count(time.monotonic() + step_s, step_s)

    def write(count: int) -> list[float]:
        for number, server in itertools.product(itertools.islice(numbers, count), servers):
            operation.run(Sample(server, number))
            time.sleep(max(next(deadlines) - time.monotonic(), 0))
        return _cpu_ms(servers)

    readings = [write(LEAD_IN_WRITES), *(write(WRITES_PER_PERIOD) for _ in range(PERIODS))]
    periods = zip(_median_growth(readings), idle, strict=True)
    return [(busy - quiet) / WRITES_PER_PERIOD for busy, quiet in periods]


def _cpu_ms(servers: Sequence[Server]) -> list[float]:
    return [server.running.cpu_s() * 1e3 for server in servers]


def _median_growth(readings: Sequence[Sequence[float]]) -> list[float]:
    """Returns for each server the median difference between consecutive readings."""
    return [
        statistics.median(after - before for before, after in itertools.pairwise(of_server))
        for of_server in zip(*readings, strict=True)
    ]
