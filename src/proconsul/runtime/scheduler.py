"""Shares the time of an event loop fairly among clients.

Each loop iteration has one allowance, `SLICE_S`, for starting requests, resuming tasks and running batches.
Work runs immediately while time is left. Otherwise it joins the queue of its client, which is called a flow.
Queued work gets a second slice, in round-robin order. As in FQ-CoDel (RFC 8290), new flows go first, so a
client that asks for little does not wait behind clients that ask all the time.

The listeners apply the scheduler (`has_time`, `defer`, `throttle`). Endpoints need only `run_steps`, for
scans. Nothing here interrupts a plain function; a slow one belongs in `runtime.workers`.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import Context, ContextVar, copy_context
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Any, Self, override
from weakref import WeakKeyDictionary, WeakValueDictionary, proxy

from proconsul.domain.errors import OverBudgetError
from proconsul.runtime.clients import BusyError, client
from proconsul.util.steps import Steps

SLICE_S = 0.002
"""The time for new work in one loop iteration. Queued work gets as much again."""
QUANTUM_S = SLICE_S / 4
"""How long a flow runs before the next one does."""
LONG_S = 0.02
"""A client's computation that has used the least time runs first. Beyond this time they run one after the
other, because each unfinished one holds memory."""

# How many computations may be queued: in total, and for one client.
WAITING_MAX = 4096
WAITING_OF_CLIENT_MAX = 1024

SPINS_MAX = 8
"""After so many iterations with queued work, the thread sleeps for a moment. A loop with short iterations
takes the GIL back before the consensus thread wakes, and never holds it long enough to be preempted."""

budget_s: ContextVar[float] = ContextVar("budget_s", default=math.inf)
"""The time limit for each computation that begins for the current request."""
_holds_semaphore: ContextVar[bool] = ContextVar("holds_semaphore", default=False)


class Scheduler:
    """The allowance and the queues of one event loop. `running_scheduler` returns it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = proxy(loop)
        """It need not be running, as when its tasks are cancelled at the end."""
        self.clock: Callable[[], float] = time.perf_counter
        self.computations = 0
        """The number of queued computations."""
        self._deadline = -math.inf
        """When the current slice or quantum ends, on `clock`."""
        self._queued_since = 0.0
        """When the slice for queued work began, on `clock`. `spend` moves it back."""
        self._is_scheduled = False
        """True from the start of a slice until the loop has iterated with all queues empty."""
        self._flows: dict[Hashable, list[tuple[tuple[float, ...], int, Callable[[], object]]]] = {}
        """A heap of (priority, serial, callback) for each key in `_new` or `_old`."""
        self._new = deque[Hashable]()
        self._old = deque[Hashable]()
        self._serials = count()
        self._spins = count(1)

    def has_time(self) -> bool:
        """Returns True if more work may start in this loop iteration."""
        now = self.clock()
        if now >= self._deadline and not self._is_scheduled:
            self._deadline = now + SLICE_S
            self._schedule()
        return now < self._deadline

    def first_run_s(self) -> float:
        """Returns how long a new computation runs before it is queued.

        That is the rest of the allowance while nothing waits, because queueing costs more than many scans.
        """
        return QUANTUM_S if self._flows else max(self._deadline - self.clock(), QUANTUM_S)

    def spend(self, seconds: float) -> None:
        """Charges the allowance for work that was started now but runs later, such as a large read."""
        self._deadline -= seconds
        self._queued_since -= seconds

    def defer(
        self, callback: Callable[[], object], flow: Hashable, priority: tuple[float, ...] = ()
    ) -> None:
        """Queues `callback`. Within a flow, the lowest priority runs first, and equal ones run in order."""
        if (queue := self._flows.get(flow)) is None:
            queue = self._flows[flow] = []
            self._new.append(flow)
        heappush(queue, (priority, next(self._serials), callback))
        if not self._is_scheduled:
            self._schedule()

    def queued(self, flow: Hashable) -> int:
        """Returns how many callbacks of a flow are queued."""
        return len(self._flows.get(flow, ()))

    def _schedule(self) -> None:
        self._is_scheduled = True
        self._loop.call_soon(self._run_queued, context=Context())

    def _run_queued(self) -> None:
        if not self._flows:
            self._is_scheduled = False
            return
        if next(self._spins) % SPINS_MAX == 0:
            time.sleep(1e-6)
        try:
            self._queued_since = self.clock()
            while self._new:
                self._run_quantum(self._new.popleft())
                if self.clock() >= self._queued_since + SLICE_S / 2:
                    break
            while self._flows:  # at least once, so that new flows cannot starve the old ones
                self._run_quantum((self._old or self._new).popleft())
                if self.clock() >= self._queued_since + SLICE_S:
                    break
        finally:
            self._deadline = self.clock() + SLICE_S
            self._schedule()

    def _run_quantum(self, flow: Hashable) -> None:
        queue = self._flows[flow]
        self._deadline = self.clock() + QUANTUM_S
        try:
            heappop(queue)[-1]()
            while queue and self.clock() < self._deadline:
                heappop(queue)[-1]()
        finally:
            if queue:
                self._old.append(flow)
            else:
                del self._flows[flow]


