"""Completes writes whose callers have gone, as the goroutines of Consul do.

A write often has steps after its commit, such as starting the timer of a session. A caller that resets its
connection must not be able to skip them. The dispatchers use this module, so handlers need no shields.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable
from contextvars import ContextVar
from functools import partial

from proconsul.domain.errors import OutcomeUnknownError
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.supervisor")

ABANDONED_MAX = 256
"""While a client has abandoned this many running writes, its new ones wait. Abandoned writes no longer count
against the limits of connections and streams."""

_is_in_write: ContextVar[bool] = ContextVar("is_in_write", default=False)


class WriteShield:
    """Runs each write in a task that only `aclose` cancels."""

    def __init__(self) -> None:
        self._scope = TaskScope("writes")
        self._abandoned: dict[Hashable, int] = {}
        """The number of running writes without a caller, for each client that has any."""
        self._abandoned_ended = Signal()

    async def run[T](self, write: Callable[[], Awaitable[T]], owner: Hashable, host: str = "") -> T:
        """Returns or raises what `write()` does, for the client `owner` at the address `host`.

        A cancelled caller ends immediately, and `write` then runs either to its end or not at all.
        Raises `OutcomeUnknownError` if `aclose` interrupts it.
        """
        # A nested write must not wait, because it could deadlock with the write that started it.
        while self._abandoned.get(owner, 0) >= ABANDONED_MAX and not _is_in_write.get():
            await self._abandoned_ended.wait(None)
        if self._scope.closed:
            return await write()
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        task = self._scope.spawn("write", throttle(_complete(write, result), host))
        try:
            return await result
        except asyncio.CancelledError:
            self._abandoned[owner] = self._abandoned.get(owner, 0) + 1
            task.add_done_callback(partial(self._release, owner))
            raise
        finally:
            del result  # an error refers to this frame, which would form a cycle

    def _release(self, owner: Hashable, _task: object) -> None:
        if others := self._abandoned.pop(owner) - 1:
            self._abandoned[owner] = others
        if others == ABANDONED_MAX - 1:
            self._abandoned_ended.fire()

    async def aclose(self) -> None:
        """Cancels the running writes, because the agent stops. Later ones are not shielded."""
        await self._scope.aclose()


async def _complete[T](write: Callable[[], Awaitable[T]], result: asyncio.Future[T]) -> None:
    """Passes the outcome of the write to `result`, which is cancelled if the caller has gone."""
    _is_in_write.set(True)
    try:
        value = await write()
        if not result.done():
            result.set_result(value)
    except Exception as error:
        if not result.done():
            result.set_exception(error)
        elif isinstance(error, ProconsulError | TimeoutError):
            log.debug("an abandoned write failed: error=%s", type(error).__name__)
        else:
            raise
    finally:
        if not result.done():
            result.set_exception(OutcomeUnknownError("the agent is shutting down"))
        del result  # an error refers to this frame, which would form a cycle
