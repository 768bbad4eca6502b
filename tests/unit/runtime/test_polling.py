"""Polls share their wake-ups, and never come later than their interval."""

import asyncio

import pytest

from proconsul.runtime.polling import GRID_S, next_poll, poll_delay_s

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("interval_s", [0.25, 1.0, 2.0, 0.3])
async def test_a_pause_ends_at_the_last_shared_time_within_its_interval(interval_s: float) -> None:
    clock = asyncio.get_running_loop().time
    for work_s in (0.01, 0.1, 0.24, 0.0):
        await asyncio.sleep(work_s)
        began = clock()
        await next_poll(interval_s)
        assert interval_s - GRID_S < clock() - began <= interval_s + 1e-6
        assert clock() / GRID_S == pytest.approx(round(clock() / GRID_S), abs=1e-4)


async def test_a_timer_that_fires_a_millisecond_early_causes_no_second_poll() -> None:
    await asyncio.sleep(poll_delay_s(GRID_S) - 0.001)
    assert poll_delay_s(GRID_S) == pytest.approx(GRID_S + 0.001)


async def test_a_short_interval_is_kept() -> None:
    await asyncio.sleep(0.1)
    assert poll_delay_s(0.2) == 0.2
