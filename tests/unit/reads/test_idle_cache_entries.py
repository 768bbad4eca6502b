"""The size of the validated cache follows the reads that still happen."""

from __future__ import annotations

from proconsul.reads.cache import IDLE_S, ValidatedCache
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.recording import MetricsRecording


def test_with_a_new_name_each_second_the_cache_levels_off_and_keeps_entries_in_use() -> None:
    now = 0
    cache = ValidatedCache[str]("test", 1 << 30, Metrics(), lambda: now)
    cache.put("web", "response", 100, MetricsRecording())
    for now in range(3600):
        cache.put(f"job-{now}", "response", 100, MetricsRecording())
        assert cache.get("web")
    assert len(cache) == IDLE_S + 1
