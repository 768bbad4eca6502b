"""Notices jumps of the wall clock, as after a correction or a suspend. Timers ignore them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

CLOCK_CHECK_S = 2.0
"""The wall clock is compared with the loop's clock this often. A difference of as much counts as a jump."""


@asynccontextmanager
async def until_clock_jumps(wall: Callable[[], float] | None = None) -> AsyncIterator[None]:
    """Leaves the block early, without an error, if the wall clock jumps. `wall` returns Unix seconds."""
    loop, limit, read = asyncio.get_running_loop(), asyncio.timeout(None), wall or time.time
    offset = read() - loop.time()
    timer: asyncio.TimerHandle

    def compare() -> None:
        nonlocal timer
        if abs(read() - loop.time() - offset) > CLOCK_CHECK_S:
            limit.reschedule(loop.time())
        else:
            timer = loop.call_later(CLOCK_CHECK_S, compare)

    timer = loop.call_later(CLOCK_CHECK_S, compare)
    try:
        async with limit:
            yield
    except TimeoutError:
        if not limit.expired():
            raise
    finally:
        timer.cancel()
