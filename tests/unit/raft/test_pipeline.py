"""A pipeline passes on responses in order, however they arrive, and gives up on a silent follower."""

import asyncio

import pytest

from proconsul.raft.connection import RaftConnection
from proconsul.raft.gate import RequestGate
from proconsul.raft.pipeline import Pipeline, RequestEncoder
from proconsul.wire.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    RaftResponse,
    encode_response,
)
from tests.support.memory_stream import memory_pair

pytestmark = pytest.mark.virtual_time


TIMEOUT_S = 10.0
REQUEST = AppendEntriesRequest(1, b"a:1")


class Leader:
    """A running pipeline, the follower's end of its stream, and the responses so far."""

    def __init__(self) -> None:
        ours, self.follower = memory_pair()
        self.responses: list[RaftResponse | None] = []
        self._pipeline = Pipeline(TIMEOUT_S, RequestEncoder(RequestGate()))
        self.running = asyncio.create_task(self._pipeline.run(RaftConnection(ours)))

    async def send(self, count: int = 1) -> None:
        for _ in range(count):
            self._pipeline.put(REQUEST, self.responses.append)
        await asyncio.sleep(0.001)


def response(last_log: int) -> AppendEntriesResponse:
    return AppendEntriesResponse(1, last_log, success=True)


async def test_a_whole_response_is_handled_without_a_loop_iteration() -> None:
    leader = Leader()
    await leader.send()
    leader.follower.write_nowait(encode_response(response(7)))
    assert leader.responses == [response(7)]


@pytest.mark.parametrize("size", [1, 10, len(encode_response(response(1))), 100, 1000])
@pytest.mark.parametrize("pause_s", [None, 0.001])
async def test_responses_keep_their_order_however_they_are_cut(
    size: int, pause_s: float | None
) -> None:
    responses = [response(1), response(1), response(2), None, response(3)]
    data = b"".join(encode_response(each, "" if each else "the disk is full") for each in responses)
    leader = Leader()
    await leader.send(len(responses))
    for at in range(0, len(data), size):
        leader.follower.write_nowait(data[at : at + size])
        if pause_s is not None:
            await asyncio.sleep(pause_s)
    await asyncio.sleep(0.001)
    assert leader.responses == responses


@pytest.mark.parametrize("count", [1, 2])
async def test_a_response_without_a_request_ends_the_pipeline(count: int) -> None:
    leader = Leader()
    await leader.send(0)
    leader.follower.write_nowait(encode_response(response(1)) * count)
    await asyncio.wait_for(leader.running, 1)


async def test_the_time_limit_begins_with_the_request_or_with_the_previous_response() -> None:
    leader = Leader()
    clock = asyncio.get_running_loop().time
    await asyncio.sleep(3.5 * TIMEOUT_S)
    await leader.send(2)
    await asyncio.sleep(0.9 * TIMEOUT_S)
    leader.follower.write_nowait(encode_response(response(1)))
    responded_at = clock()
    await asyncio.wait_for(leader.running, 2 * TIMEOUT_S)
    assert clock() - responded_at == pytest.approx(TIMEOUT_S, abs=0.01)
