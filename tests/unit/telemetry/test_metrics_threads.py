"""One registry for several threads."""

import gc
import threading
from typing import Any

from proconsul.telemetry.metrics import INTERVAL_S, Metrics


def test_a_collection_that_is_counted_while_an_interval_ends_does_no_harm() -> None:
    """It once stopped a server: the lock was waited for by the very thread that held it."""
    now = 0.0
    metrics = Metrics(lambda: now, threading.RLock())

    def collected(_phase: str, _info: dict[str, Any]) -> None:
        metrics.incr("collections")

    gc.callbacks.append(collected)
    before = gc.get_threshold()
    gc.set_threshold(1)
    try:
        for step in range(200):
            now = step * INTERVAL_S
            metrics.incr("steps")
    finally:
        gc.set_threshold(*before)
        gc.callbacks.remove(collected)
    assert metrics.counter("steps") == 200
    assert metrics.counter("collections") > 0


def test_an_interval_that_several_threads_end_concurrently_is_counted_once() -> None:
    ticks = iter(range(10**9))
    metrics = Metrics(lambda: next(ticks) / 100 * INTERVAL_S, threading.RLock())

    def count() -> None:
        for _ in range(20_000):
            metrics.incr("counted")

    threads = [threading.Thread(target=count) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    # What is added in the very instant of an interval's end may get lost
    assert 79_000 < metrics.counter("counted") <= 80_000


def test_a_gauge_that_another_thread_sets_while_an_interval_ends_does_no_harm() -> None:
    now = 0.0
    metrics = Metrics(lambda: now, threading.RLock())
    current = metrics._current.gauges

    class Name(str):
        """Looked up while the interval's gauges are gone through."""

        def __hash__(self) -> int:
            if now:
                current.setdefault("set by another thread", 1.0)
            return super().__hash__()

    metrics.gauge(Name("first"), 1.0)
    metrics.gauge("second", 2.0)
    now = INTERVAL_S
    metrics.incr("next interval")
    assert metrics.summary()["Gauges"][0]["Name"] == "consul.first"
