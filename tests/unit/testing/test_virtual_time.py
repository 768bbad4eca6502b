"""Time in which nothing happens passes at once, and only that."""

from __future__ import annotations

import asyncio
import time

from proconsul.testing import virtual_time


def test_an_hour_passes_immediately() -> None:
    async def main() -> float:
        await asyncio.sleep(3600)
        return asyncio.get_running_loop().time()

    began = time.monotonic()
    assert virtual_time.run(main()) == 3600
    assert time.monotonic() - began < 60


def test_work_that_holds_the_loop_lets_no_timer_fire_early() -> None:
    """On the real clock, the timer and the response would be due together."""
    heard: list[str] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(0.01, heard.append, "timeout")
        loop.call_soon(time.sleep, 0.03)
        for _ in range(3):
            await asyncio.sleep(0)
        heard.append("answer")
        await asyncio.sleep(1)

    virtual_time.run(main())
    assert heard == ["answer", "timeout"]


def test_no_time_passes_while_a_thread_works() -> None:
    async def main() -> str:
        async with asyncio.timeout(0.001):
            return await asyncio.to_thread(lambda: time.sleep(0.05) or "read")

    assert virtual_time.run(main()) == "read"
