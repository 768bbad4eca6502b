"""Runs blocking calls and slow computations on threads.

Unlike those of `ThreadPoolExecutor`, the threads exit when they are idle, and a call that hangs on a disk or
in a library does not keep the process from stopping. Short file operations simply use `asyncio.to_thread`.

At most two threads compute concurrently, since each system call of an event loop may wait a millisecond for
the GIL.
"""

import asyncio
import importlib
import math
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import cache, partial
from queue import Empty, SimpleQueue
from types import ModuleType
from typing import Any, override
from weakref import WeakKeyDictionary

from proconsul.runtime.clients import PoolFullError
from proconsul.runtime.scheduler import FairSemaphore

IDLE_S = 30.0
"""A thread exits after this time without calls. Starting one costs a fifth of a small write."""
COMPUTING_MAX = 2
"""The threads of `compute`. Each busy one competes with the event loops for the GIL."""


class WorkerPool(Executor):
    """Runs calls in the order of their arrival, on at most `threads` threads."""

    def __init__(
        self, name: str, threads: int = 1, *, calls_max: float = math.inf, idle_s: float = IDLE_S
    ) -> None:
        """`calls_max` limits the calls in flight. Omit it only if the callers are limited already."""
        self._calls_max = calls_max
        self._name = name
        self._threads_max = threads
        self._idle_s = idle_s
        self._calls: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._lock = threading.Lock()
        """Protects the two counts."""
        self._threads = 0
        self._in_flight = 0
        """The calls that are queued or running, including those whose callers were cancelled."""

    def post(self, call: Callable[[], object]) -> None:
        """Queues `call`, which must not raise. Raises `BusyError` beyond `calls_max`."""
        with self._lock:
            if self._in_flight >= self._calls_max:
                raise PoolFullError(f"{self._in_flight} earlier calls have not been answered")
            if self._threads <= self._in_flight and self._threads < self._threads_max:
                threading.Thread(target=self._work, name=self._name, daemon=True).start()
                self._threads += 1
            self._in_flight += 1
            self._calls.put(call)

    @override
    def submit[**P, T](
        self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Future[T]:
        result: Future[T] = Future()
        self.post(partial(_report, partial(call, *args, **kwargs), result))
        return result

    def run[*Ts, T](self, call: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        """Returns a future of `call(*args)`. Cancelling it drops the call, unless that has started."""
        return asyncio.get_running_loop().run_in_executor(self, call, *args)

    async def drain(self) -> None:
        """Waits until all earlier calls have returned. Only for pools with one thread."""
        if self._threads:
            await self.run(lambda: None)

    def _work(self) -> None:
        while True:
            try:
                self._calls.get(timeout=self._idle_s)()
            except Empty:
                with self._lock:
                    if self._calls.empty():
                        self._threads -= 1
                        return
            else:
                with self._lock:
                    self._in_flight -= 1


def _report(call: Callable[[], object], result: Future[Any]) -> None:
    if not result.set_running_or_notify_cancel():
        return
    try:
        result.set_result(call())
    except BaseException as error:  # noqa: BLE001, ASYNC103 - raised again where it is awaited
        # asyncio's futures refuse `StopIteration`, and a panic of a Rust extension is no `Exception`.
        is_usual = isinstance(error, Exception) and not isinstance(error, StopIteration)
        result.set_exception(error if is_usual else RuntimeError(repr(error)))
        del result  # the error refers to this frame, which would form a cycle


_OF_LOOPS = WeakKeyDictionary[asyncio.AbstractEventLoop, tuple[WorkerPool, FairSemaphore]]()


async def compute[*Ts, T](call: Callable[[*Ts], T], *args: *Ts) -> T:
    """Returns or raises what `call(*args)` does on a thread. Each client runs one call at a time.

    It is for plain functions that may take tens of milliseconds or more, such as parsing a large policy. The
    call must not touch data that the event loop changes. One long call into C still holds the GIL.
    """
    loop = asyncio.get_running_loop()
    if loop not in _OF_LOOPS:
        slots = FairSemaphore(COMPUTING_MAX, of_client=1)
        _OF_LOOPS[loop] = WorkerPool("compute", COMPUTING_MAX), slots
    pool, slots = _OF_LOOPS[loop]
    is_running = False

    async def in_slot() -> T:
        nonlocal is_running
        async with slots.slot():
            is_running = True
            return await pool.run(call, *args)

    # A thread cannot be interrupted, so a running call keeps its slot when the caller is cancelled.
    task = loop.create_task(in_slot())
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
    try:
        await asyncio.wait([task])
        return task.result()
    finally:
        if not is_running:
            task.cancel()
        del task  # an error refers to this frame, which would form a cycle


async def load(name: str) -> ModuleType:
    """Imports a large module on a thread, because that takes 0.1 s or more. Raises `ImportError`.

    Afterwards, the first use of a `lazy import` of it costs nothing. A small module needs only that import.
    """
    module = _start_import(name)
    try:
        return (
            module.result() if module.done() else await asyncio.shield(asyncio.wrap_future(module))
        )
    except Exception:
        _start_import.cache_clear()  # the next caller tries again, since the cause may pass
        raise


@cache
def _start_import(name: str) -> Future[ModuleType]:
    return WorkerPool(f"import {name}", idle_s=0).submit(importlib.import_module, name)
