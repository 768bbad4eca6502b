"""Limits how long a group of tasks may run in one turn of the event loop.

Hundreds of tasks can become ready together, and each may be short. A step is what a task does from one
suspension to the next. Steps are timed, and once the turn's time is used up, further ones wait for later
turns, in which clients alternate. This does not divide a long step; `Scheduler` is for that.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, TypeVar

from typing_extensions import override

from proconsul.runtime.scheduler import client

T = TypeVar("T")

READY_S = 0.002
"""How much of a turn may be spent on steps that have just become ready."""
WAITED_S = 0.001
"""How much may be spent in addition on steps that had to wait. Neither kind can starve the other."""
CARRIED_S = 0.0005
"""Less used time than this is carried into later turns, because noticing the end of a turn has a cost."""


class TaskPace:
    """The time that a group of tasks shares."""

    def __init__(
        self, clock: Callable[[], float] = time.perf_counter, *, ready_s: float = READY_S
    ) -> None:
        self.clock, self.ready_s = clock, ready_s
        self.left_s = [ready_s, WAITED_S]
        """The time that remains in this turn, indexed by whether a step has waited."""
        self._waiting: OrderedDict[Hashable, deque[asyncio.Future[None]]] = OrderedDict()
        """The client that has waited longest is first."""
        self._few = 1
        """How many waiting steps are woken in a turn."""
        self._is_scheduled = False

    def run(self, work: Coroutine[Any, Any, T], host: str = "") -> Coroutine[Any, Any, T]:
        """Returns a coroutine that does `work` at this pace, for the current `client` at `host`.

        Errors and cancellations wait like any other step. The first step of `work` runs even if it is
        cancelled earlier, so that it can clean up.
        """
        return _Paced(self, work, host)

    def wait(self, owner: Hashable, *, again: bool) -> asyncio.Future[None]:
        """Returns a future that is done when a step may run. A step that waits `again` keeps its place."""
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiting = self._waiting.setdefault(owner, deque())
        if again:
            waiting.appendleft(woken)
            self._waiting.move_to_end(owner, last=False)
            self._few = max(self._few - 1, 1)
        else:
            waiting.append(woken)
        self.schedule()
        return woken

    def schedule(self) -> None:
        """Makes sure that the next turn of the loop gets new time."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._next_turn)

    def _next_turn(self) -> None:
        had_time = self.left_s[True] > 0
        self._is_scheduled, self.left_s = False, [self.ready_s, WAITED_S]
        if not self._waiting:
            return
        self.schedule()  # first, so that the steps that are woken now find new time
        woken = 0
        while self._waiting and woken < self._few:
            waiting_client, waiting = self._waiting.popitem(last=False)
            if not (first := waiting.popleft()).done():
                first.set_result(None)
                woken += 1
            if waiting:
                self._waiting[waiting_client] = waiting
        if had_time and self._waiting:
            self._few += 1


class _Paced(Coroutine[Any, Any, T]):
    """Stands between a task and its coroutine, and passes on each step when there is time for it."""

    __slots__ = ("_error", "_has_begun", "_has_waited", "_host", "_pace", "cr_await")

    def __init__(self, pace: TaskPace, work: Coroutine[Any, Any, T], host: str) -> None:
        self._pace, self._host = pace, host
        self.cr_await = work
        """Has the same name as in Python's coroutines, where lists of tasks look for it."""
        self._error: BaseException | None = None
        """The error that the next step raises in the coroutine."""
        self._has_begun = self._has_waited = False

    @override
    def send(self, _value: None = None, /) -> Any:
        pace, has_waited = self._pace, self._has_waited
        left_s = pace.left_s
        if left_s[has_waited] <= 0:
            self._has_waited = True
            return next(pace.wait((self._host, client.get()), again=has_waited).__await__())
        self._has_waited = False
        started = pace.clock()
        try:
            if self._error is not None:
                return self._raise()
            return self.cr_await.send(None)
        finally:
            self._has_begun, self._error = True, None
            left_s[has_waited] -= pace.clock() - started
            if has_waited or left_s[False] < pace.ready_s - CARRIED_S:
                pace.schedule()

    __next__ = send

    def _raise(self) -> Any:
        assert self._error is not None
        # A cancelled task keeps the traceback, so a variable with the task would form a cycle.
        if self._has_begun or (task := asyncio.current_task()) is None:
            return self.cr_await.throw(self._error)
        # Only a cancellation can come this early. The task repeats it after the first step.
        task.uncancel()
        task.cancel()
        del task
        return self.cr_await.send(None)

    @override
    def throw(self, error: Any, _value: Any = None, _trace: Any = None, /) -> Any:
        self._error, self._has_waited = error, False
        del error  # its traceback will refer to this frame, which would form a cycle
        return self.send()

    @override
    def close(self) -> None:
        self.cr_await.close()

    @override
    def __await__(self) -> Any:
        return self
