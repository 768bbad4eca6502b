"""Measures the process itself, with go-metrics' names where Python has an equivalent.

`num_goroutines` counts asyncio tasks, `sys_bytes` is resident memory, `heap_objects` counts blocks of
Python's allocator, and a pause is one run of the cyclic garbage collector. There is nothing like Go's
`alloc_bytes`, `malloc_count` and `free_count`, because Python counts those only when traced, which is
expensive.
"""

import gc
import sys
import time
from contextvars import Context

from proconsul import CONSUL_VERSION
from proconsul.runtime import portable
from proconsul.runtime.memory import Trimmer, system_heap
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import task_count
lazy from proconsul.telemetry.metrics import Metrics

INTERVAL_S = 10.0


class RuntimeMetrics:
    """Call `run` to measure until it is cancelled.

    Create only one per process, since its hooks are global.
    """

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._trimmer = Trimmer(system_heap(), _own_bytes)
        self._began_ns = self._paused_ns = self._runs = 0

    async def run(self) -> None:
        """Measures every `INTERVAL_S`, and returns freed memory to the system."""
        gc.callbacks.append(self._on_collection)
        try:
            while True:
                self._measure()
                await next_poll(INTERVAL_S)
                _ = await self._trimmer.trim_if_needed()
        finally:
            gc.callbacks.remove(self._on_collection)

    def _measure(self) -> None:
        gauge = self._metrics.gauge
        gauge("consul.version", 1, (("version", CONSUL_VERSION), ("pre_release", "")))
        gauge("consul.runtime.num_goroutines", task_count())
        gauge("consul.runtime.heap_objects", sys.getallocatedblocks())
        gauge("consul.runtime.total_gc_runs", self._runs)
        gauge("consul.runtime.total_gc_pause_ns", self._paused_ns)
        resident, own = portable.process_memory_bytes()
        if resident:
            gauge("consul.runtime.sys_bytes", resident)
            gauge("consul.runtime.alloc_bytes", own)

    def _on_collection(self, phase: str, _info: dict[str, int]) -> None:
        if phase == "start":
            self._began_ns = time.perf_counter_ns()
            return
        pause_ns = time.perf_counter_ns() - self._began_ns
        self._runs += 1
        self._paused_ns += pause_ns
        # In a context of its own, because it belongs to no request that is in flight.
        Context().run(self._metrics.sample, "consul.runtime.gc_pause_ns", pause_ns)


def resident_bytes() -> int | None:
    """Returns the memory of this process; None if /proc does not report it."""
    return portable.process_memory_bytes()[0] or None


def _own_bytes() -> int:
    return portable.process_memory_bytes()[1]