_OF_LOOPS = WeakKeyDictionary[asyncio.AbstractEventLoop, Scheduler]()


def running_scheduler() -> Scheduler:
    """Returns the scheduler of the running event loop."""
    loop = asyncio.get_running_loop()
    if (scheduler := _OF_LOOPS.get(loop)) is None:
        scheduler = _OF_LOOPS[loop] = Scheduler(loop)
    return scheduler


# -- tasks


async def checkpoint() -> None:
    """Waits if this loop iteration has no time left. For tasks that wake in thousands, and for long loops."""
    scheduler = running_scheduler()
    if not scheduler.has_time():
        await Ticket(scheduler, client.get()).release()


def throttle[T](coroutine: Coroutine[Any, Any, T], host: str = "") -> Coroutine[Any, Any, T]:
    """Wraps the coroutine of a task, so that it passes a checkpoint whenever it starts or resumes.

    Its flow is the current client at `host`. Errors and cancellations wait like results. The coroutine starts
    even if the task is cancelled earlier, so that it can clean up.
    """
    return _Throttled(coroutine, host)


class Ticket(asyncio.Future[None]):
    """One task awaits it until it is released or cancelled, and then has a place in the queue of `flow`.

    The scheduler resumes the task itself, and so measures the task's time. After an ordinary future, the
    event loop would resume each of thousands of tasks only for it to queue.
    """

    __slots__ = ("_context", "_flow", "_is_released", "_resume", "_scheduler")

    def __init__(self, scheduler: Scheduler, flow: Hashable) -> None:
        super().__init__()
        self._scheduler = scheduler
        self._flow = flow
        self._is_released = False
        self._resume: Callable[[Any], object] | None = None

    def release(self) -> Self:
        """Queues the task, now or as soon as it waits. Further calls do nothing."""
        if not self._is_released and self._resume is not None:
            self._scheduler.defer(self._finish, self._flow)
        self._is_released = True
        return self

    @override
    def cancel(self, msg: Any = None) -> bool:
        _ = self.release()
        return super().cancel(msg)

    @override
    def add_done_callback(
        self, resume: Callable[[Any], object], /, *, context: Context | None = None
    ) -> None:
        self._resume = resume
        self._context = copy_context() if context is None else context
        if self._is_released:
            self._scheduler.defer(self._finish, self._flow)

    def _finish(self) -> None:
        resume, self._resume = self._resume, None  # it refers to the task, which would form a cycle
        assert resume is not None
        if not self.cancelled():
            self.set_result(None)
        self._context.run(resume, self)


class _Throttled[T](Coroutine[Any, Any, T]):
    __slots__ = ("_error", "_has_begun", "_has_waited", "_host", "_scheduler", "cr_await")

    def __init__(self, coroutine: Coroutine[Any, Any, T], host: str) -> None:
        self._scheduler = running_scheduler()
        self._host = host
        self.cr_await = coroutine
        """Has the same name as in Python's coroutines, where lists of tasks look for it."""
        self._error: BaseException | None = None
        """The error to raise in the coroutine when it resumes."""
        self._has_begun = self._has_waited = False

    @override
    def send(self, _value: None = None, /) -> Any:
        if not self._has_waited and not self._scheduler.has_time():
            self._has_waited = True
            return next(Ticket(self._scheduler, (self._host, client.get())).release().__await__())
        try:
            if self._error is None:
                return self.cr_await.send(None)
            if self._has_begun:
                return self.cr_await.throw(self._error)
            _cancel_again()  # only a cancellation can arrive this early
            return self.cr_await.send(None)
        finally:
            self._has_begun = True
            self._has_waited = False
            self._error = None

    __next__ = send

    @override
    def throw(self, error: Any, _value: Any = None, _trace: Any = None, /) -> Any:
        self._error = error
        del error  # its traceback will refer to this frame, which would form a cycle
        return self.send()

    @override
    def close(self) -> None:
        self.cr_await.close()

    @override
    def __await__(self) -> Any:
        return self


def _cancel_again() -> None:
    if (task := asyncio.current_task()) is not None:
        task.uncancel()
        task.cancel()


