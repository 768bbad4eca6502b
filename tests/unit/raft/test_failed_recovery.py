"""A recovery by `peers.json` that fails must leave the only copy of the data as it was."""

import errno
import os
from pathlib import Path

import pytest

from proconsul.raft.core.types import HardState, RaftError, RaftOutput
from proconsul.raft.errors import EntryNotApplied
from proconsul.raft.recovery import recover
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import MemoryStore
from proconsul.server.fsm import RaftFsm
from proconsul.wire.msgpack import pack
from proconsul.wire.raft import Configuration, Entry, LogType, RaftPeer, Suffrage

SURVIVOR = Configuration((RaftPeer(Suffrage.VOTER, "one", "10.0.0.1:8300"),))
WRITE = b"\2" + pack({"Op": "set", "DirEnt": {"Key": "k"}})
POISON = b"\0" + pack({"Node": 7})


def log_of(*commands: bytes) -> MemoryStore:
    store = MemoryStore()
    entries = [Entry(index, 1, LogType.COMMAND, data) for index, data in enumerate(commands, 1)]
    store.write([RaftOutput(1, HardState(1), append=entries)])
    return store


def test_an_entry_that_cannot_be_applied_is_named_and_nothing_changes(tmp_path: Path) -> None:
    store = log_of(WRITE, POISON, WRITE)
    snapshots = FileSnapshotStore(tmp_path)
    with pytest.raises(EntryNotApplied, match="skip-entry -data-dir=DIR -index=2"):
        recover(RaftFsm(), store, snapshots, SURVIVOR)
    assert (store.first_index(), store.last_index()) == (1, 3)
    assert not list(snapshots.path.iterdir())


def test_a_recovery_that_met_a_full_disk_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    store = log_of(WRITE, WRITE)
    snapshots = FileSnapshotStore(tmp_path)
    with monkeypatch.context() as full_disk:
        full_disk.setattr(os, "fsync", fail)
        with pytest.raises(RaftError, match="No space left on device"):
            recover(RaftFsm(), store, snapshots, SURVIVOR)
    assert (store.first_index(), store.last_index()) == (1, 2)
    assert not list(snapshots.path.iterdir())
    assert recover(RaftFsm(), store, snapshots, SURVIVOR) == 2
    assert [snapshot.meta.configuration for snapshot in snapshots.list()] == [SURVIVOR]
