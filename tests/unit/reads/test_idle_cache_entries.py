"""The size of a cache follows the reads that still happen."""

import asyncio

import pytest

from proconsul.acl.remote_rows import UNUSED_S, RowCache
from proconsul.reads.cache import IDLE_S, ValidatedCache
from proconsul.runtime import sweeper
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.recording import MetricsRecording


@pytest.fixture(autouse=True)
def sweeps_in_each_iteration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweeper, "SWEEP_S", 0)


async def sweep() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_with_a_new_name_each_second_the_cache_levels_off_and_keeps_entries_in_use() -> None:
    now = 0
    cache = ValidatedCache[str]("test", 1 << 30, Metrics(), lambda: now)
    cache.put("web", "response", 100, MetricsRecording())
    for now in range(3600):
        cache.put(f"job-{now}", "response", 100, MetricsRecording())
        assert cache.get("web")
        await asyncio.sleep(0)
    await sweep()
    assert len(cache) == IDLE_S + 1
    now += IDLE_S
    await sweep()
    assert not cache


async def test_a_token_stays_for_outages_until_a_week_after_its_last_use() -> None:
    now = 0.0
    cache = RowCache[str]("token", 30, 100, lambda: now)
    for secret in ("used", "unused"):
        cache.put(secret, "token")
    cache.put("invented", None)
    now = UNUSED_S
    await sweep()
    assert cache.get("unused")
    cache.put("used", "token")
    now += 31
    await sweep()
    assert [secret for secret in ("used", "unused", "invented") if cache.get(secret)] == ["used"]
