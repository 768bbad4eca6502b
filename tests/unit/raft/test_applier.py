"""A caller that waits for an entry is notified about that entry, or that it is undecided."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

import pytest

from proconsul.raft import state_machine
from proconsul.raft.applier import Applier
from proconsul.raft.core.log import Log, MemoryLogStore
from proconsul.raft.core.types import LeadershipLost, SnapshotMeta
from proconsul.raft.snapshots import Snapshot
from proconsul.telemetry.metrics import Metrics
from proconsul.wire.raft import Configuration, Entry, LogType


class _Fsm:
    def apply(self, index: int, data: bytes, extensions: bytes = b"", term: int = 0) -> object:
        return data

    def rebuild(self) -> Callable[[], None]:
        return lambda: None

    def snapshot(self) -> Iterator[bytes]:
        raise NotImplementedError

    def restore(self, reader: BinaryIO) -> Iterator[None]:
        raise NotImplementedError


@pytest.fixture(autouse=True)
def _long_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, a slice may end between any two entries."""
    monkeypatch.setattr(state_machine, "SLICE_S", 60.0)


async def test_an_entry_of_a_later_leader_at_the_same_index_is_not_the_result() -> None:
    def failed(error: Exception) -> None:
        raise error

    applier = Applier(_Fsm(), failed, Metrics())
    log = Log(MemoryLogStore())
    applier.start(log)
    futures: list[asyncio.Future[object]] = []
    log.append([Entry(i, 2, LogType.COMMAND, b"ours") for i in (1, 2)])
    for index in (1, 2):
        futures.append(asyncio.get_running_loop().create_future())
        applier.wait(index, futures[-1])
    log.truncate(2)
    log.append([Entry(2, 3, LogType.COMMAND, b"theirs")])
    # One step of the machine: it commits before it tells that leadership is lost
    applier.committed(2)
    applier.lost_leadership()
    assert await futures[0] == b"ours"
    with pytest.raises(LeadershipLost):
        await futures[1]


async def test_a_snapshot_of_the_quorums_history_takes_back_what_was_not() -> None:
    applier = Applier(_Fsm(), lambda _: None, Metrics())
    log = Log(MemoryLogStore())
    applier.start(log)
    log.append([Entry(i, 2, LogType.COMMAND, b"ours") for i in range(1, 10)])
    applier.committed(9)
    meta = SnapshotMeta(5, 3, Configuration(), 0)
    applier.restore(Snapshot(meta, 0, Path()), lambda: None)
    log.restore(5, 3)
    log.append([Entry(6, 3, LogType.COMMAND, b"theirs")])
    applier.committed(6)
    assert (applier.index, applier.term, applier.pending) == (6, 3, 0)


async def test_a_commit_waits_for_the_next_loop_iteration_once_the_slice_is_used_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(state_machine, "SLICE_S", -1.0)  # one step in each loop iteration
    applier = Applier(_Fsm(), lambda _: None, Metrics())
    log = Log(MemoryLogStore())
    applier.start(log)
    log.append([Entry(index, 2, LogType.COMMAND, b"x") for index in (1, 2)])
    applier.committed(1)
    applier.committed(2)
    assert applier.index == 1
    await asyncio.sleep(0)
    assert applier.index == 2
