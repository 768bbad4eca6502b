"""Steps on worker threads, in turns with the event loop."""

from __future__ import annotations

import asyncio
import threading
import time

import pytest

from proconsul.runtime import worker_steps
from proconsul.runtime.worker_steps import finished_on_worker
from proconsul.util.steps import Steps


def test_the_loop_runs_during_a_long_step() -> None:
    async def scenario() -> bool:
        loop, answered = asyncio.get_running_loop(), threading.Event()

        def steps() -> Steps[bool]:
            yield
            loop.call_soon_threadsafe(answered.set)
            return answered.wait(10)

        return await finished_on_worker(steps())

    assert asyncio.run(scenario())


def test_the_worker_waits_for_the_loop_after_a_slice() -> None:
    order: list[str] = []

    async def scenario() -> None:
        loop = asyncio.get_running_loop()

        def steps() -> Steps[None]:
            loop.call_soon_threadsafe(order.append, "the loop")
            until = time.monotonic() + worker_steps.SLICE_S
            while time.monotonic() < until:
                pass
            yield
            order.append("the next slice")

        await finished_on_worker(steps())

    asyncio.run(scenario())
    assert order == ["the loop", "the next slice"]


def test_an_error_reaches_the_caller() -> None:
    def steps() -> Steps[None]:
        yield
        raise OSError("the disk failed")

    with pytest.raises(OSError, match="the disk failed"):
        asyncio.run(finished_on_worker(steps()))
