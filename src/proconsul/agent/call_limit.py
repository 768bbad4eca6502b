"""Limits the calls that an agent makes to servers (`limits.rpc_rate`)."""

from __future__ import annotations

import asyncio

from proconsul.domain.errors import RateExceededError
from proconsul.telemetry.metrics import Metrics
from proconsul.util.throttle import TokenBucket


class CallLimit:
    """Allows `rate` calls per second, and bursts of `burst` calls."""

    def __init__(self, metrics: Metrics, rate: float = -1.0, burst: int = 1000) -> None:
        """A negative `rate` is no limit."""
        self._metrics = metrics
        self._bucket = TokenBucket(rate, burst)

    @property
    def is_set(self) -> bool:
        """Whether there is a limit."""
        return self._bucket.rate >= 0

    def change(self, rate: float, burst: int) -> None:
        """Take over new limits, and begin with a full bucket."""
        if (rate, burst) != (self._bucket.rate, self._bucket.burst):
            self._bucket = TokenBucket(rate, burst)

    def admit(self) -> None:
        """Count a call. Raises `RateExceededError`."""
        if self.is_set and not self._bucket.take(asyncio.get_running_loop().time()):
            self._metrics.incr("consul.client.rpc.exceeded", 1)
            raise RateExceededError
