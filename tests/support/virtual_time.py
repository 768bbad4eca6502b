"""An event loop whose clock moves only while there is nothing else to do.

It is for tests of code that waits in memory: a timer of a second fires immediately, but never before earlier
work, however busy the machine is. It is not for tests with sockets or processes, whose responses take real
time.
"""

import asyncio
import selectors
from collections.abc import Callable
from concurrent.futures import Executor
from typing import Any, override

THREAD_POLL_S = 0.01


class _Selector(selectors.DefaultSelector):
    """Advances the clock instead of waiting, unless the loop waits for a thread."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.threads_at_work = 0

    @override
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready: list[tuple[selectors.SelectorKey, int]] = super().select(0)
        if ready or timeout == 0:
            return ready
        if timeout is None or self.threads_at_work:
            return list(super().select(THREAD_POLL_S))
        self.now += max(timeout, 0.0)
        return []


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop in virtual time. Its `time()` begins at 0."""

    def __init__(self) -> None:
        self._virtual = _Selector()
        super().__init__(self._virtual)

    @override
    def time(self) -> float:
        return self._virtual.now

    @override
    def run_in_executor[*Ts, T](
        self, executor: Executor | None, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        running = super().run_in_executor(executor, func, *args)
        self._virtual.threads_at_work += 1
        running.add_done_callback(self._thread_is_done)
        return running

    @override
    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Ignores the timeout, which would expire before the threads exit."""
        await super().shutdown_default_executor()

    def _thread_is_done(self, _: asyncio.Future[Any]) -> None:
        self._virtual.threads_at_work -= 1