class FairSemaphore:
    """A semaphore whose queue one client cannot fill: it competes with at most `of_client` requests."""

    def __init__(self, slots: int, *, of_client: int | None = None) -> None:
        self._of_client = of_client or slots
        self._shared = asyncio.Semaphore(slots)
        self._by_client = WeakValueDictionary[Hashable, asyncio.Semaphore]()

    @asynccontextmanager
    async def slot(self, key: Hashable | None = None) -> AsyncIterator[None]:
        """Holds a slot during the block, for the client `key` or else the current one.

        Computations within the block run before the client's other ones (priority inheritance).
        """
        key = client.get() if key is None else key
        async with (
            self._by_client.setdefault(key, asyncio.Semaphore(self._of_client)),
            self._shared,
        ):
            held_before = _holds_semaphore.get()
            _holds_semaphore.set(True)
            try:
                yield
            finally:
                _holds_semaphore.set(held_before)


# -- computations in batches


async def run_steps[T](steps: Steps[T], *, internal: bool = False) -> T:
    """Runs `steps` for the current client and returns the result. Short work does not suspend the caller.

    Raises the errors of the steps, `OverBudgetError` after `budget_s`, and `BusyError` if too many
    computations are queued. Neither limit applies to `internal` work, which the agent has to complete.
    """
    scheduler = running_scheduler()
    try:
        _advance(steps, scheduler.clock, scheduler.first_run_s())
    except StopIteration as done:
        value: T = done.value
        return value
    result = queue_steps(steps, internal=internal)
    try:
        return await result
    finally:
        result.cancel()  # stops the computation if the caller was closed
        del result  # an error refers to this frame, which would form a cycle


async def run_in_background[T](steps: Steps[T]) -> T:
    """Runs `steps` with a checkpoint after each. It may take seconds, and no computation queues behind it."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            value: T = done.value
            return value
        await checkpoint()


def start_steps[T](steps: Steps[T], *, internal: bool = False) -> asyncio.Future[T]:
    """Does the same as `run_steps`, but returns a future. Cancelling it stops the computation."""
    scheduler = running_scheduler()
    try:
        _advance(steps, scheduler.clock, scheduler.first_run_s())
    except StopIteration as done:
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        result.set_result(done.value)
        return result
    return queue_steps(steps, internal=internal)


def queue_steps[T](steps: Steps[T], *, internal: bool = False) -> asyncio.Future[T]:
    """Does the same as `start_steps`, but runs no step before it returns."""
    scheduler = running_scheduler()
    flow = (_Computation, None if internal else client.get())
    is_full = (
        scheduler.computations >= WAITING_MAX or scheduler.queued(flow) >= WAITING_OF_CLIENT_MAX
    )
    if is_full and not internal:
        steps.close()
        raise BusyError
    return _Computation(scheduler, steps, flow, math.inf if internal else budget_s.get()).result


@contextmanager
def unlimited() -> Iterator[None]:
    """Lifts `budget_s` for work that is done once for many requests."""
    previous = budget_s.set(math.inf)
    try:
        yield
    finally:
        budget_s.reset(previous)


def _advance(steps: Steps[Any], clock: Callable[[], float], seconds: float) -> None:
    """Runs steps for `seconds`, and at least one. Raises `StopIteration` at their end."""
    until = clock() + seconds
    next(steps)
    while clock() < until:
        next(steps)


class _Computation[T]:
    """Steps that queue themselves again after each quantum, until `result` is done."""

    def __init__(
        self, scheduler: Scheduler, steps: Steps[T], flow: Hashable, limit_s: float
    ) -> None:
        self.result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._scheduler = scheduler
        self._steps = steps
        self._flow = flow
        self._limit_s = limit_s
        self._context = copy_context()
        self._created = scheduler.clock()
        self._used_s = 0.0
        self._enqueue()

    def _enqueue(self) -> None:
        rank = 0.0 if _holds_semaphore.get() else min(self._used_s, LONG_S)
        self._scheduler.computations += 1
        self._scheduler.defer(
            partial(self._context.run, self._run), self._flow, (rank, self._created)
        )

    def _run(self) -> None:
        self._scheduler.computations -= 1
        if self._used_s > self._limit_s and not self.result.done():
            self.result.set_exception(OverBudgetError(f"({self._limit_s:g} s)"))
        if self.result.done():
            self._steps.close()
            return
        started = self._scheduler.clock()
        try:
            _advance(self._steps, self._scheduler.clock, QUANTUM_S)
        except StopIteration as done:
            self.result.set_result(done.value)
        except Exception as error:  # noqa: BLE001 - raised again in the caller
            self.result.set_exception(error)
            del self.result  # the error refers to this frame, which would form a cycle
        else:
            self._used_s += self._scheduler.clock() - started
            self._enqueue()
