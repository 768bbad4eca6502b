"""A time limit for many operations that follow each other, such as the calls on one stream.

`asyncio.timeout_at` creates and cancels a timer each time, which is a large part of the cost of a short
message. Use that function wherever this cost does not matter.
"""

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import Self


class TimeLimit:
    """`with limit.until(deadline):` cancels its block at the deadline and raises `TimeoutError`.

    Blocks have no deadline before the first `until` or `shorten`. Only one block may run at a time. The timer
    stays set between blocks, so call `close` after the last.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Uses the running loop by default. Passing `loop` saves a system call."""
        self._loop = loop or asyncio.get_running_loop()
        self._task: asyncio.Task[object] | None = None
        """The task that is inside the block."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = self._deadline = math.inf
        """Inside a block, `_timer_at <= _deadline`. Without a timer, `_timer_at` is infinite."""
        self._extension: Callable[[], float] | None = None
        self._earlier_cancellations = 0
        self.has_expired = False
        """True if the current or last block has reached its deadline."""

    def until(self, deadline: float, extension: Callable[[], float] | None = None) -> Self:
        """Sets the deadline of the next block, on the event loop's clock.

        Whenever the deadline is reached, `extension` is called, and may return a later one.
        """
        self._deadline = deadline
        self._extension = extension
        return self

    def shorten(self, deadline: float) -> None:
        """Makes the running block end at `deadline`, unless its deadline is already earlier."""
        if deadline < self._deadline and not self.has_expired:
            self._deadline = deadline
            self._set_timer()

    def close(self) -> None:
        """Removes the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._timer_at = math.inf

    def __enter__(self) -> None:
        self._task = asyncio.current_task(self._loop)
        assert self._task is not None
        self._earlier_cancellations = self._task.cancelling()
        self.has_expired = False
        if self._deadline < self._timer_at:
            self._set_timer()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        task, self._task = self._task, None
        self._extension = None
        if self.has_expired and task is not None:
            cancelled_by_others = task.uncancel() > self._earlier_cancellations
            if kind is asyncio.CancelledError and not cancelled_by_others:
                raise TimeoutError from error

    def _set_timer(self) -> None:
        self.close()
        self._timer_at = self._deadline
        # The timer outlives the request, and must not keep the request's context in memory.
        self._timer = self._loop.call_at(self._timer_at, self._on_timer, context=Context())

    def _on_timer(self) -> None:
        due = self._timer_at
        self._timer = None
        self._timer_at = math.inf
        if self._task is None:
            return
        if self._deadline <= due and self._extension is not None:
            self._deadline = self._extension()
        if self._deadline > due:
            self._set_timer()
        else:
            self.has_expired = True
            self._task.cancel()


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Returns True when the event is set, or False after `timeout_s`."""
    try:
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    except TimeoutError:
        return False
