"""What the process costs, in its metrics."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
from pathlib import Path

import pytest
import uvloop

from proconsul.runtime.scope import task_count
from proconsul.telemetry import runtime_metrics as runtime
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.runtime_metrics import RuntimeMetrics, collect_while_busy, resident_bytes
from proconsul.testing.waiting import until


def test_gauges_of_the_process_and_pauses_of_the_collector() -> None:
    metrics = Metrics()

    async def main() -> int:
        gc.collect()
        before = task_count()  # includes tasks of other tests that something still refers to
        task = asyncio.create_task(RuntimeMetrics(metrics).run())
        await asyncio.sleep(0)
        gc.collect()
        task.cancel()
        await asyncio.wait([task])
        return before

    hooks = len(gc.callbacks)
    tasks_before = asyncio.run(main())
    assert len(gc.callbacks) == hooks
    summary = metrics.summary()
    gauges = {entry["Name"]: entry["Value"] for entry in summary["Gauges"]}
    assert gauges["consul.runtime.num_goroutines"] == tasks_before + 1
    assert gauges["consul.runtime.heap_objects"] > 1000
    assert gauges["consul.runtime.sys_bytes"] > gauges["consul.runtime.alloc_bytes"] > 1 << 20
    (pause,) = summary["Samples"]
    assert pause["Name"] == "consul.runtime.gc_pause_ns"
    assert pause["Count"] >= 1
    assert pause["Sum"] > 0


@pytest.mark.parametrize(("slow_ns", "frozen"), [(0, True), (1 << 62, False)])
def test_what_survives_a_slow_collection_is_not_looked_at_again(
    slow_ns: int, frozen: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime, "SLOW_NS", slow_ns)

    async def main() -> None:
        task = asyncio.create_task(RuntimeMetrics(Metrics()).run())
        await asyncio.sleep(0)
        gc.collect()
        task.cancel()
        await asyncio.wait([task])

    gc.unfreeze()
    try:
        asyncio.run(main())
        assert (gc.get_freeze_count() > 0) is frozen
    finally:
        gc.unfreeze()


def test_no_collection_looks_at_many_objects_however_many_there_are(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(runtime, "SLOW_NS", 0)
    looked_at = list[int]()

    def count(phase: str, _info: object) -> None:
        if phase == "start":
            looked_at.append(len(gc.get_objects()))

    async def main() -> None:
        task = asyncio.create_task(RuntimeMetrics(Metrics()).run())
        await asyncio.sleep(0)
        gc.collect()
        gc.collect()  # like an agent, which begins with no old objects
        gc.callbacks.append(count)
        kept = [[number] for number in range(100_000)]
        gc.callbacks.remove(count)
        task.cancel()
        await asyncio.wait([task])
        assert 0 < max(looked_at) < len(kept) / 10

    try:
        asyncio.run(main())
    finally:
        gc.unfreeze()


def test_objects_that_replace_old_ones_do_not_pile_up_unchecked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(runtime, "SLOW_NS", 0)
    monkeypatch.setattr(runtime, "BUSY_S", 0.001)
    rows = [[number] for number in range(100_000)]

    async def main() -> None:
        works = RuntimeMetrics(Metrics()).run(), collect_while_busy()
        tasks = [asyncio.create_task(work) for work in works]
        await asyncio.sleep(0)
        gc.collect()
        for number in range(len(rows)):
            rows[number] = [number]
            await asyncio.sleep(0)
        unchecked = len(gc.get_objects())
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        assert unchecked < len(rows) / 2
        assert signal.getitimer(signal.ITIMER_VIRTUAL) == (0, 0)

    try:
        uvloop.run(main())
    finally:
        gc.unfreeze()


def test_what_became_garbage_meanwhile_is_found_once_a_day(monkeypatch: pytest.MonkeyPatch) -> None:
    """Of a cycle that was frozen, as each open connection is, nothing would ever be freed."""
    monkeypatch.setattr(runtime, "INTERVAL_S", 0.0)
    monkeypatch.setattr(runtime, "THAW_S", 0.0)

    async def main() -> None:
        task = asyncio.create_task(RuntimeMetrics(Metrics()).run())
        await until(lambda: gc.get_freeze_count() == 0)
        task.cancel()
        await asyncio.wait([task])

    gc.freeze()
    asyncio.run(main())


def test_where_proc_does_not_tell(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(runtime, "_STATM", tmp_path / "statm")
    assert resident_bytes() is None
    (tmp_path / "statm").write_text("3 2 1")
    assert resident_bytes() == 2 * os.sysconf("SC_PAGE_SIZE")
