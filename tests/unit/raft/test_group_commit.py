"""Proposals wait for others only while that costs little, and never for long."""

import asyncio

import pytest

from proconsul.raft.group_commit import COMMIT_DELAY_S, SIBLINGS_MIN, SIBLINGS_S, GroupCommit
from proconsul.raft.requests import Proposal
from proconsul.wire.raft import LogType


class Leader:
    """Records the size and the time of each batch."""

    def __init__(self, uncommitted: int = 0) -> None:
        self.uncommitted = uncommitted
        self.loop = asyncio.get_running_loop()
        self._began = self.loop.time()
        self.batches: list[tuple[int, float]] = []
        self.group_commit = GroupCommit(self._submit, lambda: self.uncommitted)

    def _submit(self, proposals: list[Proposal]) -> None:
        self.batches.append((len(proposals), self.loop.time() - self._began))

    def propose(self, count: int = 1) -> None:
        for _ in range(count):
            self.group_commit.add(Proposal(LogType.COMMAND, b"", self.loop.create_future()))


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("uncommitted", "count", "waits_s"),
    [(0, 1, 0.0), (SIBLINGS_MIN - 1, 1, 0.0), (20, 20, 0.0), (20, 19, SIBLINGS_S)],
)
async def test_a_batch_waits_only_for_a_larger_one(
    uncommitted: int, count: int, waits_s: float
) -> None:
    leader = Leader(uncommitted)
    leader.propose(count)
    await asyncio.sleep(1)
    assert leader.batches == [(count, pytest.approx(waits_s, abs=0.0015))]


@pytest.mark.virtual_time
async def test_a_commit_ends_the_wait() -> None:
    leader = Leader(uncommitted=20)
    leader.propose()
    await asyncio.sleep(0.0015)
    leader.uncommitted = 0
    await asyncio.sleep(1)
    assert leader.batches == [(1, pytest.approx(0.002))]


@pytest.mark.deadline(30)
async def test_proposals_that_never_stop_coming_wait_until_the_limit() -> None:
    leader = Leader()
    while not leader.batches:
        leader.propose(2)
        await asyncio.sleep(0)
    assert leader.batches[0][1] >= COMMIT_DELAY_S * 0.99


@pytest.mark.virtual_time
async def test_nothing_is_submitted_during_a_restore() -> None:
    leader = Leader()
    with leader.group_commit.held():
        leader.propose(3)
        await asyncio.sleep(1)
        assert leader.batches == []
    await asyncio.sleep(0.001)
    assert leader.batches == [(3, pytest.approx(1))]


@pytest.mark.virtual_time
async def test_a_loop_iteration_without_proposals_does_not_split_a_batch() -> None:
    leader = Leader()
    for _ in range(4):
        leader.propose(2)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    await asyncio.sleep(1)
    assert [size for size, _ in leader.batches] == [8]
