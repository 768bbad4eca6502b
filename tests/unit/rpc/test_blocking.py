import asyncio
import random
import time

import pytest

from proconsul.domain.kv.types import DirEntry
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc.blocking import AHEAD_S, block, wait_s
from proconsul.rpc.routing.cross_dc import CALL_S, deadline_of
from proconsul.settings.limits import BlockingLimits
from proconsul.state import kv
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.steps import run_to_completion
from tests.support.scheduling import one_step_at_a_time


class _Table:
    """One value with an index; `watchers` counts who waits."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.evaluated = 0
        self.generation = 0
        self.callbacks: list[object] = []

    def add(self, callback: object) -> None:
        self.callbacks.append(callback)

    def cancel(self, callback: object) -> None:
        if callback in self.callbacks:
            self.callbacks.remove(callback)

    async def query(self) -> QueryResult[str]:
        self.evaluated += 1
        return QueryResult(self.index, f"value {self.index}", self)  # type: ignore[arg-type]

    def commit(self, index: int) -> None:
        self.index = index
        callbacks, self.callbacks = self.callbacks, []
        for callback in callbacks:
            callback()  # type: ignore[operator]


async def now(store: Store) -> QueryResult[DirEntry | None]:
    return store.kv.get("k")


def test_waits_are_bounded_and_jittered() -> None:
    limits = BlockingLimits(300.0, 600.0)
    rng = random.Random(0)
    for requested_s, least, most in ((0, 300, 318.75), (10, 10, 10.625), (9999, 600, 637.5)):
        waits = [wait_s(int(requested_s * 1e9), limits, rng) for _ in range(100)]
        assert least <= min(waits) < max(waits) <= most


async def test_a_query_returns_immediately_without_an_index_or_with_an_old_one() -> None:
    table = _Table(5)
    assert await block(table.query, 0, 60.0) == (5, "value 5")
    assert await block(table.query, 4, 60.0) == (5, "value 5")
    assert (await block(_Table(0).query, 0, 60.0))[0] == 1  # never 0


@pytest.mark.virtual_time
async def test_waits_for_a_newer_index_through_false_alarms() -> None:
    table = _Table(5)
    waiting = asyncio.get_running_loop().create_task(block(table.query, 5, 60.0))
    await asyncio.sleep(0)
    table.commit(5)
    await asyncio.sleep(0.001)
    assert not waiting.done()
    assert table.evaluated == 2
    table.commit(6)
    assert await waiting == (6, "value 6")
    assert not table.callbacks


@pytest.mark.parametrize("index", [2, 5, 8])
async def test_a_restore_wakes_whatever_index_it_brings(index: int) -> None:
    store = Store()
    store.write(5, lambda tx: kv.set_entry(tx, DirEntry.of("k", b"old")))
    waiting = asyncio.get_running_loop().create_task(block(lambda: now(store), 5, 60.0))
    await asyncio.sleep(0)
    other = Store()
    other.write(index, lambda tx: kv.set_entry(tx, DirEntry.of("k", b"restored")))
    store.replace_all(other.tables)
    found, row = await asyncio.wait_for(waiting, 10)
    assert row is not None
    assert (found, row.value) == (index, b"restored")
    # A caller that asks of the restored state waits for its next change.
    waiting = asyncio.get_running_loop().create_task(block(lambda: now(store), index, 60.0))
    await asyncio.sleep(0)
    store.write(index, lambda tx: kv.set_entry(tx, DirEntry.of("other")))
    store.write(index + 1, lambda tx: kv.set_entry(tx, DirEntry.of("k", b"new")))
    assert (await asyncio.wait_for(waiting, 10))[0] == index + 1


@pytest.mark.virtual_time
async def test_a_server_that_lags_behind_the_requested_index_waits() -> None:
    table = _Table(3)
    waiting = asyncio.get_running_loop().create_task(block(table.query, 5, 60.0))
    await asyncio.sleep(0)
    for index in (4, 5):
        table.commit(index)
        await asyncio.sleep(0.001)
        assert not waiting.done()
    table.commit(6)
    assert await waiting == (6, "value 6")


async def test_time_is_up_with_what_there_is_and_nothing_stays_behind() -> None:
    table = _Table(5)
    assert await block(table.query, 5, 0.01) == (5, "value 5")
    assert not table.callbacks
    waiting = asyncio.get_running_loop().create_task(block(table.query, 9, 60.0))
    await asyncio.sleep(0)
    assert table.callbacks
    waiting.cancel()
    await asyncio.wait([waiting])
    assert not table.callbacks


async def test_queries_that_time_out_together_return_a_few_at_a_time() -> None:
    table = _Table(5)
    waiting = [asyncio.create_task(block(table.query, 5, 0.01)) for _ in range(400)]
    await asyncio.sleep(0)
    one_step_at_a_time()
    asyncio.get_running_loop().call_soon(time.sleep, 0.02)
    most = before = 0
    while before < len(waiting):
        await asyncio.sleep(0)
        done = sum(map(asyncio.Task.done, waiting))
        most = max(most, done - before)
        before = done
    assert most < len(waiting) // 2


async def test_a_response_that_takes_long_is_not_made_anew_for_changes_of_something_else() -> None:
    """It once was, without a pause: each evaluation was overtaken by the next write."""
    store = Store()
    evaluated = 0
    store.write(5, lambda tx: kv.set_entry(tx, DirEntry.of("k/1", b"old")))

    async def slow() -> QueryResult[list[DirEntry]]:
        nonlocal evaluated
        evaluated += 1
        response = run_to_completion(store.kv.entries("k/"))
        await asyncio.sleep(0)
        store.write(5 + evaluated, lambda tx: kv.set_entry(tx, DirEntry.of(f"x{evaluated}")))
        return response

    waiting = asyncio.get_running_loop().create_task(block(slow, 5, 60.0))
    for _ in range(100):
        await asyncio.sleep(0)
    assert evaluated == 1
    store.write(50, lambda tx: kv.set_entry(tx, DirEntry.of("k/1", b"new")))
    assert (await asyncio.wait_for(waiting, 10))[0] == 50


@pytest.mark.virtual_time
@pytest.mark.parametrize("leader_at_s", [0, 7])
async def test_an_index_from_before_a_restore_waits_only_until_the_server_has_a_leader(
    leader_at_s: int,
) -> None:
    clock = asyncio.get_running_loop().time
    result = await block(_Table(5).query, 400, 600.0, lambda: clock() >= leader_at_s)
    assert result == (5, "value 5")
    assert clock() == pytest.approx(max(leader_at_s, AHEAD_S), abs=0.1)


@pytest.mark.parametrize(("requested_s", "longest_s"), [(0, 1700), (16, 17), (9000, 3400)])
def test_a_forwarded_query_may_wait_as_long_as_configured(requested_s: int, longest_s: int) -> None:
    """Consul #10299, #15541."""
    request = DCSpecificRequest(min_query_index=1, max_query_time_ns=requested_s * 10**9)
    assert deadline_of(request, 0, BlockingLimits(1600, 3200)) == longest_s + CALL_S


@pytest.mark.virtual_time
async def test_a_late_false_alarm_does_not_end_a_query_at_the_current_index() -> None:
    table = _Table(5)
    waiting = asyncio.ensure_future(block(table.query, 5, AHEAD_S * 10))
    for index in (5, 6):
        await asyncio.sleep(AHEAD_S * 2)
        table.commit(index)
    assert await waiting == (6, "value 6")


def test_a_query_can_be_cancelled_while_the_loop_stands_still() -> None:
    table = _Table(5)
    with asyncio.Runner() as runner:
        waiting = runner.get_loop().create_task(block(table.query, 5, 60.0))
        runner.run(asyncio.sleep(0))
        assert table.callbacks
    assert waiting.cancelled()
    assert not table.callbacks


async def test_a_query_that_is_cancelled_after_a_change_is_not_evaluated_again() -> None:
    table = _Table(5)
    waiting = asyncio.create_task(block(table.query, 5, 60.0))
    await asyncio.sleep(0)
    table.commit(6)
    waiting.cancel()
    await asyncio.wait([waiting])
    assert waiting.cancelled()
    assert table.evaluated == 1
