"""Identical reads share one evaluation until the next commit."""

import asyncio

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.kv.types import KV_SET, DirEntry, IndexedKeyList, KVSRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.options import QuerySource, ServiceSpecificRequest
from proconsul.reads.query_cache import (
    ENTRIES_MAX,
    REQUEST_BYTES_MAX,
    ROWS_MAX,
    QueryCache,
)
from proconsul.runtime import single_flight
from proconsul.runtime.scheduler import running_scheduler
from proconsul.state.fsm import Fsm
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps
from tests.support.scheduling import one_step_at_a_time


class World:
    """A server with a state; counts evaluations, each of which takes `steps` loop iterations."""

    def __init__(self, steps: int = 0) -> None:
        self.fsm = Fsm()
        self.everyone = AllowAll()
        one_step_at_a_time()
        self.store = self.fsm.store
        self.reads = QueryCache(self.store)
        self.steps = steps
        self.count = 0
        self.ended = 0

    def evaluate(self, _acl: object) -> Steps[QueryResult[IndexedKeyList]]:
        self.count += 1
        mine = self.count
        for _ in range(self.steps):
            yield
        self.ended += 1
        return QueryResult(7, IndexedKeyList(keys=[mine]), self.store.autopilot().watch)

    def write(self) -> None:
        write = KVSRequest(op=KV_SET, dir_ent=DirEntry.of("k", b"v"))
        self.fsm.apply(3, encode_command(MessageType.KVS, write))

    async def send_request(
        self, method: str = "M", authorizer: AllowAll | None = None, **fields: object
    ) -> object:
        request: ServiceSpecificRequest = ServiceSpecificRequest(
            **{"service_name": "web", **fields}  # type: ignore[arg-type]
        )
        reading = self.reads.get(method, request, authorizer or self.everyone, self.evaluate)
        return (await reading).value.keys


async def test_a_caller_that_queries_the_same_gets_the_same_object() -> None:
    world = World()
    first = await world.send_request()
    assert await world.send_request(min_query_index=5, max_query_time_ns=9, token="t") is first
    assert world.count == 1


async def test_requests_that_differ_are_separate_queries() -> None:
    world = World()
    other = AllowAll()
    for _ in range(2):
        await world.send_request()
        await world.send_request("N")
        await world.send_request(authorizer=other)
        await world.send_request(service_tags=["a"])
        await world.send_request(node_meta_filters={"k": "v"})
        await world.send_request(connect=True)
        await world.send_request(source=QuerySource(node="\udcff is no UTF-8"))
    assert world.count == 7


async def test_a_commit_ends_what_was_shared() -> None:
    world = World()
    await world.send_request()
    world.write()
    await world.send_request()
    assert world.count == 2


async def test_a_caller_that_queries_while_an_evaluation_is_in_flight_waits_for_it() -> None:
    world = World(steps=10)
    responses = await asyncio.gather(*(world.send_request() for _ in range(100)))
    assert all(response is responses[0] for response in responses)
    assert world.count == 1


async def test_a_caller_that_queries_after_a_commit_does_not_get_what_began_before_it() -> None:
    world = World(steps=1000)
    first = asyncio.create_task(world.send_request())
    for _ in range(10):
        await asyncio.sleep(0)
    assert world.count == 1
    world.write()
    assert await world.send_request() == [2]
    assert await first == [1]


@pytest.mark.parametrize("others", [0, 1])
async def test_an_evaluation_goes_on_only_while_somebody_waits(
    others: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(single_flight, "LINGER_S", 0.0)
    world = World(steps=50)
    tasks = [asyncio.create_task(world.send_request()) for _ in range(1 + others)]
    await asyncio.sleep(0)
    tasks[0].cancel()
    await asyncio.wait(tasks)
    for _ in range(100):
        await asyncio.sleep(0)
    assert world.ended == others
    assert running_scheduler().computations == 0


async def test_memory_is_bounded() -> None:
    world = World()
    for number in range(3 * ENTRIES_MAX):
        await world.send_request(service_name=str(number))
    assert len(world.reads) <= ENTRIES_MAX


async def test_responses_with_many_rows_are_not_all_kept() -> None:
    """Each of 512 different queries for 50,000 keys would have a list of its own."""
    world = World()

    def many(_acl: object) -> Steps[QueryResult[IndexedKeyList]]:
        yield
        return QueryResult(
            7, IndexedKeyList(keys=[""] * (ROWS_MAX // 3)), world.store.autopilot().watch
        )

    world.evaluate = many  # type: ignore[method-assign]
    for number in range(20):
        await world.send_request(service_name=str(number))
        assert len(world.reads) <= 5


async def test_a_query_with_very_many_items_is_neither_compared_nor_kept() -> None:
    world = World()
    await world.send_request(service_tags=["a"] * (REQUEST_BYTES_MAX))
    assert len(world.reads) == 0
    await world.send_request(service_tags=["a"] * 100)
    assert len(world.reads) == 1
