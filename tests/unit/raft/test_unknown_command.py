"""A committed command that this server does not know stops it: skipping would split the state."""

import asyncio
from pathlib import Path

import pytest

from proconsul.raft.errors import Halted
from proconsul.server.fsm import RaftFsm
from proconsul.state.errors import FsmError
from proconsul.wire.raft import RaftPeer, Suffrage
from tests.unit.raft.raft_support import Member, leader_of, soon

UNKNOWN = b"\x3e\x80"


def _member(path: Path) -> Member:
    member = Member(path, "a")
    member.fsm = RaftFsm()  # type: ignore[assignment]
    return member


async def test_the_server_stops_with_an_error_that_says_what_to_do(tmp_path: Path) -> None:
    member = _member(tmp_path)
    await member.listen()
    await member.start()
    await member.node.bootstrap([RaftPeer(Suffrage.VOTER, "a", member.address)])
    await leader_of([member])
    # One that says that it may be skipped is.
    assert await member.node.apply(bytes((UNKNOWN[0] | 128,)) + b"\x80", soon()) is None
    with pytest.raises(Halted):
        await member.node.apply(UNKNOWN, soon())
    (failure,) = member.failures
    assert isinstance(failure.__cause__, FsmError)
    assert "has unknown type 62" in str(failure)
    assert "upgrade this server" in str(failure)
    assert not member.node.is_leader
    await member.stop()

    # It is in the log, thus it stops this version again and again.
    again = _member(tmp_path)
    await again.listen()
    await again.start()
    async with asyncio.timeout(10):
        while not again.failures:  # noqa: ASYNC110 - there is no event
            await asyncio.sleep(0.01)
    assert "unknown type 62" in str(again.failures[0])
    await again.stop()
