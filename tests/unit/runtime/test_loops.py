"""Work on another thread's event loop."""

import asyncio
import gc
import threading
import weakref
from contextlib import suppress

from proconsul.runtime.loops import EventLoop, LoopThread

TIMEOUT_S = 10.0


async def test_a_caller_that_is_cancelled_ends_though_the_work_ended_in_that_moment() -> None:
    """A leader once kept its routines running after it lost leadership, because both events coincided."""
    other = LoopThread("other")
    goes_on = threading.Event()
    has_ended = threading.Event()

    async def work() -> None:  # noqa: ASYNC124 - what runs on another loop is a coroutine
        goes_on.wait(TIMEOUT_S)
        asyncio.get_running_loop().call_soon(has_ended.set)
        raise ValueError("the change was refused")

    caller = asyncio.get_running_loop().create_task(other.run(work()))
    await asyncio.sleep(0)
    goes_on.set()
    assert has_ended.wait(TIMEOUT_S)  # this loop has not heard of it yet
    caller.cancel()
    await asyncio.wait([caller], timeout=TIMEOUT_S)
    assert caller.cancelled()
    await other.stop()


async def test_a_caller_that_is_cancelled_does_not_wait_for_a_loop_that_has_ended() -> None:
    async def work() -> None:  # noqa: ASYNC124 - what runs on another loop is a coroutine
        raise AssertionError("the loop never ran")

    ended = asyncio.new_event_loop()
    caller = asyncio.get_running_loop().create_task(EventLoop(ended).run(work()))
    await asyncio.sleep(0)
    ended.close()
    caller.cancel()
    await asyncio.wait([caller], timeout=TIMEOUT_S)
    assert caller.cancelled()


async def test_work_that_failed_is_freed_without_the_garbage_collector() -> None:
    held = weakref.WeakSet[asyncio.Event]()

    async def fail(value: asyncio.Event) -> None:
        held.add(value)
        await asyncio.sleep(0)
        raise ValueError("refused")

    gc.disable()
    try:
        thread = LoopThread("test")
        with suppress(ValueError):
            await thread.run(fail(asyncio.Event()))
        await thread.stop()
        assert not held
    finally:
        gc.enable()
