"""Slows loops down: exponential backoff with jitter for retries, and a rate limiter for rounds.

Only Raft's pure core has a backoff of its own. The synchronous client uses this module, so it loads
neither asyncio nor dataclasses.
"""

import random
lazy import asyncio

lazy from proconsul.util.clock import Rng

RETRY_S_MIN = 0.25
RETRY_S_MAX = 5.0
"""Consul waits up to 120 s. We retry earlier, so that a repaired federation is noticed sooner."""
DOUBLINGS_MAX = 32
"""Keeps the power from overflowing in a long outage."""


class Backoff:
    """A delay that doubles with each failure in a row, from `first_s` up to `max_s` seconds."""

    __slots__ = ("failures", "first_s", "jitter", "max_s", "rng")

    def __init__(
        self,
        first_s: float,
        max_s: float,
        jitter: float = 0.25,
        rng: Rng | None = None,
        failures: int = 0,
    ) -> None:
        self.first_s = first_s
        self.max_s = max_s
        self.jitter = jitter
        """Each delay is shortened by up to this share, so that agents that failed together retry apart."""
        self.rng = rng
        self.failures = failures

    def delay_s(self) -> float:
        """Returns the delay for the next failure, without counting it."""
        longest_s = min(self.first_s * 2.0 ** min(self.failures, DOUBLINGS_MAX), self.max_s)
        return (self.rng or random).uniform(longest_s * (1 - self.jitter), longest_s)

    def fail(self) -> float:
        """Counts a failure. Returns the seconds until the next attempt."""
        delay_s = self.delay_s()
        self.failures += 1
        return delay_s

    async def wait(self) -> None:
        """Counts a failure, and sleeps until the next attempt."""
        await asyncio.sleep(self.fail())

    def reset(self) -> None:
        """Starts again with the shortest delay, after a success."""
        self.failures = 0


class RateLimiter:
    """Allows `rate` rounds per second on average and `burst` without delay (golang.org/x/time/rate)."""

    def __init__(self, rate: float, burst: int) -> None:
        self._rate = rate
        self._burst = float(burst)
        self._tokens = float(burst)
        self._at = 0.0

    async def wait(self) -> None:
        """Returns when the next round may start."""
        now = asyncio.get_running_loop().time()
        self._tokens = min(self._burst, self._tokens + (now - self._at) * self._rate)
        self._at = now
        self._tokens -= 1
        if self._tokens < 0:
            await asyncio.sleep(-self._tokens / self._rate)


def remote_backoff() -> Backoff:
    """Returns a new backoff for calls to servers that may be unreachable for a long time."""
    return Backoff(RETRY_S_MIN, RETRY_S_MAX)
