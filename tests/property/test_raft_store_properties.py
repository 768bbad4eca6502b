"""What a disk does to Raft's log and snapshots: they read as written, or are refused. Never otherwise."""

import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from proconsul.raft.core.types import HardState, RaftOutput, SnapshotMeta
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore, LogStoreError
from proconsul.wire.raft import Configuration, Entry, LogType, RaftPeer, Suffrage

_HARD = HardState(7, 6, b"10.0.0.1:8300")
_ENTRIES = [Entry(i, 1 + i // 20, LogType.COMMAND, b"%d " % i * (i % 90)) for i in range(1, 61)]


@pytest.fixture(scope="module")
def sound(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A log with a large entry, deleted pages and all."""
    path = tmp_path_factory.mktemp("log")
    store = LmdbStore(path)
    store.write([RaftOutput(1, HardState(3), append=_ENTRIES[:40])])
    store.write([RaftOutput(2, truncate_from=31)])
    store.write([RaftOutput(3, _HARD, append=_ENTRIES[30:])])
    store.write([RaftOutput(4, delete_to=5)])
    store.close()
    return path


@pytest.fixture(scope="module")
def recent(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A log whose last entries are in the journal, in batches of ten."""
    path = tmp_path_factory.mktemp("log")
    store = LmdbStore(path)
    store.write([RaftOutput(1, _HARD, append=_ENTRIES[:10])])
    for begin in range(10, 60, 10):
        store.write([RaftOutput(2, append=_ENTRIES[begin : begin + 10])])
    store.close()
    return path


def _read(path: Path) -> tuple[HardState, list[Entry]]:
    store = LmdbStore(path)
    try:
        found = []
        for index in range(store.first_index(), store.last_index() + 1):
            entry = store.get(index)
            assert entry is not None
            found.append(entry)
        return store.hard_state(), found
    finally:
        store.close()


@settings(
    max_examples=150, deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)  # fmt: skip
@given(st.lists(st.tuples(st.integers(0), st.integers(1, 255)), min_size=1, max_size=4))
@pytest.mark.nightly
def test_flipped_bits_of_the_log(sound: Path, flips: list[tuple[int, int]]) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        path = Path(scratch) / "raft"
        shutil.copytree(sound, path)
        data = bytearray((path / "data.mdb").read_bytes())
        for at, mask in flips:
            data[at % len(data)] ^= mask
        (path / "data.mdb").write_bytes(data)
        try:
            assert _read(path) == (_HARD, _ENTRIES[5:])
        except LogStoreError:
            return


@settings(
    max_examples=100, deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)  # fmt: skip
@given(st.integers(0, 5 * 4096 - 1), st.integers(1, 255))
@pytest.mark.nightly
def test_a_flipped_bit_of_the_journal(recent: Path, at: int, mask: int) -> None:
    """In the last batch it looks like a write that a crash cut short: that one may be missing."""
    with tempfile.TemporaryDirectory() as scratch:
        path = Path(scratch) / "raft"
        shutil.copytree(recent, path)
        with open(path / "journal", "r+b") as file:
            file.seek(at)
            byte = file.read(1)[0]
            file.seek(at)
            file.write(bytes([byte ^ mask]))
        try:
            found = _read(path)
        except LogStoreError:
            return
        assert found in ((_HARD, _ENTRIES), (_HARD, _ENTRIES[:50]))


@settings(max_examples=100, deadline=None)
@given(st.integers(0), st.integers(0, 255), st.sampled_from(["state.bin", "meta.json"]))
def test_flipped_bits_of_a_snapshot(at: int, mask: int, name: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        store = FileSnapshotStore(scratch)
        meta = SnapshotMeta(
            9, 3, Configuration((RaftPeer(Suffrage.VOTER, "a", "10.0.0.1:8300"),)), 2
        )
        sink = store.create(meta)
        sink.write(b"the state" * 20)
        file = sink.commit().path / name
        data = bytearray(file.read_bytes())
        data[at % len(data)] ^= mask
        file.write_bytes(data)
        found = next(store.intact(), None)
        if found is None:
            return
        assert found.meta == meta
        with store.open(found) as reader:
            assert reader.read() == b"the state" * 20
