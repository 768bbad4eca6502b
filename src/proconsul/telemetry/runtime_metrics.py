"""Measures the process itself, with go-metrics' names where Python has an equivalent.

`num_goroutines` counts asyncio tasks, `sys_bytes` is resident memory, `heap_objects` counts blocks of
Python's allocator, and a pause is one run of the cyclic garbage collector. There is nothing like Go's
`alloc_bytes`, `malloc_count` and `free_count`, because Python counts those only when traced, which is
expensive.

The collector stops all threads while it checks objects, and checking all of them takes 0.2 s with 500,000
keys. So it runs often, and objects that survive a slow run are not checked again for a day. They are still
freed when nothing refers to them, unless they are part of a cycle. Rows and connections leave no cycles
behind, and the daily check finds the rest.
"""

from __future__ import annotations

import asyncio
import gc
import mmap
import os
import signal
import sys
import time
from contextvars import Context
from functools import cache
from typing import TYPE_CHECKING

from proconsul.runtime.memory import Trimmer, system_heap
from proconsul.runtime.scope import task_count

if TYPE_CHECKING:
    from proconsul.telemetry.metrics import Metrics

INTERVAL_S = 10.0
SLOW_NS = 2_000_000
"""A full run that takes longer counts as slow."""
THAW_S = 24 * 3600.0
"""How often a full run checks all objects again."""
THRESHOLDS = (2000, 0, 0)
"""For `gc.set_threshold`: a full run for each 6,000 new objects. By default, there would be 80,000. A few
dozen requests in progress hold fewer than 2,000 objects, so they cause no run."""
BUSY_S = 0.02
"""The CPU time between two checks of `collect_while_busy`."""
UNCHECKED_MAX = 3 * THRESHOLDS[0]
"""`collect_while_busy` collects only above this number of new objects. Writes on 128 connections stay below
it. A lower limit cost a leader 5% of its time."""
_OLDEST = 2
_STATM = "/proc/self/statm"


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
        gc.callbacks.append(self._collected)
        thresholds = gc.get_threshold()
        gc.set_threshold(*THRESHOLDS)
        clock = asyncio.get_running_loop().time
        thaw_at = clock() + THAW_S
        try:
            while True:
                self._measure()
                await asyncio.sleep(INTERVAL_S)
                if clock() >= thaw_at:
                    thaw_at = clock() + THAW_S
                    gc.unfreeze()  # for the next full run, which freezes the survivors again
                _ = await self._trimmer.look()
        finally:
            gc.set_threshold(*thresholds)
            gc.callbacks.remove(self._collected)

    def _measure(self) -> None:
        gauge = self._metrics.gauge
        gauge("consul.runtime.num_goroutines", task_count())
        gauge("consul.runtime.heap_objects", sys.getallocatedblocks())
        gauge("consul.runtime.total_gc_runs", self._runs)
        gauge("consul.runtime.total_gc_pause_ns", self._paused_ns)
        resident, own = _memory_bytes()
        if resident:
            gauge("consul.runtime.sys_bytes", resident)
            gauge("consul.runtime.alloc_bytes", own)

    def _collected(self, phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            self._began_ns = time.perf_counter_ns()
            return
        pause_ns = time.perf_counter_ns() - self._began_ns
        self._runs += 1
        self._paused_ns += pause_ns
        # In a context of its own, because it belongs to no request that is being answered now.
        Context().run(self._metrics.sample, "consul.runtime.gc_pause_ns", pause_ns)
        if info["generation"] == _OLDEST and pause_ns > SLOW_NS:
            gc.freeze()


async def collect_while_busy() -> None:
    """Collects garbage after each `BUSY_S` of CPU time if many objects are new. It needs the main thread.

    Python starts a run only when the number of objects grows. While new objects merely replace old ones, they
    would pile up unchecked, and the next run would take long. A timer of CPU time never wakes an idle agent.
    """
    due = asyncio.Event()
    # The handler stays after the end, because a late signal would otherwise end the process.
    asyncio.get_running_loop().add_signal_handler(signal.SIGVTALRM, due.set)
    try:
        while True:
            signal.setitimer(signal.ITIMER_VIRTUAL, BUSY_S)
            await due.wait()
            due.clear()
            if _new_objects() > UNCHECKED_MAX:
                gc.collect()
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def _new_objects() -> int:
    """Returns how many objects the collector has not checked yet.

    `map` frees the list before another thread can run. A thread that is building a tuple would fail if the
    list referred to that tuple.
    """
    return next(map(len, map(gc.get_objects, [0])))


def resident_bytes() -> int | None:
    """Returns the memory of this process; None if /proc does not report it."""
    return _memory_bytes()[0] or None


def _own_bytes() -> int:
    return _memory_bytes()[1]


@cache
def _opened(path: str) -> int:
    """Keeps a file open, because each system call may have to wait for a busy thread afterwards."""
    return os.open(path, os.O_RDONLY)


def _memory_bytes() -> tuple[int, int]:
    """Returns the resident memory, and its part without programs, libraries and the mapped log; or zeros."""
    try:
        _, resident, shared = map(int, os.pread(_opened(_STATM), 256, 0).split()[:3])
    except (OSError, ValueError):
        return 0, 0
    return resident * mmap.PAGESIZE, (resident - shared) * mmap.PAGESIZE
