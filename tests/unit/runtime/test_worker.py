"""A worker runs blocking calls in order on a thread."""

import asyncio
import threading
from functools import partial

import pytest

from proconsul.runtime.workers import WorkerPool


async def test_calls_keep_their_order_while_threads_end_and_start() -> None:
    worker = WorkerPool("test", idle_s=0)
    seen: list[int] = []
    for number in range(500):
        worker.post(partial(seen.append, number))
        await asyncio.sleep(0)
    await worker.drain()
    assert seen == list(range(500))


async def test_an_error_reaches_the_caller_and_the_thread_continues() -> None:
    worker = WorkerPool("test", idle_s=5)
    thread = await worker.run(threading.current_thread)
    with pytest.raises(ZeroDivisionError):
        await worker.run(lambda: 1 / 0)
    assert await worker.run(threading.current_thread) is thread
