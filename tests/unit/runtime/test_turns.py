from __future__ import annotations

import asyncio
import gc
import itertools
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
import uvloop

from proconsul.runtime import scheduler as module
from proconsul.runtime.fair_slots import FairSlots
from proconsul.runtime.joint import Joint
from proconsul.runtime.scheduler import (
    RESTING_TURNS,
    SLICE_S,
    UNTIMED,
    WAITING_OF_CLIENT_MAX,
    BusyError,
    Crowd,
    OverBudgetError,
    Scheduler,
    TurnTime,
    budget_s,
    caller,
    client,
)
from proconsul.util.steps import Steps, chosen, mapped, run_to_completion


class Clock:
    """Time that passes only while steps run."""

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


def work(clock: Clock, steps: int, name: str = "", order: list[str] | None = None) -> Steps[str]:
    """Takes 1 ms a step."""
    for _ in range(steps):
        clock.now += 0.001
        if order is not None:
            order.append(name)
        yield
    return f"{name} is done"


async def run_as(scheduler: Scheduler, who: str, steps: Steps[str]) -> str:
    client.set(who)
    return await scheduler.run(steps)


def test_short_work_ends_without_waiting_for_the_loop() -> None:
    async def run() -> None:
        clock = Clock()
        coming = Scheduler(slice_s=0.002, clock=clock).run(work(clock, 1, "it"))
        with pytest.raises(StopIteration) as done:
            coming.send(None)
        assert done.value.value == "it is done"

    asyncio.run(run())


def test_short_work_does_not_wait_because_another_client_has_used_up_the_turn() -> None:
    def ends_at_once(scheduler: Scheduler, client_name: str, steps: Steps[str]) -> bool:
        client.set(client_name)
        return scheduler.begin(steps).done()

    def one_long_step(clock: Clock) -> Steps[str]:
        clock.now += 0.01
        yield from ()
        return ""

    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.004, clock=clock)
        assert ends_at_once(scheduler, "busy", one_long_step(clock))
        assert not ends_at_once(scheduler, "busy", work(clock, 1))
        assert ends_at_once(scheduler, "honest", work(clock, 1))
        assert not ends_at_once(scheduler, "third", work(clock, 2)), (
            "the spare time is limited, too"
        )

    asyncio.run(run())


def test_the_loop_goes_round_between_slices_however_much_is_asked_for() -> None:
    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        works = [
            asyncio.create_task(run_as(scheduler, f"c{i}", work(clock, 10))) for i in range(50)
        ]
        longest, before = 0.0, clock.now
        while not all(task.done() for task in works):
            await asyncio.sleep(0)
            longest, before = max(longest, clock.now - before), clock.now
        assert 0.002 <= longest <= 0.005
        assert clock.now == pytest.approx(0.5)

    asyncio.run(run())


def test_a_client_that_asks_for_much_waits_and_the_others_do_not() -> None:
    async def run() -> None:
        clock, order = Clock(), list[str]()
        scheduler = Scheduler(slice_s=0.001, clock=clock)
        greedy = [
            asyncio.create_task(run_as(scheduler, "greedy", work(clock, 100, "greedy", order)))
            for _ in range(20)
        ]
        await asyncio.sleep(0)
        await run_as(scheduler, "modest", work(clock, 10, "modest", order))
        assert order.count("greedy") <= 15
        for task in greedy:
            task.cancel()
        await asyncio.wait(greedy)
        await asyncio.sleep(0)
        for _ in range(30):
            await asyncio.sleep(0)
        assert len(scheduler) == 0

    asyncio.run(run())


def test_short_work_overtakes_long_work_of_the_same_client() -> None:
    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.001, clock=clock)
        long = asyncio.create_task(run_as(scheduler, "one", work(clock, 1000)))
        for _ in range(20):
            await asyncio.sleep(0)
        started = clock.now
        await run_as(scheduler, "one", work(clock, 5))
        assert clock.now - started < 0.012
        assert not long.done()
        await long

    asyncio.run(run())


def test_short_work_does_not_wait_for_a_whole_slice_of_each_client_that_began_before_it() -> None:
    def fine_work(clock: Clock, steps: int) -> Steps[str]:
        for _ in range(steps):
            clock.now += 0.0001
            yield
        return ""

    async def run() -> None:
        clock, others = Clock(), list[asyncio.Future[str]]()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        for number in range(100):
            client.set(number)
            others.append(scheduler.begin(fine_work(clock, 50)))
        await run_as(scheduler, "ping", fine_work(clock, 1))
        assert clock.now < 0.04, "whole slices would take 0.2 s"
        await asyncio.wait(others)

    asyncio.run(run())


