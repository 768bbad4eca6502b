"""Shares the event loop's time fairly. Long work runs in slices, and clients take turns.

Work is written as `util.steps.Steps`. What fits into the present turn of the loop runs at once, within the
caller's own call, so that short work costs nothing more. The rest waits. A turn of the loop runs at most one
slice of waiting work. It chooses the client that has used the least time so far, and that client's work that
has used the least. A client with many requests therefore delays only itself, and a short request overtakes
long ones, even those of the same client. The long ones of one client run one after the other, since a
half-finished answer needs memory, too.

If many tasks wait for the same event, they continue a few at a time (`one_by_one`).
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, TypeVar

from msgspec import Struct, field

from proconsul.runtime.freeing import Freeing
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps

T = TypeVar("T")

SLICE_S = 0.002
"""How much of one turn of the loop may be spent on waiting work, and as much again on new work."""
_COMMON, _BEHIND, _SPARE = range(3)
"""The shares of time for new work. Clients with waiting work have half a slice of their own. If one client
uses up the common slice, the other clients share another half slice."""
CARRIED_FRACTION = 0.25
"""A new slice is scheduled only once this part of the last one is used, since scheduling has a cost."""
WAITING_MAX = 4096
"""How much work may wait for its turn."""
WAITING_OF_CLIENT_MAX = 1024

UNTIMED = 4
"""How many callbacks run without checking the time, since checking costs a little, too."""

RESTING_TURNS = 4
"""After a slice, the next one waits for this many turns of the loop, but no longer than the slice took. A
short request needs several turns, and would otherwise wait for a slice in each of them."""

FIRST_FRACTION = 0.125
"""Waiting work first runs for this part of a slice, and then for as long as it has run so far. Short work
therefore waits only briefly, even if hundreds of clients began just before it."""

LONG_S = 0.02
"""Work that has used this much time runs in the order in which the client requested it."""
URGENT_S = 0.001
"""Urgent work waits only for work of its client that has used less time than this."""

budget_s: ContextVar[float] = ContextVar("budget_s", default=float("inf"))
"""The time limit for each computation that begins for the current request."""
client: ContextVar[Hashable] = ContextVar("client", default="")
"""The client of the current request. It is set where requests arrive, and inherited by their tasks."""
is_urgent: ContextVar[bool] = ContextVar("is_urgent", default=False)
"""True while the request holds something that other clients wait for. Its work then runs before the long
work of its client. This is priority inheritance."""


OVER_BUDGET = "the request needs more computation than it may use, ask for less"
BUSY = "the agent is busy with other requests, try again later"
ANONYMOUS = ("", "")
"""All callers without a token, if ACLs are enabled. Together, they count as one client."""


def caller(address: str, token: str, *, acls: bool) -> Hashable:
    """Returns the `client` of a request.

    Without ACLs, any text is accepted as a token, so that it does not identify the caller.
    """
    if not acls:
        return (address,)
    return (address, token) if token and token != ANONYMOUS_SECRET else ANONYMOUS


def set_if_changed(variable: ContextVar[T], value: T) -> None:
    """Sets a variable. That copies the context, and most requests on a connection have the same values."""
    if variable.get() != value:
        variable.set(value)


@contextmanager
def unlimited() -> Iterator[None]:
    """Removes the time limit for work that is done once for many requests."""
    previous = budget_s.set(float("inf"))
    try:
        yield
    finally:
        budget_s.reset(previous)


class BusyError(ProconsulError):
    """Too much work is already waiting."""


class OverBudgetError(ProconsulError):
    """A computation took longer than allowed."""


class _Work(Struct, eq=False):
    """A computation. `used_s` is the time that its steps have taken so far."""

    steps: Steps[Any]
    result: asyncio.Future[Any]
    budget_s: float
    used_s: float
    rank_max: float
    """A client's computations run in the order of `min(used_s, rank_max)`."""


class _Client(Struct, eq=False):
    """A client with waiting work. Its `used_s` is comparable with that of others that wait now."""

    used_s: float
    works: list[_Work] = field(default_factory=list)


