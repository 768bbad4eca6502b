"""Which reads share a request to the leader: only those that arrived before it was sent."""

from __future__ import annotations

import asyncio

import pytest

from proconsul.domain.error_decoder import remote_error
from proconsul.rpc import methods
from proconsul.rpc.read_batching import BATCH_S, ReadBatcher

pytestmark = pytest.mark.virtual_time


KEY = (methods.KVS_GET, b"a")


class _Leader:
    """Answers each request with its number, once the test lets it."""

    def __init__(self) -> None:
        self.calls = ReadBatcher()
        self.sent: list[asyncio.Future[None]] = []

    async def send(self) -> bytes:
        number = len(self.sent)
        self.sent.append(asyncio.get_running_loop().create_future())
        await self.sent[number]
        return b"%d" % number

    def read(self, key: tuple[str, bytes] = KEY) -> asyncio.Task[bytes]:
        return asyncio.create_task(self.calls.read(key, self.send))


async def _settled() -> None:
    for _ in range(8):
        await asyncio.sleep(0)


@pytest.fixture
async def leader() -> _Leader:
    return _Leader()


async def test_reads_that_arrive_while_one_is_in_flight_share_the_next_request(
    leader: _Leader,
) -> None:
    first = leader.read()
    await _settled()
    later = [leader.read() for _ in range(3)]
    await _settled()
    assert len(leader.sent) == 1
    leader.sent[0].set_result(None)
    await _settled()
    assert len(leader.sent) == 2
    after = leader.read()  # the second request has been sent, so its response may be too old
    await _settled()
    leader.sent[1].set_result(None)
    await _settled()
    leader.sent[2].set_result(None)
    responses = await asyncio.gather(first, *later, after)
    assert responses == [b"0", b"1", b"1", b"1", b"2"]
    assert not leader.calls._in_flight
    assert not leader.calls._next


async def test_different_reads_do_not_wait_for_each_other(leader: _Leader) -> None:
    reads = [
        leader.read(),
        leader.read((methods.KVS_GET, b"b")),
        leader.read((methods.KVS_LIST, b"a")),
    ]
    await _settled()
    assert len(leader.sent) == 3
    for sent in leader.sent:
        sent.set_result(None)
    assert await asyncio.gather(*reads) == [b"0", b"1", b"2"]


async def test_a_slow_response_does_not_hold_up_later_reads(leader: _Leader) -> None:
    slow = leader.read()
    await _settled()
    later = [leader.read() for _ in range(2)]
    await asyncio.sleep(BATCH_S * 1.5)
    leader.sent[1].set_result(None)
    assert await asyncio.gather(*later) == [b"1", b"1"]
    assert not slow.done()
    leader.sent[0].set_result(None)
    assert await slow == b"0"


@pytest.mark.parametrize("was_sent", [False, True])
async def test_the_others_continue_if_the_sender_of_their_request_is_cancelled(
    leader: _Leader, was_sent: bool
) -> None:
    first = leader.read()
    await _settled()
    sender, *others = (leader.read() for _ in range(3))
    await _settled()
    if was_sent:
        leader.sent[0].set_result(None)
        await _settled()
    sender.cancel()
    for _ in range(3):
        await _settled()
        for sent in leader.sent:
            if not sent.done():
                sent.set_result(None)
    assert await first == b"0"
    for response in await asyncio.gather(*others):
        assert int(response) > was_sent
    assert sender.cancelled()


async def test_an_error_is_the_response_to_all_callers_that_share_the_request(
    leader: _Leader,
) -> None:
    first = leader.read()
    await _settled()
    others = [leader.read() for _ in range(3)]
    await _settled()
    leader.sent[0].set_result(None)
    await _settled()
    leader.sent[1].set_exception(remote_error("Permission denied"))
    results = await asyncio.gather(first, *others, return_exceptions=True)
    assert [str(result) for result in results[1:]] == ["Permission denied"] * 3
    assert len(leader.sent) == 2
