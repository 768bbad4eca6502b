"""Schedules the verifications of one pool, so that thousands of invented servers cost a bounded amount."""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable

from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope

IN_FLIGHT_MAX = 32
RETRY_S_MIN = 0.1
RETRY_S_MAX = 2.0
RETRIES_PER_S = 20
"""The limit for all names together."""


class VerificationQueue:
    """Awaits `check(name)` until it returns True, and never twice concurrently for one name."""

    def __init__(
        self, check: Callable[[str], Awaitable[bool]], is_urgent: Callable[[str], bool]
    ) -> None:
        """Urgent names do not wait for others, so an attacker must not be able to invent them."""
        self._check = check
        self._is_urgent = is_urgent
        self._scope = TaskScope("verification")
        self._waiting: OrderedDict[str, None] = OrderedDict()
        self._in_flight: dict[str, bool] = {}
        """True for a name that was added again during its check."""
        self._retries: dict[str, tuple[Backoff, asyncio.TimerHandle]] = {}

    @property
    def is_empty(self) -> bool:
        return not (self._waiting or self._in_flight or self._retries)

    def __contains__(self, name: str) -> bool:
        return name in self._in_flight or name in self._waiting or name in self._retries

    def failures(self, name: str) -> int:
        """Returns how many checks of this name have failed in a row."""
        return self._retries[name][0].failures if name in self._retries else 0

    def add(self, name: str) -> None:
        """Makes sure that a check of this name begins after this call."""
        if self._scope.closed:
            return
        if name in self._in_flight:
            self._in_flight[name] = True
        elif len(self._in_flight) < IN_FLIGHT_MAX or self._is_urgent(name):
            self._waiting.pop(name, None)
            self._in_flight[name] = False
            _ = self._scope.spawn(name, self._run(name))
        else:
            self._waiting[name] = None

    async def aclose(self) -> None:
        """Cancels all checks."""
        self._waiting.clear()
        await self._scope.aclose()
        for _, timer in self._retries.values():
            timer.cancel()

    async def _run(self, name: str) -> None:
        is_done = False
        try:
            is_done = await self._check(name)
        finally:
            self._set_retry(name, is_needed=not is_done)
            is_outdated = self._in_flight.pop(name)
            while self._waiting and len(self._in_flight) < IN_FLIGHT_MAX:
                self.add(self._waiting.popitem(last=False)[0])
            if is_outdated:
                self.add(name)

    def _set_retry(self, name: str, *, is_needed: bool) -> None:
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        if name in self._retries:
            backoff, timer = self._retries.pop(name)
            timer.cancel()
        if is_needed:
            delay_s = backoff.fail()
            if not self._is_urgent(name):
                delay_s = max(delay_s, len(self._retries) / RETRIES_PER_S)
            self._retries[name] = (
                backoff,
                asyncio.get_running_loop().call_later(delay_s, self.add, name),
            )
