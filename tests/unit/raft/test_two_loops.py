"""Raft on a thread of its own (that a busy server keeps its leader: `test_busy_server.py`)."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from proconsul.raft import applier, node
from proconsul.raft.core.types import Config, NotLeader
from proconsul.raft.errors import Halted
from proconsul.runtime.loops import LoopThread
from tests.support.waiting import until
from tests.unit.raft.raft_support import Member, cluster, leader_of, soon

LONG_TIMEOUTS = Config(2.5, 2.5, 2.5, 0.01, trailing_logs=20)
"""No election comes of a busy machine."""


@asynccontextmanager
async def members_apart(path: Path, names: str) -> AsyncIterator[list[Member]]:
    own = LoopThread("raft")
    members = await cluster(path, names, own=own, config=LONG_TIMEOUTS)
    try:
        yield members
    finally:
        for member in members:
            await member.stop()
        await own.stop()


async def test_writes_of_many_are_served_in_order_by_every_member(tmp_path: Path) -> None:
    async with members_apart(tmp_path, "abc") as members:
        leader = await leader_of(members)
        follower = next(member for member in members if member is not leader)
        results = await asyncio.gather(*(leader.node.apply(b"%d" % i, soon()) for i in range(500)))
        assert [data for _, data in results] == [b"%d" % i for i in range(500)]  # type: ignore[misc]
        await until(lambda: all(m.fsm.commands == leader.fsm.commands for m in members))
        with pytest.raises(NotLeader):
            await follower.node.apply(b"x", soon())
        assert await leader.node.snapshot() is not None
        await leader.node.verify_leader(soon())
        await leader.node.leadership_transfer(soon())
        await until(lambda: not leader.node.is_leader and leader.leading == [True, False])


async def test_entries_that_a_slow_state_machine_has_not_applied_stay_in_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier, "AHEAD_BYTES_MAX", 8 << 10)
    async with members_apart(tmp_path, "ab") as members:
        leader = await leader_of(members)
        follower = next(member for member in members if member is not leader)
        writing = [asyncio.ensure_future(leader.node.apply(b"%d" % i, soon())) for i in range(300)]
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        time.sleep(0.5)  # noqa: ASYNC251 - everything is committed meanwhile, little handed over
        assert len(follower.node._applier._ahead) <= 10
        await asyncio.gather(*writing)
        await until(lambda: follower.fsm.commands == leader.fsm.commands)
        assert len(leader.fsm.commands) == 300


async def test_only_so_many_proposals_cross_to_the_other_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node, "PROPOSALS_MAX", 10)
    async with members_apart(tmp_path, "a") as members:
        leader = await leader_of(members)
        await leader.node.apply(b"first", soon())
        writes = (leader.node.apply(b"%d" % i, soon()) for i in range(15))
        results = await asyncio.gather(*writes, return_exceptions=True)
        assert sum("too many raft proposals" in str(result) for result in results) == 5
        await leader.node.apply(b"later", soon())


async def test_a_state_machine_that_fails_halts_raft_over_there(tmp_path: Path) -> None:
    async with members_apart(tmp_path, "a") as (member,):
        await leader_of([member])
        with pytest.raises(Halted):
            await member.node.apply(b"boom", soon())
        await until(lambda: [str(error.__cause__) for error in member.failures] == ["cannot apply"])
        with pytest.raises(Halted):
            await member.node.apply(b"x", soon())
