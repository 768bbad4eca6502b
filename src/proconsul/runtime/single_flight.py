"""Runs work once for all callers that want its result, like Go's `x/sync/singleflight`.

A caller may get the result of work that began before its call. That is too old for a read that must see all
earlier writes.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine, Generator
from typing import Any

from proconsul.runtime.scheduler import start_steps
from proconsul.util.steps import Steps

type Spawn = Callable[[str, Coroutine[Any, Any, Any]], asyncio.Task[Any]]
"""`TaskScope.spawn` of the scope that owns the work."""

LINGER_S = 0.05
"""How long work continues without waiters. A call that was first tried outside of a task then finds it."""


class SingleFlight[T]:
    """Work that begins on demand. Awaiting it returns or raises the outcome, reused for `fresh_s`."""

    __slots__ = ("_begin", "_cancels", "_finished_at", "_waiters", "_work", "fresh_s")

    def __init__(
        self,
        begin: Callable[[], asyncio.Future[T]],
        fresh_s: float = math.inf,
        *,
        cancels: bool = True,
    ) -> None:
        """With `cancels`, the work is cancelled when its last waiter has left. The next one restarts it."""
        self._begin = begin
        self._cancels = cancels
        self.fresh_s = fresh_s
        self._work: asyncio.Future[T] | None = None
        self._finished_at = math.inf
        self._waiters = 0

    @staticmethod
    def of_steps(compute: Callable[[], Steps[T]]) -> SingleFlight[T]:
        """Shares a computation. A short one does not suspend its caller."""
        return SingleFlight(lambda: start_steps(compute()))

    @staticmethod
    def of_task(
        name: str, work: Callable[[], Coroutine[Any, Any, T]], spawn: Spawn, fresh_s: float
    ) -> SingleFlight[T]:
        """Shares a task that continues without waiters, so that impatient callers cannot multiply it."""
        return SingleFlight(lambda: spawn(name, work()), fresh_s, cancels=False)

    def start(self) -> asyncio.Future[T]:
        """Returns the work that is in flight or fresh, or else begins it."""
        if self._work is None or self._work.get_loop().time() - self._finished_at >= self.fresh_s:
            self._work = self._begin()
            self._finished_at = math.inf
            if self.fresh_s < math.inf:
                self._work.add_done_callback(self._note_finished)
        return self._work

    def __await__(self) -> Generator[Any, None, T]:
        work = self.start()
        if work.done():
            return work.result()
        self._waiters += 1
        mine = asyncio.shield(work)
        try:
            return (yield from mine.__await__())
        finally:
            mine.cancel()  # if the caller is closed, Python would warn about an error that nobody read
            self._waiters -= 1
            if self._cancels and not self._waiters and not work.done():
                work.get_loop().call_later(LINGER_S, self._cancel_if_abandoned)

    def _note_finished(self, work: asyncio.Future[T]) -> None:
        self._finished_at = work.get_loop().time()

    def _cancel_if_abandoned(self) -> None:
        if not self._waiters and self._work is not None and self._work.cancel():
            self._work.remove_done_callback(self._note_finished)
            self._work = None
