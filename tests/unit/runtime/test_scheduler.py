"""Computations in batches share the event loop, on a clock that only their steps advance."""

import asyncio
import gc
import weakref
from contextlib import suppress

import pytest

from proconsul.domain.errors import OverBudgetError
from proconsul.runtime import scheduler
from proconsul.runtime.clients import BusyError, caller, client
from proconsul.runtime.scheduler import (
    SLICE_S,
    FairSemaphore,
    budget_s,
    checkpoint,
    run_steps,
    running_scheduler,
    start_steps,
)
from proconsul.util.steps import Steps
from tests.support.event_loops import on_both_loops

STEP_S = 1 / 4096


class Load:
    """Starts computations, and records whose steps ran."""

    def __init__(self) -> None:
        self.order: list[str] = []
        running_scheduler().clock = lambda: len(self.order) * STEP_S

    def steps(self, name: str, count: int) -> Steps[str]:
        for _ in range(count):
            self.order.append(name)
            yield
        return name

    def start(self, owner: str, count: int, name: str = "") -> asyncio.Future[str]:
        client.set(owner)
        return start_steps(self.steps(name or owner, count))


@pytest.fixture
async def load() -> Load:
    return Load()


@on_both_loops
async def test_short_work_does_not_wait_even_on_a_busy_loop(load: Load) -> None:
    for _ in range(50):
        load.start("greedy", 1000)
    assert load.start("modest", 1).done()


@on_both_loops
async def test_new_work_uses_the_rest_of_the_allowance_only_while_nothing_waits(load: Load) -> None:
    steps = int(SLICE_S / 2 / STEP_S)
    assert running_scheduler().has_time()
    assert load.start("alone", steps).done()
    running_scheduler().defer(lambda: None, "other")
    assert not load.start("second", steps - 1).done()


@on_both_loops
async def test_new_work_does_not_exceed_the_allowance(load: Load) -> None:
    assert running_scheduler().has_time()
    load.start("greedy", 1000)
    assert len(load.order) * STEP_S <= SLICE_S + STEP_S


@on_both_loops
async def test_a_loop_iteration_runs_one_slice_however_much_is_queued(load: Load) -> None:
    results = asyncio.gather(*(load.start(str(number % 20), 30) for number in range(100)))
    while not results.done():
        before = len(load.order)
        await asyncio.sleep(0)
        assert (len(load.order) - before) * STEP_S <= 1.5 * SLICE_S


@on_both_loops
async def test_clients_get_equal_time_however_many_requests_they_have(load: Load) -> None:
    for _ in range(20):
        load.start("greedy", 1000)
    await load.start("modest", 1000)
    assert 900 < load.order.count("greedy") < 1100


@on_both_loops
async def test_long_work_of_a_client_runs_in_order_and_its_short_work_overtakes(load: Load) -> None:
    first, second, _ = (load.start("client", 1000, name) for name in "abc")
    await first
    assert load.order.count("c") < 100
    await load.start("client", 20)
    assert not second.done()


@on_both_loops
async def test_the_holder_of_a_semaphore_overtakes_the_long_work_of_its_client(load: Load) -> None:
    earlier = load.start("client", 1000)
    async with FairSemaphore(1).slot():
        await load.start("client", 1000)
    assert not earlier.done()


@on_both_loops
async def test_a_stream_of_new_clients_does_not_starve_an_old_one(load: Load) -> None:
    old = load.start("old", 100)
    for iteration in range(100):
        for number in range(10):
            running_scheduler().defer(lambda: load.order.extend(["new"] * 50), (iteration, number))
        await asyncio.sleep(0)
    assert old.done()


@on_both_loops
async def test_only_the_work_of_requests_has_a_time_limit(load: Load) -> None:
    budget_s.set(100 * STEP_S)
    with pytest.raises(OverBudgetError):
        await load.start("client", 1000)
    assert len(load.order) < 110
    await run_steps(load.steps("agent", 1000), internal=True)


@on_both_loops
async def test_the_queue_is_limited_for_each_client_and_in_total(load: Load) -> None:
    for owner in range(scheduler.WAITING_MAX // scheduler.WAITING_OF_CLIENT_MAX):
        for _ in range(scheduler.WAITING_OF_CLIENT_MAX):
            load.start(str(owner), 10)
        with pytest.raises(BusyError):
            load.start(str(owner), 10)
    with pytest.raises(BusyError):
        load.start("late", 10)
    await run_steps(load.steps("agent", 10), internal=True)


@on_both_loops
async def test_cancelled_work_stops(load: Load) -> None:
    load.start("cancelled", 1000).cancel()
    await load.start("other", 100)
    assert load.order.count("cancelled") < 5
    assert running_scheduler().computations == 0


@on_both_loops
async def test_a_failing_callback_does_not_stop_the_others(load: Load) -> None:
    errors: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
    running_scheduler().defer(lambda: 1 / 0, "client")
    await load.start("client", 100)
    assert len(errors) == 1


@on_both_loops
async def test_a_task_that_is_cancelled_at_a_checkpoint_sees_it(load: Load) -> None:
    async def spin() -> None:
        while True:
            load.order.append("spin")
            await checkpoint()

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(spin(), 0.01)


@on_both_loops
async def test_an_error_reaches_the_caller_and_frees_the_data(load: Load) -> None:
    def failing(rows: set[int]) -> Steps[None]:
        yield from load.steps("client", 100)
        raise ValueError(len(rows))

    rows = {1}
    kept = weakref.ref(rows)
    steps = failing(rows)
    del rows
    gc.disable()
    try:
        with suppress(ValueError):
            await run_steps(steps)
            pytest.fail("the error was lost")
        await asyncio.sleep(0)
        assert kept() is None
    finally:
        gc.enable()


def test_callers_are_distinguished_by_tokens_only_where_tokens_have_a_meaning() -> None:
    assert caller("1.1.1.1", "made up", acls=False) == caller("1.1.1.1", "", acls=False)
    assert caller("1.1.1.1", "a", acls=True) != caller("1.1.1.1", "b", acls=True)
    assert caller("1.1.1.1", "a", acls=True) != caller("1.1.1.2", "a", acls=True)


def test_all_callers_without_a_token_are_one_where_acls_are_enabled() -> None:
    assert caller("1.1.1.1", "", acls=True) == caller("1.1.1.2", "", acls=True)
    assert caller("1.1.1.1", "", acls=True) == caller("1.1.1.2", "anonymous", acls=True)
