"""Exponential backoff with jitter, for every loop that retries. Only Raft's pure core has its own."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass

from proconsul.util.clock import Rng

DOUBLINGS_MAX = 32
"""Keeps the power from overflowing in a long outage."""


@dataclass(slots=True)
class Backoff:
    """A delay that doubles with each failure in a row, from `first_s` up to `max_s` seconds."""

    first_s: float
    max_s: float
    jitter: float = 0.25
    """Each delay is shortened by up to this share, so that agents that failed together retry apart."""
    rng: Rng | None = None
    failures: int = 0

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
