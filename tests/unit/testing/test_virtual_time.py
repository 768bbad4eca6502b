"""Time in which nothing happens passes immediately, and only that."""

import asyncio
import time

import pytest

pytestmark = pytest.mark.virtual_time


async def test_an_hour_passes_immediately() -> None:
    began = time.monotonic()
    await asyncio.sleep(3600)
    assert asyncio.get_running_loop().time() == 3600
    assert time.monotonic() - began < 60


async def test_work_that_holds_the_loop_lets_no_timer_fire_early() -> None:
    """On the real clock, the timer and the response would be due together."""
    heard: list[str] = []
    loop = asyncio.get_running_loop()
    loop.call_later(0.01, heard.append, "timeout")
    loop.call_soon(time.sleep, 0.03)
    for _ in range(3):
        await asyncio.sleep(0)
    heard.append("answer")
    await asyncio.sleep(1)
    assert heard == ["answer", "timeout"]


async def test_no_time_passes_while_a_thread_works() -> None:
    async with asyncio.timeout(0.001):
        result = await asyncio.to_thread(lambda: time.sleep(0.05) or "read")
    assert result == "read"
