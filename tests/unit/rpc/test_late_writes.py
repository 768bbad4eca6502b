"""A former leader does not pass on writes that their senders may have given up."""

import asyncio

import pytest

from proconsul.domain import errors
from proconsul.domain.base import encode
from proconsul.domain.error_decoder import remote_error
from proconsul.rpc import methods
from proconsul.rpc.gate import DEPOSED_S, CallGate
from proconsul.rpc.policy import ServerCondition
from tests.support.gates import GivenFacts
from tests.unit.rpc.forward_support import (
    HERE,
    LOCAL_WRITE,
    PEER,
    WRITE,
    FakeServer,
    new_forwarder,
    server_at,
)

pytestmark = pytest.mark.virtual_time


async def test_a_deposed_leader_returns_writes_for_a_while() -> None:
    server = FakeServer(is_leader=True, outcomes=[encode(True)])
    forwarder = new_forwarder(server, hold_s=7.0)
    forwarder.leader_changed()
    server.is_leader = False
    held = asyncio.ensure_future(forwarder.dispatch("KVS.Apply", encode(LOCAL_WRITE), PEER))
    await asyncio.sleep(2 * DEPOSED_S)
    server.led_by = server_at("successor")
    forwarder.leader_changed()
    for write in (held, forwarder.dispatch("KVS.Apply", encode(LOCAL_WRITE), PEER)):
        with pytest.raises(errors.DeposedError, match=errors.NoLeaderError.MESSAGE):
            await write
    assert not server.sent
    assert await forwarder.dispatch("KVS.Get", encode(HERE), PEER)
    assert await forwarder.call(methods.KVS_APPLY, LOCAL_WRITE), "its own callers still wait"
    await asyncio.sleep(DEPOSED_S)
    assert await forwarder.dispatch("KVS.Apply", encode(LOCAL_WRITE), PEER)


@pytest.mark.parametrize("write", [LOCAL_WRITE, WRITE], ids=["local", "remote"])
async def test_the_sender_repeats_a_returned_write(write: object) -> None:
    server = FakeServer(
        led_by=server_at("s1"),
        known={"dc2": [server_at("s2", "dc2"), server_at("s3", "dc2")]},
        outcomes=[remote_error(errors.DeposedError.MESSAGE), encode(True)],
    )
    assert await new_forwarder(server).call(methods.KVS_APPLY, write) is True


@pytest.mark.parametrize("replacement", ["", "it was replaced"])
async def test_a_write_from_before_the_election_waits_for_news_of_a_successor(
    replacement: str,
) -> None:
    server = FakeServer()
    facts = GivenFacts()
    forwarder = new_forwarder(server, hold_s=7.0, gate=CallGate(facts, server, 7.0))
    writes = [
        asyncio.ensure_future(forwarder.dispatch("KVS.Apply", encode(LOCAL_WRITE), PEER)),
        asyncio.ensure_future(forwarder.call(methods.KVS_APPLY, LOCAL_WRITE)),
    ]
    await asyncio.sleep(1)
    server.is_leader = True
    facts.state = ServerCondition(may_be_replaced=True)
    await asyncio.sleep(14)
    assert not any(write.done() for write in writes)
    facts.state = ServerCondition(replacement=replacement)
    await asyncio.wait(writes)
    for write in writes:
        assert isinstance(write.exception(), errors.NoLeaderError if replacement else type(None))
