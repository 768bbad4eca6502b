"""A follower that returns as another program never gets an entry that would halt it."""

import asyncio
from copy import replace
from pathlib import Path

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.domain.log.guard import RAFT_FEATURES, encode_guard, features_needed
from proconsul.wire.raft import AppendEntriesRequest, Entry, LogType
from tests.support.waiting import until
from tests.unit.raft.raft_support import FAST, Member, cluster, leader_of, soon

NEWER = replace(FAST, features=1, features_needed=lambda data: int(data == b"batch"))


async def _restart(stopped: Member, *, is_older: bool) -> Member:
    member = Member(stopped.path, stopped.name, FAST if is_older else NEWER)
    member.address = stopped.address
    await member.listen()
    await member.start()
    return member


def _snapshot_index(member: Member) -> int:
    return int(member.node.stats()["last_snapshot_index"])


@pytest.mark.parametrize("is_older", [True, False])
async def test_only_an_older_server_gets_a_snapshot_in_place_of_a_command(
    tmp_path: Path, is_older: bool
) -> None:
    members = await cluster(tmp_path, "abc", config=NEWER)
    leader = await leader_of(members)
    other, absent = (member for member in members if member is not leader)
    await leader.node.apply(b"plain", soon())
    await until(lambda: absent.fsm.commands == [b"plain"])
    await absent.stop()
    await leader.node.apply(b"batch", soon())
    back = await _restart(absent, is_older=is_older)
    for _ in ("during its absence", "after its return"):
        index = leader.node.last_index
        await leader.node.apply(b"plain", soon())
        await until(lambda: back.fsm.commands == leader.fsm.commands)
        assert (_snapshot_index(back) >= index) == is_older
        await leader.node.apply(b"batch", soon())
    for member in (leader, other, back):
        await member.stop()


async def test_an_older_server_gets_a_command_that_no_quorum_could_commit_without_it(
    tmp_path: Path,
) -> None:
    members = await cluster(tmp_path, "ab", voters="a", config=NEWER)
    leader = await leader_of(members)
    await members[1].stop()
    older = await _restart(members[1], is_older=True)
    await leader.node.add_voter(older.name, older.address, soon())
    await leader.node.apply(b"batch", soon())
    for member in (leader, older):
        await member.stop()


async def test_a_stopping_server_applies_its_last_such_command_and_refuses_the_next(
    tmp_path: Path,
) -> None:
    member = Member(tmp_path, "a", NEWER)
    await member.listen()
    await member.start()
    batch = Entry(1, 1, LogType.COMMAND, b"batch")
    await member.node.handle(AppendEntriesRequest(1, b"leader", 0, 0, (batch,)))
    draining = asyncio.create_task(member.node.drain(30.0))
    await asyncio.sleep(0.02)
    assert not draining.done()
    further = AppendEntriesRequest(1, b"leader", 1, 1, (replace(batch, index=2),), 1)
    assert await member.node.handle(further) == (None, "raft is shutting down")
    await member.node.handle(replace(further, entries=None))
    await draining
    assert member.fsm.commands == [b"batch"]
    await member.stop()


def test_only_the_capabilities_of_commands_are_features() -> None:
    both = Capability.CONFIG_TRANSACTIONS | Capability.SYNCHRONISATION
    assert features_needed(encode_guard(both, b"command")) == RAFT_FEATURES == 0b11
    assert features_needed(encode_guard(Capability.SYNCHRONISATION, b"command")) == 0b10
    assert features_needed(encode_guard(Capability.MEMBERSHIP, b"command")) == 0
    assert features_needed(b"") == features_needed(b"\x00plain") == 0
