"""Notices jumps of the wall clock, as after a correction or a suspend. Timers ignore them."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from proconsul.runtime.polling import poll_delay_s

CLOCK_CHECK_S = 2.0
"""The wall clock is compared with the loop's clock this often. A difference of as much counts as a jump."""


class WallClock:
    """Notices jumps at every reading, so also one that is undone before the next periodic check."""

    def __init__(self, wall: Callable[[], float]) -> None:
        self._wall = wall
        self._has_jumped = False
        self._offset_s: float | None = None

    def __call__(self) -> float:
        """Returns Unix seconds."""
        now = self._wall()
        offset_s = now - asyncio.get_running_loop().time()
        if self._offset_s is None:
            self._offset_s = offset_s
        elif abs(offset_s - self._offset_s) > CLOCK_CHECK_S:
            self._offset_s = offset_s
            self._has_jumped = True
        return now

    def take_jump(self) -> bool:
        """Returns True if the clock has jumped since the last call."""
        self()
        has_jumped, self._has_jumped = self._has_jumped, False
        return has_jumped


@asynccontextmanager
async def until_clock_jumps(clock: WallClock | None = None) -> AsyncIterator[None]:
    """Leaves the block early, without an error, if the wall clock jumps.

    Pass the `clock` from which other tasks compute their timers meanwhile.
    """
    loop = asyncio.get_running_loop()
    limit = asyncio.timeout(None)
    wall = clock or WallClock(time.time)
    wall()
    timer: asyncio.TimerHandle

    def compare() -> None:
        nonlocal timer
        if wall.take_jump():
            limit.reschedule(loop.time())
        else:
            timer = loop.call_later(poll_delay_s(CLOCK_CHECK_S), compare)

    timer = loop.call_later(poll_delay_s(CLOCK_CHECK_S), compare)
    try:
        async with limit:
            yield
    except TimeoutError:
        if not limit.expired():
            raise
    finally:
        timer.cancel()
