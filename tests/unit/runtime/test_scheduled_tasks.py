"""Tasks that become ready together share the time of a loop iteration."""

import asyncio
import gc
import weakref
from collections import Counter
from typing import Any

import pytest

from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import SLICE_S, running_scheduler, throttle
from proconsul.telemetry import profiling

STEP_S = 0.001
STEPS_MAX = 2 * SLICE_S / STEP_S + 1


class Tasks:
    """Throttled tasks whose steps advance a clock, and note their client and their loop iteration."""

    def __init__(self) -> None:
        self.now = 0.0
        self.iteration = 0
        running_scheduler().clock = lambda: self.now
        self.gate = asyncio.Event()
        self.steps: list[tuple[str, int]] = []
        self._count_iteration()

    def _count_iteration(self) -> None:
        self.iteration += 1
        asyncio.get_running_loop().call_soon(self._count_iteration)

    async def _work(self, name: str, step_s: float) -> str:
        self.now += step_s
        self.steps.append((name, self.iteration))
        try:
            await self.gate.wait()
        finally:
            self.now += step_s
            self.steps.append((name, self.iteration))
        return name

    def start(self, count: int, name: str = "a", step_s: float = STEP_S) -> list[asyncio.Task[str]]:
        client.set(name)
        return [asyncio.create_task(throttle(self._work(name, step_s))) for _ in range(count)]

    async def until_steps(self, count: int) -> None:
        while len(self.steps) < count:  # noqa: ASYNC110 - it counts iterations
            await asyncio.sleep(0)

    def most_per_iteration(self) -> int:
        return max(Counter(iteration for _, iteration in self.steps).values())


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_tasks_that_begin_and_end_together_run_a_few_in_each_loop_iteration(
    is_cancelled: bool,
) -> None:
    tasks = Tasks()
    started = tasks.start(100)
    await tasks.until_steps(100)
    for task in started if is_cancelled else ():
        task.cancel()
    tasks.gate.set()
    await asyncio.wait(started)
    assert {task.cancelled() for task in started} == {is_cancelled}
    assert len(tasks.steps) == 200
    assert tasks.most_per_iteration() <= STEPS_MAX


async def test_a_host_does_not_wait_behind_another_one_although_both_are_one_client() -> None:
    tasks = Tasks()
    tasks.gate.set()
    hosts = ["greedy"] * 100 + ["modest"]
    await asyncio.gather(*(throttle(tasks._work(host, STEP_S), host) for host in hosts))
    assert [name for name, _ in tasks.steps].index("modest") < 20


async def test_short_steps_do_not_wait() -> None:
    tasks = Tasks()
    tasks.gate.set()
    await asyncio.wait(tasks.start(50, step_s=0.00001))
    assert tasks.most_per_iteration() == 100


async def test_a_client_with_one_task_overtakes_a_client_with_a_hundred() -> None:
    tasks = Tasks()
    started = tasks.start(100, "many") + tasks.start(1, "one")
    await tasks.until_steps(10)
    assert "one" in dict(tasks.steps)
    tasks.gate.set()
    await asyncio.wait(started)


@pytest.mark.parametrize("iterations_before", [0, 1, 2, 5])
async def test_a_task_that_is_cancelled_before_it_began_still_cleans_up(
    iterations_before: int,
) -> None:
    tasks = Tasks()
    started = tasks.start(50)
    for _ in range(iterations_before):
        await asyncio.sleep(0)
    for task in started:
        task.cancel()
    await asyncio.wait(started)
    assert all(task.cancelled() and task.cancelling() == 1 for task in started)
    assert len(tasks.steps) == 100
    assert tasks.most_per_iteration() <= 2 * STEPS_MAX


async def test_an_error_reaches_a_waiting_task_and_leaves_no_cycle() -> None:
    class OwnError(Exception):
        pass

    async def waits(future: asyncio.Future[None]) -> Any:
        try:
            await future
        except OwnError as error:
            return weakref.ref(error)
        finally:
            del future
        return None

    gc.disable()
    try:
        tasks = Tasks()
        future = asyncio.get_running_loop().create_future()
        waiting = asyncio.create_task(throttle(waits(future)))
        await asyncio.sleep(0)
        tasks.gate.set()
        others = tasks.start(10)
        future.set_exception(OwnError())
        del future
        await asyncio.wait(others)
        assert (await waiting)() is None
    finally:
        gc.enable()


async def test_a_list_of_tasks_shows_where_a_throttled_task_waits() -> None:
    tasks = Tasks()
    (task,) = tasks.start(1)
    await tasks.until_steps(1)
    assert "_work" in str(dict(profiling.tasks())[task.get_name()])
