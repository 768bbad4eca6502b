"""The log and the snapshots on a disk that fails: the error is reported, and earlier data stays."""

import errno
import itertools
import os
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.raft.core.types import HardState, RaftOutput, SnapshotMeta
from proconsul.raft.snapshots import FileSnapshotStore, RollbackError, Snapshot, SnapshotError
from proconsul.raft.store import LmdbStore, LogStoreError
from proconsul.wire.raft import Configuration, Entry, LogType

ENTRY = Entry(1, 1, LogType.COMMAND, b"a command")


def fail(monkeypatch: pytest.MonkeyPatch, name: str, *calls: int, code: int = errno.EIO) -> None:
    """Lets these calls of a function of `os` fail. The next call has the number 0."""
    function = getattr(os, name)
    numbers = itertools.count()

    def failing(*arguments: object) -> object:
        if next(numbers) in calls:
            raise OSError(code, os.strerror(code))
        return function(*arguments)

    monkeypatch.setattr(os, name, failing)


def save(store: FileSnapshotStore, index: int) -> Snapshot:
    sink = store.create(SnapshotMeta(index, 1, Configuration(()), 1))
    try:
        sink.write(b"state")
        return sink.commit()
    except SnapshotError:
        sink.abort()
        raise


@pytest.mark.parametrize(
    ("name", "call"), [("mkdir", 0), ("rename", 0), *(("fsync", n) for n in range(4))]
)
def test_a_snapshot_that_fails_at_any_step_leaves_only_the_one_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, call: int
) -> None:
    store = FileSnapshotStore(tmp_path)
    before = save(store, 1)
    fail(monkeypatch, name, call)
    with pytest.raises(SnapshotError, match="Input/output error"):
        save(store, 2)
    assert list(store.path.iterdir()) == [before.path]


def test_a_failed_snapshot_that_may_return_after_a_crash_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = FileSnapshotStore(tmp_path)
    fail(monkeypatch, "fsync", 3, 4)
    with pytest.raises(RollbackError, match=r"snapshots/1-2-.*delete it, then restart"):
        save(store, 2)


@pytest.mark.parametrize(
    "content", [b"", b"\xff", b"null", b"7", b"[]", b"{}", b'{"MetaCRC32": 1}']
)
def test_a_snapshot_with_damaged_metadata_is_skipped(tmp_path: Path, content: bytes) -> None:
    store = FileSnapshotStore(tmp_path)
    save(store, 1)
    (save(store, 2).path / "meta.json").write_bytes(content)
    assert [snapshot.meta.index for snapshot in store.intact()] == [1]


def test_a_snapshot_without_its_state_is_skipped(tmp_path: Path) -> None:
    store = FileSnapshotStore(tmp_path)
    snapshot = save(store, 1)
    (snapshot.path / "state.bin").unlink()
    assert store.find(1, 1) is None
    with pytest.raises(SnapshotError, match="cannot be read"):
        store.open(snapshot)


def test_unusable_directories_are_reported(tmp_path: Path) -> None:
    (tmp_path / "snapshots").touch()
    (tmp_path / "in-use.lock").mkdir()
    with pytest.raises(SnapshotError, match="not accessible"):
        FileSnapshotStore(tmp_path)
    with pytest.raises(LogStoreError, match="not usable"):
        LmdbStore(tmp_path)


@pytest.mark.parametrize("name", ["pwrite", "fdatasync"])
def test_an_entry_that_the_disk_refuses_is_not_acknowledged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    with closing(LmdbStore(tmp_path)) as store:
        store.write([RaftOutput(1, HardState(1))])
        fail(monkeypatch, name, 0)
        with pytest.raises(LogStoreError, match="check the disk's health"):
            store.write([RaftOutput(2, append=[ENTRY])])
        assert store.last_index() == 0


@pytest.mark.parametrize("name", ["pwrite", "fdatasync"])
def test_an_entry_goes_to_lmdb_if_the_journal_gets_no_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    with closing(LmdbStore(tmp_path)) as store:
        store.write([RaftOutput(1, HardState(1))])
        fail(monkeypatch, name, 0, code=errno.ENOSPC)
        store.write([RaftOutput(2, append=[ENTRY])])
        assert ENTRY.data in (tmp_path / "data.mdb").read_bytes()
    with closing(LmdbStore(tmp_path)) as store:
        assert store.get(1) == ENTRY


def test_an_entry_that_is_damaged_while_the_server_runs_is_not_returned(tmp_path: Path) -> None:
    with closing(LmdbStore(tmp_path)) as store:
        store.write([RaftOutput(1, HardState(1), append=[ENTRY])])
        with (tmp_path / "data.mdb").open("r+b") as file:
            os.pwrite(file.fileno(), file.read().replace(ENTRY.data, b"A command"), 0)
        with pytest.raises(LogStoreError, match="the checksum of entry 1 is wrong"):
            store.get(1)
