"""A former leader does not pass on writes that their senders may have given up."""

from __future__ import annotations

import asyncio

import pytest

from proconsul.domain import errors
from proconsul.domain.base import encode
from proconsul.domain.error_decoder import remote_error
from proconsul.rpc import methods
from proconsul.rpc.forward import DEPOSED_S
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
