"""Lets all loops that poll share their wake-ups.

Most of what an idle poll costs is the wake-up itself, after which the processor's caches are cold. So each
pause ends at a multiple of `GRID_S` on the loop's clock. It is shortened for that, and never extended, so
nothing is noticed later. Do not use it for a timeout, or for a pause that must last its full time.

Prefer to wait for an event. `tests/sim/federation/test_idle_wakeups.py` bounds the wake-ups of an agent.
"""

import asyncio

GRID_S = 0.25
_EARLY_S = 0.002
"""Timers have a resolution of a millisecond, so one may fire just before its multiple."""


def poll_delay_s(interval_s: float) -> float:
    """Returns the delay until the next poll: `interval_s`, shortened by less than `GRID_S`."""
    if interval_s < GRID_S:
        return interval_s
    due = asyncio.get_running_loop().time() + interval_s
    return interval_s + _EARLY_S - (due + _EARLY_S) % GRID_S


async def next_poll(interval_s: float) -> None:
    """Sleeps for `poll_delay_s`."""
    await asyncio.sleep(poll_delay_s(interval_s))