def test_work_within_a_shared_slot_overtakes_the_long_work_of_its_client() -> None:
    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        earlier = [scheduler.begin(work(clock, 100)) for _ in range(20)]
        async with FairSlots(1).slot():
            await scheduler.run(work(clock, 30))
        assert clock.now < 0.1
        await scheduler.run(work(clock, 30))
        assert all(other.done() for other in earlier), "without the slot, it waits again"

    asyncio.run(run())


def test_short_work_need_not_wait_although_another_client_begins_work_in_every_turn() -> None:
    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        client.set("greedy")
        greedy = [scheduler.begin(work(clock, 100))]
        await asyncio.sleep(0)
        greedy += [scheduler.begin(work(clock, 100)) for _ in range(10)]
        client.set("modest")
        assert scheduler.begin(work(clock, 1)).done()
        for one in greedy:
            one.cancel()

    asyncio.run(run())


def test_a_request_of_several_turns_waits_for_one_slice_only() -> None:
    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        long = asyncio.create_task(run_as(scheduler, "greedy", work(clock, 200)))
        await asyncio.sleep(0)
        while not long.done():
            began = clock.now
            for _ in range(RESTING_TURNS):
                await asyncio.sleep(0)
            assert clock.now - began <= 0.0031

    asyncio.run(run())


def test_work_over_its_budget_is_ended() -> None:
    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        budget_s.set(0.01)
        with pytest.raises(OverBudgetError, match=r"ask for less \(0\.01 s\)"):
            await scheduler.run(work(clock, 1000))
        assert clock.now < 0.02

    asyncio.run(run())


def test_long_works_of_a_client_are_done_one_after_the_other() -> None:
    async def run() -> None:
        clock, order = Clock(), list[str]()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        names = ("a", "b", "c")
        await asyncio.gather(
            *(run_as(scheduler, "one", work(clock, 200, name, order)) for name in names)
        )
        late = order[-300:]
        assert late == sorted(late)

    asyncio.run(run())


def test_to_choose_among_many_small_works_does_not_hold_the_loop() -> None:
    def small(busy_s: float = 0.0) -> Steps[None]:
        time.sleep(busy_s)
        yield

    async def run() -> None:
        scheduler = Scheduler()
        _ = scheduler.begin(small(2 * SLICE_S))  # nothing else is done in this turn
        waiting = [scheduler.begin(small()) for _ in range(WAITING_OF_CLIENT_MAX - 1)]
        turns_taken = 0
        while not all(work.done() for work in waiting):
            await asyncio.sleep(0)
            turns_taken += 1
        assert turns_taken > 5

    asyncio.run(run())


@pytest.mark.parametrize("quick", [0, 2000], ids=["slow tasks", "slow tasks after quick ones"])
def test_tasks_that_are_woken_together_continue_over_many_turns(quick: int) -> None:
    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)

        async def woken(work_s: float) -> None:
            await scheduler.one_by_one()
            clock.now += work_s

        crowd = [asyncio.create_task(woken(work_s)) for work_s in [0.0] * quick + [0.001] * 200]
        longest, before = 0.0, clock.now
        while not all(task.done() for task in crowd):
            await asyncio.sleep(0)
            longest, before = max(longest, clock.now - before), clock.now
        assert longest <= 0.0075

    asyncio.run(run())


def test_what_steps_raise_is_raised_where_the_result_is_awaited() -> None:
    def failing(clock: Clock) -> Steps[None]:
        yield from work(clock, 5)
        raise ValueError("in the middle")

    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        with pytest.raises(ValueError, match="in the middle"):
            await scheduler.run(failing(clock))
        with pytest.raises(ValueError, match="in the middle"):
            await Scheduler(slice_s=1.0, clock=clock).run(failing(clock))

    asyncio.run(run())


def test_more_work_than_may_wait_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "WAITING_MAX", 2)

    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.001, clock=clock)
        waiting = [asyncio.create_task(scheduler.run(work(clock, 9))) for _ in range(2)]
        await asyncio.sleep(0)
        with pytest.raises(BusyError, match="busy"):
            await scheduler.run(work(clock, 9))
        await asyncio.gather(*waiting)

    asyncio.run(run())


