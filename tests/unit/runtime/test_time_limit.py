"""One time limit serves many operations that follow each other."""

import asyncio

import pytest

from proconsul.runtime.time_limit import TimeLimit

pytestmark = pytest.mark.virtual_time


async def sleep_within(limit: TimeLimit, *, limit_s: float, sleep_s: float) -> None:
    with limit.until(asyncio.get_running_loop().time() + limit_s):
        await asyncio.sleep(sleep_s)


@pytest.mark.parametrize("earlier_limit_s", [0.01, 60])
async def test_a_block_ends_at_its_own_deadline(earlier_limit_s: float) -> None:
    limit = TimeLimit()
    clock = asyncio.get_running_loop().time
    with limit.until(clock() + earlier_limit_s):
        started = clock()
    with pytest.raises(TimeoutError):
        await sleep_within(limit, limit_s=0.05, sleep_s=5)
    assert clock() - started > 0.04


async def test_nothing_is_cancelled_after_the_block() -> None:
    with TimeLimit().until(0):
        pass
    await asyncio.sleep(0.01)


async def test_a_cancellation_at_the_deadline_is_not_swallowed() -> None:
    task = asyncio.create_task(sleep_within(TimeLimit(), limit_s=0, sleep_s=5))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_block_without_a_deadline_gets_the_earliest_one() -> None:
    limit = TimeLimit()
    loop = asyncio.get_running_loop()
    started = loop.time()
    for after_s in (30, 20, 25):
        loop.call_later(10, limit.shorten, started + after_s)
    with pytest.raises(TimeoutError), limit:
        await asyncio.sleep(60)
    assert loop.time() - started == pytest.approx(20)
