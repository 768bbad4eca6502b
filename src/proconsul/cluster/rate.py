"""A rate limiter and a limited retry delay, for loops that talk to other datacenters."""

from __future__ import annotations

import asyncio

from proconsul.runtime.backoff import Backoff
from proconsul.runtime.time_limit import wait_for_event

RETRY_S_MIN = 0.25
RETRY_S_MAX = 5.0
"""Consul waits up to 120 s. We retry earlier, so that a repaired federation is noticed sooner."""


class RateLimiter:
    """Allows `rate` rounds per second on average and `burst` at once (golang.org/x/time/rate)."""

    def __init__(self, rate: float, burst: int) -> None:
        self._rate, self._burst = rate, float(burst)
        self._tokens, self._at = float(burst), 0.0

    async def wait(self) -> None:
        """Returns when the next round may start."""
        now = asyncio.get_running_loop().time()
        self._tokens = min(self._burst, self._tokens + (now - self._at) * self._rate)
        self._at = now
        self._tokens -= 1
        if self._tokens < 0:
            await asyncio.sleep(-self._tokens / self._rate)


class Signal:
    """Wakes all present waiters, because it now makes sense to try again."""

    def __init__(self) -> None:
        self._event: asyncio.Event | None = None
        """None if nobody has waited since the last `fire`."""

    def fire(self) -> None:
        """Wakes the present waiters. Those who wait later need another `fire`."""
        if self._event is not None:
            self._event.set()
            self._event = None

    async def wait(self, timeout_s: float) -> bool:
        """Returns True at the next `fire`, or False after `timeout_s`."""
        self._event = self._event or asyncio.Event()
        return await wait_for_event(self._event, timeout_s)


def remote_backoff() -> Backoff:
    """Returns a new backoff for calls to servers that may be unreachable for a long time."""
    return Backoff(RETRY_S_MIN, RETRY_S_MAX)