def test_steps_choose_and_map_rows_in_order() -> None:
    rows = range(1000)
    steps = chosen(rows, lambda row: row % 2 == 0)
    assert len(list(itertools.islice(steps, 5))) == 5, "there are places to interrupt it"
    assert run_to_completion(chosen(rows, lambda row: row % 2 == 0)) == list(rows[::2])
    assert run_to_completion(mapped(rows, str)) == [str(row) for row in rows]


def test_one_client_cannot_fill_the_queue_for_all(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "WAITING_OF_CLIENT_MAX", 2)

    async def run() -> None:
        clock = Clock()
        scheduler = Scheduler(slice_s=0.002, clock=clock)
        greedy = [asyncio.create_task(run_as(scheduler, "a", work(clock, 9))) for _ in range(5)]
        other = asyncio.create_task(run_as(scheduler, "b", work(clock, 9, "b")))
        results = await asyncio.gather(*greedy, return_exceptions=True)
        assert sum(isinstance(one, BusyError) for one in results) == 3
        assert await other == "b is done"

    asyncio.run(run())


def test_callers_are_told_apart_by_tokens_only_where_tokens_have_a_meaning() -> None:
    assert caller("1.1.1.1", "made up", acls=False) == caller("1.1.1.1", "", acls=False)
    assert caller("1.1.1.1", "a", acls=True) != caller("1.1.1.1", "b", acls=True)
    assert caller("1.1.1.1", "a", acls=True) != caller("1.1.1.2", "a", acls=True)


def test_all_callers_without_a_token_are_one_where_acls_are_enabled() -> None:
    assert caller("1.1.1.1", "", acls=True) == caller("1.1.1.2", "", acls=True)
    assert caller("1.1.1.1", "", acls=True) == caller("1.1.1.2", "anonymous", acls=True)


@pytest.mark.parametrize("loop", [asyncio.run, uvloop.run])
def test_callbacks_of_one_turn_share_its_time(loop: Callable[..., Any]) -> None:
    async def run() -> None:
        shared = TurnTime(0.003)
        for _ in range(3):
            done = 0
            while shared.is_left():
                done += 1
                busy_until = time.perf_counter() + 0.001
                while time.perf_counter() < busy_until:
                    pass
            assert 1 <= done <= UNTIMED + 3
            await asyncio.sleep(0)

    loop(run())


def test_an_error_that_nobody_waits_for_any_more_is_not_complained_of() -> None:
    """Python writes fifty lines about it, and anybody could provoke them."""
    complaints: list[Any] = []

    def failing() -> Steps[None]:
        yield
        yield
        raise ValueError("too much")

    async def run() -> None:
        async def ask(work: Joint[None]) -> None:
            await work

        asyncio.get_running_loop().set_exception_handler(lambda _, what: complaints.append(what))
        work = Joint(Scheduler(slice_s=1e-9), failing)
        tried = ask(work)
        tried.send(None)
        tried.close()  # as calls are that cannot be answered at once
        with pytest.raises(ValueError, match="too much"):
            await ask(work)
        del work
        gc.collect()

    asyncio.run(run())
    assert complaints == []


class Question:
    """Owns a computation that refers to it, as shared reads do."""

    def __init__(self, scheduler: Scheduler, clock: Clock) -> None:
        self.clock, self.joint = clock, Joint(scheduler, self.answered)

    def answered(self) -> Steps[str]:
        return work(self.clock, 10)

    def refused(self) -> Steps[str]:
        yield from self.answered()
        raise ValueError("refused")


def test_the_data_of_finished_and_failed_work_is_freed_without_the_garbage_collector() -> None:
    async def main() -> None:
        clock = Clock()
        scheduler = Scheduler(clock=clock)
        question = Question(scheduler, clock)
        await question.joint
        with suppress(ValueError):
            await scheduler.run(question.refused())
        kept = weakref.ref(question)
        del question
        await asyncio.sleep(0)  # the loop still holds the future that woke this task
        assert kept() is None

    gc.disable()
    try:
        uvloop.run(main())
    finally:
        gc.enable()


def test_a_crowd_ends_its_turn_when_its_calls_become_slow() -> None:
    async def test() -> None:
        clock, seen = Clock(), list[float]()
        crowd = Crowd(clock=clock)

        def slow() -> None:
            clock.now += 1.0

        for call in [lambda: None] * 1000 + [
            slow
        ] * 20:  # the fast ones let it run dozens in a turn
            crowd.later(call)
        while clock.now < 20:
            await asyncio.sleep(0)
            seen.append(clock.now)
        assert set(seen) == set(range(21))

    asyncio.run(test())
