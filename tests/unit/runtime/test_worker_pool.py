"""Threads for blocking calls: results, errors, and calls that nobody waits for any more."""

import asyncio
import threading

import pytest

from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.workers import WorkerPool, compute


async def test_results_and_errors_come_back() -> None:
    threads = WorkerPool("test", 1)
    assert await threads.run(lambda: 42) == 42
    with pytest.raises(ZeroDivisionError):
        await threads.run(lambda: 1 // 0)
    assert await threads.run(lambda: 43) == 43


async def test_an_abandoned_call_counts_until_it_returns() -> None:
    release = threading.Event()
    threads = WorkerPool("test", calls_max=1)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await threads.run(release.wait)
    with pytest.raises(BusyError, match="1 earlier call"):
        await threads.run(lambda: 1)
    release.set()
    async with asyncio.timeout(10):
        while True:
            try:
                assert await threads.run(lambda: 2) == 2
                return
            except BusyError:
                await asyncio.sleep(0.01)


@pytest.mark.ci
async def test_the_loop_ends_without_its_threads() -> None:
    release = threading.Event()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await WorkerPool("abandoned", 1, idle_s=0).run(release.wait)
    (thread,) = (each for each in threading.enumerate() if each.name == "abandoned")
    release.set()
    thread.join(10)
    assert not thread.is_alive()


async def test_a_client_that_abandons_its_computations_does_not_occupy_all_threads() -> None:
    def hang() -> None:
        started.append(True)
        release.wait()

    started = list[bool]()
    release = threading.Event()
    client.set("greedy")
    for _ in range(5):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(compute(hang), 0.02)
    client.set("other")
    assert await compute(abs, -1) == 1
    release.set()
    client.set("greedy")
    await compute(abs, -1)
    assert len(started) <= 1


class Panic(BaseException):
    """Like the `PanicException` of extensions in Rust."""


@pytest.mark.parametrize("kind", [StopIteration, Panic])
async def test_an_unusual_error_costs_neither_a_thread_nor_a_slot(
    kind: type[BaseException],
) -> None:
    def fail() -> None:
        raise kind

    async with asyncio.timeout(10):
        for _ in range(3):
            with pytest.raises(RuntimeError, match=kind.__name__):
                await compute(fail)
        assert await compute(abs, -1) == 1
