"""Limits the calls that an agent makes to servers (`limits.rpc_rate`)."""

import asyncio

from proconsul.domain.errors import RateExceededError
from proconsul.rpc.allowance import CallAllowance
from proconsul.rpc.table import Method
from proconsul.telemetry.metrics import Metrics


class CallLimit:
    """Allows `rate` calls per second, and bursts of `burst` calls."""

    def __init__(self, metrics: Metrics, rate: float = -1.0, burst: int = 1000) -> None:
        """A negative `rate` is no limit."""
        self._metrics = metrics
        self._allowance = CallAllowance(rate, burst)

    @property
    def is_set(self) -> bool:
        """Whether there is a limit."""
        return self._allowance.rate >= 0

    def change(self, rate: float, burst: int) -> None:
        """Take over new limits, and begin with a full bucket."""
        if (rate, burst) != (self._allowance.rate, self._allowance.burst):
            self._allowance = CallAllowance(rate, burst)

    def admit(self, method: Method | None = None) -> None:
        """Counts a call. `method` is None for the transfer of a snapshot. Raises `RateExceededError`."""
        if not self.is_set:
            return
        now = asyncio.get_running_loop().time()
        if not self._allowance.take(now, controls_access=bool(method and method.controls_access)):
            self._metrics.incr("consul.client.rpc.exceeded", 1)
            raise RateExceededError
