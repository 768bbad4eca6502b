"""What the process costs, in its metrics."""

import asyncio
import gc
import os
from pathlib import Path

import pytest

from proconsul.runtime.scope import task_count
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.runtime_metrics import RuntimeMetrics, resident_bytes


async def test_gauges_of_the_process_and_pauses_of_the_collector() -> None:
    metrics = Metrics()
    hooks = len(gc.callbacks)
    gc.collect()
    before = task_count()
    task = asyncio.create_task(RuntimeMetrics(metrics).run())
    await asyncio.sleep(0)
    gc.collect()
    task.cancel()
    await asyncio.wait([task])
    tasks_before = before
    assert len(gc.callbacks) == hooks
    summary = metrics.summary()
    gauges = {entry["Name"]: entry["Value"] for entry in summary["Gauges"]}
    assert gauges["consul.runtime.num_goroutines"] == tasks_before + 1
    assert gauges["consul.version"] == 1  # Consul #18724
    assert gauges["consul.runtime.heap_objects"] > 1000
    assert gauges["consul.runtime.sys_bytes"] > gauges["consul.runtime.alloc_bytes"] > 1 << 20
    (pause,) = summary["Samples"]
    assert pause["Name"] == "consul.runtime.gc_pause_ns"
    assert pause["Count"] >= 1
    assert pause["Sum"] > 0


def test_where_proc_does_not_tell(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("proconsul.runtime.portable.PROC", str(tmp_path))
    assert resident_bytes() is None
    (tmp_path / "self").mkdir()
    (tmp_path / "self/statm").write_text("3 2 1")
    assert resident_bytes() == 2 * os.sysconf("SC_PAGE_SIZE")
