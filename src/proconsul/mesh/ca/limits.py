"""Limits how many certificates a server signs (`connectSignRateLimiter` in agent/consul/server_connect.go).

After a rotation of the root, all agents want new certificates at the same time, and signing is expensive.
Agents that are refused try again after a random time.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from proconsul.domain.errors import RateLimitedError
from proconsul.domain.mesh.ca.config import AuthorityConfig
from proconsul.runtime.scheduler import FairSemaphore

WAIT_S = 0.5


class SigningLimits:
    """Each call passes the current settings, which may change at any time."""

    def __init__(self) -> None:
        self._free_at = 0.0
        self._next = FairSemaphore(1)
        """Held by the call that signs next, so that clients are served fairly."""
        self._running = 0
        self._ended = asyncio.Event()

    @asynccontextmanager
    async def admitted(self, config: AuthorityConfig) -> AsyncIterator[None]:
        """Waits for permission to sign, at most `WAIT_S` seconds. Raises `RateLimitedError`."""
        if config.csr_per_second_max > 0:
            await self._throttle(config.csr_per_second_max)
            yield
            return
        if config.csr_concurrent_max > 0:
            await self._wait_for_slot(config.csr_concurrent_max)
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
            ended, self._ended = self._ended, asyncio.Event()
            ended.set()

    async def _throttle(self, per_second: float) -> None:
        clock = asyncio.get_running_loop().time
        if self._free_at - clock() > WAIT_S:
            raise RateLimitedError
        try:
            async with asyncio.timeout(WAIT_S), self._next.slot():
                now = clock()
                begins = max(self._free_at, now)
                if begins > now:
                    await asyncio.sleep(begins - now)
                self._free_at = begins + 1 / per_second
        except TimeoutError:
            raise RateLimitedError from None

    async def _wait_for_slot(self, slots: int) -> None:
        try:
            async with asyncio.timeout(WAIT_S):
                while self._running >= slots:
                    await self._ended.wait()
        except TimeoutError:
            raise RateLimitedError from None