class TurnTime:
    """Limits how long all callbacks of sockets together may take in one turn of the event loop.

    Each may be short, but hundreds of sockets can be readable at once. The loop's clock does not show where a
    turn begins, because uvloop's clock also advances within a turn.
    """

    __slots__ = ("_begun", "_clock", "_seconds", "_until")

    def __init__(self, seconds: float, clock: Callable[[], float] = time.perf_counter) -> None:
        self._seconds, self._clock = seconds, clock
        self._begun = 0
        """Callbacks since the beginning of the last known turn of the loop."""
        self._until = 0.0

    def is_left(self) -> bool:
        """Returns True if there is time for another callback in this turn."""
        self._begun += 1
        if self._begun < UNTIMED:
            return True
        now = self._clock()
        if self._begun > UNTIMED:
            return now < self._until
        self._until = now + self._seconds
        asyncio.get_running_loop().call_soon(self._next_turn)
        return True

    def spend(self, seconds: float) -> None:
        """Counts work that a callback has left for the next turn, such as the first step of a task."""
        self._until -= seconds

    def _next_turn(self) -> None:
        self._begun = 0


class Crowd:
    """Runs calls that come in thousands at once, a few in each turn of the event loop.

    The number adapts, so that the calls and their consequences take less than a slice of time. Most calls
    wake tasks, which run in the next turn.
    """

    __slots__ = ("_calls", "_clock", "_continued_at", "_few", "_is_scheduled", "_slice_s", "_time")

    def __init__(
        self, *, slice_s: float = SLICE_S, clock: Callable[[], float] = time.perf_counter
    ) -> None:
        self._slice_s, self._clock = slice_s, clock
        self._calls: deque[Callable[[], None]] = deque()
        self._few = 1
        """How many calls run in one turn of the loop."""
        self._continued_at = 0.0
        self._is_scheduled = False
        self._time = TurnTime(slice_s, clock)

    def later(self, call: Callable[[], None]) -> None:
        """Calls `call` after all others."""
        self._calls.append(call)
        if not self._is_scheduled:
            self._is_scheduled, self._continued_at = True, self._clock()
            asyncio.get_running_loop().call_soon(self._continue)

    async def turn(self) -> None:
        """Waits until all earlier callers have continued."""
        mine: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def proceed() -> None:
            if not mine.done():
                mine.set_result(None)

        self.later(proceed)
        await mine
        # The number of tasks in a turn is estimated from earlier ones, which may have been much faster.
        while not self._time.is_left():  # noqa: ASYNC110 - at most the few that were woken together
            await asyncio.sleep(0)

    def _continue(self) -> None:
        now = self._clock()
        late = now - self._continued_at > self._slice_s
        self._few, self._continued_at = max(self._few // 2, 1) if late else self._few + 1, now
        try:
            for _ in range(min(self._few, len(self._calls))):
                self._calls.popleft()()
                if self._clock() - now > self._slice_s:
                    break
        finally:
            self._is_scheduled = bool(self._calls)
            if self._is_scheduled:
                asyncio.get_running_loop().call_soon(self._continue)


class Scheduler:
    """The shared time of one event loop."""

    def __init__(
        self, *, slice_s: float = SLICE_S, clock: Callable[[], float] = time.perf_counter
    ) -> None:
        self._slice_s, self._clock = slice_s, clock
        self._clients: dict[Hashable, _Client] = {}
        self._waiting = 0
        self._left_s = [slice_s, slice_s / 2, slice_s / 2]
        """The time that remains for new work in this turn, indexed by `_COMMON`, `_BEHIND` and `_SPARE`."""
        self._spender: Hashable = None
        """The last client that used the common slice. It may not use the spare time."""
        self._ticking = False
        self._resting_turns, self._resting_until = 0, 0.0
        self._crowd = Crowd(slice_s=slice_s, clock=clock)
        self.freeing = Freeing(self.slice_by_slice)

    def __len__(self) -> int:
        """Returns how much work waits for its turn."""
        return self._waiting

    async def run(self, steps: Steps[T]) -> T:
        """Runs `steps` for the current `client` and returns the result.

        It does not suspend if the work ends within this turn of the loop. Raises `OverBudgetError` if the
        steps take longer than `budget_s`, `BusyError`, and errors of the steps.
        """
        try:
            used_s = self._at_once(steps)
        except StopIteration as done:
            value: T = done.value
            return value
        work = self._postpone(steps, used_s)
        try:
            return await work
        finally:
            work.cancel()  # if the caller is closed while it waits; does nothing if the work is done
            # An error refers to this frame, and that cycle would keep the data of the steps.
            del work

    def begin(self, steps: Steps[T]) -> asyncio.Future[T]:
        """Does the same as `run`, for several callers that wait. Cancelling the result ends the work."""
        try:
            return self._postpone(steps, self._at_once(steps))
        except StopIteration as done:
            result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
            result.set_result(done.value)
            return result

    def _at_once(self, steps: Steps[Any]) -> float:
        """Runs steps while this turn has time, and returns how long. Raises `StopIteration` at their end."""
        left_s, current = self._left_s, client.get()
        if current in self._clients:
            share = _BEHIND
        elif left_s[_COMMON] > 0 or current == self._spender:
            share, self._spender = _COMMON, current
        else:
            share = _SPARE
        if left_s[share] <= 0:
            return 0.0
        clock = self._clock
        started = clock()
        until = started + left_s[share]
        try:
            while clock() < until:
                next(steps)
        finally:
            used_s = clock() - started
            left_s[share] -= used_s
            if share != _COMMON or left_s[share] < self._slice_s * (1 - CARRIED_FRACTION):
                self._tick()
        return used_s

    def _postpone(self, steps: Steps[T], used_s: float) -> asyncio.Future[T]:
        """Leaves the remaining steps to later turns. Raises `BusyError`."""
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        current = client.get()
        waiting = self._clients.get(current)
        if self._waiting >= WAITING_MAX or (
            waiting is not None and len(waiting.works) >= WAITING_OF_CLIENT_MAX
        ):
            steps.close()
            raise BusyError(BUSY)
        rank_max = URGENT_S if is_urgent.get() else LONG_S
        self._wait(current, _Work(steps, result, budget_s.get(), used_s, rank_max))
        return result

    def slice_by_slice(self, steps: Steps[None]) -> None:
        """Runs our own short work now, and the rest in the next turns, before the work of clients.

        Its slices are half as long as those of clients, because it does not rest between them.
        """
        until = self._clock() + self._slice_s / 2
        for _ in steps:
            if self._clock() >= until:
                asyncio.get_running_loop().call_soon(self.slice_by_slice, steps)
                return

    async def one_by_one(self) -> None:
        """Waits for this task's turn among all tasks that were woken together.

        Their next steps take time, too, so only a few tasks continue in one turn of the loop.
        """
        await self._crowd.turn()

    def _tick(self) -> None:
        """Schedules `_turn` for the next turn of the loop."""
        if not self._ticking:
            self._ticking = True
            asyncio.get_running_loop().call_soon(self._turn)

    def _wait(self, waiting_client: Hashable, work: _Work) -> None:
        waiting = self._clients.get(waiting_client)
        if waiting is None:
            # A client gets no credit for the time in which it requested nothing.
            floor = min((c.used_s for c in self._clients.values()), default=0.0)
            waiting = self._clients[waiting_client] = _Client(floor)
        waiting.works.append(work)
        self._waiting += 1
        self._tick()

    def _turn(self) -> None:
        self._ticking = False
        self._left_s = [self._slice_s, self._slice_s / 2, self._slice_s / 2]
        if not self._clients:
            return
        self._tick()
        started = self._clock()
        if self._resting_turns and started < self._resting_until:
            self._resting_turns -= 1
            return
        self._run_slices(started + self._slice_s)
        ended = self._clock()
        self._resting_turns = RESTING_TURNS if self._clients else 0
        self._resting_until = ended + (ended - started)

    def _run_slices(self, until: float) -> None:
        left_s = self._slice_s  # choosing among thousands of clients takes time, too
        while self._clients and left_s > 0:
            waiting_client, waiting = min(self._clients.items(), key=lambda item: item[1].used_s)
            work = min(waiting.works, key=lambda w: min(w.used_s, w.rank_max))
            granted_s = max(work.used_s, FIRST_FRACTION * self._slice_s)
            waiting.used_s += self._slice(work, min(granted_s, left_s))
            left_s = until - self._clock()
            if work.result.done():
                self._waiting -= 1
                waiting.works.remove(work)
                if not waiting.works:
                    del self._clients[waiting_client]

    def _slice(self, work: _Work, left_s: float) -> float:
        """Runs a work's next steps for about `left_s`. Returns how long it took."""
        steps, result = work.steps, work.result
        started = self._clock()
        until = started + left_s
        if result.done():  # cancelled, so nobody waits any more
            steps.close()
            return self._clock() - started
        try:
            while True:  # at least one step, so that every slice makes progress
                next(steps)
                if self._clock() >= until:
                    break
        except StopIteration as done:
            result.set_result(done.value)
        except Exception as error:  # noqa: BLE001 - raised again in the caller
            # The traceback begins behind this frame, which would form a cycle with the error.
            trace = error.__traceback__
            result.set_exception(error.with_traceback(trace and trace.tb_next))
            del trace
            result.exception()  # reads the error, so that Python does not warn if nobody waits
        took_s = self._clock() - started
        work.used_s += took_s
        if work.used_s > work.budget_s and not result.done():
            steps.close()
            result.set_exception(OverBudgetError(f"{OVER_BUDGET} ({work.budget_s:g} s)"))
            result.exception()
        return took_s
