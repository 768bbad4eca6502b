"""Runs routines for `AsyncClient`, in the caller's task and in background tasks."""

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, override

from proconsul.client.call import ApiCall
from proconsul.client.errors import ApiError, ClientClosedError
from proconsul.runtime.scope import TaskScope
lazy from proconsul.client.recipes.lock import Contender, HeldLock
lazy from proconsul.client.recipes.registration import Registrant
lazy from proconsul.client.recipes.routine import Routine
lazy from proconsul.client.recipes.watch import Watcher

if TYPE_CHECKING:
    from proconsul.client.asynchronous import AsyncClient


class _LossEvent(threading.Event):
    """An event for which only other threads may wait, because the loop's own thread has to set it."""

    def __init__(self) -> None:
        super().__init__()
        self._loop_thread = threading.get_ident()

    @override
    def wait(self, timeout: float | None = None) -> bool:
        if threading.get_ident() == self._loop_thread:
            raise RuntimeError(
                "lost.wait() would block the event loop that renews the lock:"
                " use `await asyncio.Future()`, which a loss cancels"
            )
        return super().wait(timeout)


def now() -> float:
    """Returns the time of the running loop, by which routines also sleep."""
    return asyncio.get_running_loop().time()


async def run_routine[T](client: AsyncClient, routine: Routine[T]) -> T:
    """Returns the result of a routine."""
    outcome: object = None
    while True:
        try:
            step = (
                routine.throw(outcome) if isinstance(outcome, ApiError) else routine.send(outcome)
            )
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            outcome = await (
                client.send(step) if isinstance(step, ApiCall) else asyncio.sleep(step)
            )
        except ApiError as error:
            outcome = error


async def _clean_up(client: AsyncClient, routine: Routine[None]) -> None:
    """Runs a routine to its end even if the caller is cancelled again, as anyio does at each await."""
    await asyncio.shield(run_routine(client, routine))


async def changes[T](client: AsyncClient, watcher: Watcher[T]) -> AsyncGenerator[T]:
    """Yields each new result until the client is closed."""
    while True:
        try:
            result = await run_routine(client, watcher.next_change())
        except ClientClosedError:
            return
        yield result


@asynccontextmanager
async def holding(client: AsyncClient, contender: Contender) -> AsyncIterator[HeldLock]:
    """Holds a lock during the block. Its loss cancels the block, and raises `LockLostError`."""
    process = os.getpid()
    loop = asyncio.get_running_loop()
    lost = asyncio.Event()
    contender.on_lost.insert(0, lambda: loop.call_soon_threadsafe(lost.set))
    block = asyncio.timeout(None)

    async def cancel_block() -> None:
        await lost.wait()
        block.reschedule(0)

    try:
        held = await run_routine(client, contender.acquire())
        held.lost = _LossEvent()
        try:
            async with block, TaskScope(f"lock {held.key}") as scope:
                _ = scope.spawn("cancel", cancel_block())
                for guard in contender.guards(held):
                    _ = scope.spawn("guard", run_routine(client, guard))
                yield held
        except TimeoutError:
            if not block.expired():
                raise
    finally:
        if os.getpid() == process:
            await _clean_up(client, contender.release())
    if os.getpid() == process:
        held.check()


@asynccontextmanager
async def registered(client: AsyncClient, registrant: Registrant) -> AsyncIterator[str]:
    """Keeps a service registered during the block, and yields its ID."""
    process = os.getpid()
    try:
        await run_routine(client, registrant.start())
        async with TaskScope(f"service {registrant.id}") as scope:
            _ = scope.spawn("heartbeat", run_routine(client, registrant.keep_alive()))
            yield registrant.id
    finally:
        if os.getpid() == process:
            await _clean_up(client, registrant.deregister())
