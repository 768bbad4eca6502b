"""Measures durations on the event loop in milliseconds, and how busy its thread is, as metrics."""

import asyncio
import contextlib
import time
from collections.abc import Iterator

lazy from proconsul.telemetry.metrics import Metrics


@contextlib.contextmanager
def timed(metrics: Metrics, name: str) -> Iterator[None]:
    """Adds a sample of how long the block took, also if it raised."""
    clock = asyncio.get_running_loop().time
    started = clock()
    try:
        yield
    finally:
        metrics.sample(name, (clock() - started) * 1000)


class Saturation:
    """Samples the share of the time, from 0 to 1, in which one thread computes."""

    def __init__(self, metrics: Metrics, name: str) -> None:
        self._metrics = metrics
        self._name = name
        self._last: tuple[float, float] | None = None

    def measure(self) -> None:
        """Adds a sample for the time since the last call. Always call it on the same thread."""
        now = time.monotonic()
        busy_s = time.thread_time()
        then, busy_before_s = self._last or (now, busy_s)
        self._last = now, busy_s
        if now > then:
            self._metrics.sample(self._name, min((busy_s - busy_before_s) / (now - then), 1))
