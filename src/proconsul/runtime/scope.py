"""Structured concurrency: all tasks are started here.

A `TaskScope` owns the tasks of one connection, one request or one agent. When it closes, all of them have
ended. A supervised loop has a name, and is restarted after an increasing delay when it raises.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from types import TracebackType
from typing import Any, Self

from proconsul.runtime.backoff import Backoff

log = logging.getLogger("proconsul.supervisor")

RESTART_DELAY_S_MIN = 0.1
RESTART_DELAY_S_MAX = 5.0


def task_count() -> int:
    """Returns the number of unfinished tasks on the running loop."""
    return len(asyncio.all_tasks())


class TaskScope:
    """`async with TaskScope("rpc") as scope: scope.spawn("reader", read())`.

    At the end of the block, running tasks are cancelled and awaited. If a task raises, this is logged with
    its name, and the other tasks continue. To handle the error, await the task that `spawn` returns.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self._tasks: set[asyncio.Task[Any]] = set()
        self._closed = False
        self._empty: asyncio.Event | None = None
        """Set when the last task ends, if somebody waits for that."""
        self.restarts: Counter[str] = Counter()
        """The number of restarts of supervised loops, by name."""

    def __len__(self) -> int:
        return len(self._tasks)

    @property
    def closed(self) -> bool:
        """True if the scope accepts no more tasks."""
        return self._closed

    def spawn(self, name: str, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Runs `work` until it ends or the scope closes."""
        if self._closed:
            work.close()
            raise RuntimeError(f"scope {self.name!r} is closed, cannot spawn {name!r}")
        task = asyncio.get_running_loop().create_task(work, name=f"{self.name}/{name}")
        self._tasks.add(task)
        task.add_done_callback(self._done)
        return task

    def supervise(self, name: str, loop: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Runs `loop()`. When it raises, logs that and runs it again after 0.1 s, doubling up to 5 s.

        A loop that returns is finished and is not restarted.
        """
        return self.spawn(name, self._supervised(name, loop))

    async def _supervised(self, name: str, loop: Callable[[], Awaitable[None]]) -> None:
        backoff = Backoff(RESTART_DELAY_S_MIN, RESTART_DELAY_S_MAX, jitter=0)
        clock = asyncio.get_running_loop().time
        while True:
            started = clock()
            try:
                await loop()
                return
            except Exception:
                if clock() - started > RESTART_DELAY_S_MAX:
                    backoff.reset()
                delay = backoff.fail()
                log.exception("loop %s/%s failed, restarting in %.1f s", self.name, name, delay)
            self.restarts[name] += 1
            await asyncio.sleep(delay)

    def _done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if self._empty is not None and not self._tasks:
            self._empty.set()
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("task %s failed: %r", task.get_name(), error, exc_info=error)

    async def join(self, timeout_s: float) -> None:
        """Waits until all tasks have ended normally, at most for `timeout_s`."""
        if self._tasks:
            self._empty = asyncio.Event()  # `asyncio.wait` would take long for thousands of tasks
            with suppress(TimeoutError):
                await asyncio.wait_for(self._empty.wait(), timeout_s)

    async def aclose(self) -> None:
        """Cancels every task and waits until all have ended."""
        self._closed = True
        current = asyncio.current_task()
        while pending := [task for task in self._tasks if task is not current]:
            for task in pending:
                task.cancel()
            await asyncio.wait(pending)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.aclose()


async def run_concurrently[T](name: str, calls: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Runs the calls in a scope called `name`, and returns their results in order."""
    async with TaskScope(name) as scope:
        tasks = [scope.spawn(str(index), call) for index, call in enumerate(calls)]
        return [await task for task in tasks]


async def gather_in_order(*calls: Awaitable[Any]) -> list[Any]:
    """Awaits all calls concurrently. If several fail, raises the error of the first in the list."""
    results = await asyncio.gather(*calls, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return results
