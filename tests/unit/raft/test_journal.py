"""New entries are durable after one sync, in a journal in front of LMDB, whatever moment a crash picks."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from proconsul.raft import journal, records
from proconsul.raft.core.types import HardState, RaftOutput
from proconsul.raft.store import LmdbStore, LogStoreError
from proconsul.wire.raft import Entry, LogType, encode_entry

_PAGE = 4096


def _entry(index: int, size: int = 10) -> Entry:
    return Entry(index, 1, LogType.COMMAND, bytes([index % 251]) * size)


def _write(store: LmdbStore, *entries: Entry) -> None:
    store.write([RaftOutput(1, append=list(entries))])


def _log(path: Path) -> list[Entry | None]:
    store = LmdbStore(path)
    try:
        return [store.get(i) for i in range(store.first_index(), store.last_index() + 1) if i]
    finally:
        store.close()


def _crashed(path: Path) -> Path:
    """The directory as a process that is killed now would leave it."""
    copy = path.with_name("crashed")
    shutil.rmtree(copy, ignore_errors=True)
    return Path(shutil.copytree(path, copy))


def _three_batches(path: Path) -> None:
    store = LmdbStore(path)
    store.write([RaftOutput(1, HardState(1))])
    for index in range(1, 4):
        _write(store, _entry(index))
    store.close()


def test_a_batch_of_new_entries_costs_one_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = LmdbStore(tmp_path)
    store.write([RaftOutput(1, HardState(1))])
    before = (tmp_path / "data.mdb").read_bytes()
    synced = []
    sync = os.fdatasync

    def counted(fd: int) -> None:
        synced.append(os.readlink(f"/proc/self/fd/{fd}"))
        sync(fd)

    monkeypatch.setattr(os, "fdatasync", counted)
    store.write([RaftOutput(2, append=[_entry(1), _entry(2)]), RaftOutput(3, append=[_entry(3)])])
    assert synced == [str(tmp_path / "journal")]
    assert (tmp_path / "data.mdb").read_bytes() == before
    store.close()


def test_every_batch_is_there_after_a_crash(tmp_path: Path) -> None:
    """Also where entries move on to LMDB: a vote, a large batch, a truncation, a compaction."""
    store = LmdbStore(tmp_path / "log")
    expected: list[Entry | None] = []
    steps = [
        RaftOutput(1, append=[_entry(1), _entry(2)]),
        RaftOutput(2, append=[_entry(3)]),
        RaftOutput(3, HardState(1, 1, b"a:1")),
        RaftOutput(4, append=[_entry(4)]),
        RaftOutput(5, append=[_entry(5, journal.BATCH_BYTES_MAX)]),
        RaftOutput(6, append=[_entry(6)]),
        RaftOutput(7, truncate_from=6, append=[_entry(6, 20)]),
        RaftOutput(8, append=[_entry(7)]),
        RaftOutput(9, delete_to=4),
        RaftOutput(10, append=[_entry(8)]),
    ]
    for out in steps:
        store.write([out])
        expected = [e for e in expected if e and not 0 < out.truncate_from <= e.index]
        expected = [e for e in (*expected, *out.append) if e and e.index > out.delete_to]
        assert _log(_crashed(tmp_path / "log")) == expected, out
        assert store.last_index() == (expected[-1].index if expected[-1] else 0)
    store.close()


def test_a_full_journal_moves_on_to_lmdb(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "ENTRIES_MAX", 4096)  # so that small entries can fill the file
    store = LmdbStore(tmp_path / "log")
    store.write([RaftOutput(1, HardState(1))])
    records_max = journal.FILE_BYTES // _PAGE
    for index in range(1, records_max + 3):
        _write(store, _entry(index))
    assert len(store._journal.entries) < 3
    many = [_entry(records_max + 3 + i, 1) for i in range(journal.ENTRIES_MAX + 1)]
    for begin in range(0, len(many), 500):
        _write(store, *many[begin : begin + 500])
    assert len(store._journal.entries) < 500
    expected = [*(_entry(index) for index in range(1, records_max + 3)), *many]
    assert _log(_crashed(tmp_path / "log")) == expected
    store.close()


@pytest.mark.parametrize("at", [0, 10, 18, 40])
def test_a_write_that_a_crash_cut_short_never_was(tmp_path: Path, at: int) -> None:
    _three_batches(tmp_path)
    with open(tmp_path / "journal", "r+b") as file:
        file.seek(2 * _PAGE + at)
        file.write(b"\xff" * 8)
    assert _log(tmp_path) == [_entry(1), _entry(2)]
    store = LmdbStore(tmp_path)
    _write(store, _entry(3, 50))
    store.close()
    assert _log(tmp_path) == [_entry(1), _entry(2), _entry(3, 50)]


def test_damage_to_an_earlier_batch_is_no_end_of_the_log(tmp_path: Path) -> None:
    _three_batches(tmp_path)
    with open(tmp_path / "journal", "r+b") as file:
        file.seek(_PAGE + 40)
        file.write(b"\xff" * 8)
    with pytest.raises(
        LogStoreError, match=r"record 1 of the journal is damaged.*away and keep it"
    ):
        LmdbStore(tmp_path)


def test_a_lost_journal_is_not_replaced_by_an_empty_one(tmp_path: Path) -> None:
    _three_batches(tmp_path)
    os.truncate(tmp_path / "journal", _PAGE)
    with pytest.raises(LogStoreError, match=r"the journal has 4096 bytes.*away and keep it"):
        LmdbStore(tmp_path)
    (tmp_path / "journal").unlink()
    with pytest.raises(LogStoreError, match=r"journal.*away and keep it"):
        LmdbStore(tmp_path)


def test_data_that_a_killed_process_wrote_is_durable_before_it_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel may hold a batch that never reached the disk; a power failure would take it back."""
    _three_batches(tmp_path)
    synced = []
    monkeypatch.setattr(
        os, "fdatasync", lambda fd: synced.append(os.readlink(f"/proc/self/fd/{fd}"))
    )
    LmdbStore(tmp_path).close()
    assert synced == [str(tmp_path / "journal")]


@pytest.mark.parametrize("generations", [1, 2, 5])
def test_an_older_copy_of_the_log_does_not_go_with_the_journal(
    tmp_path: Path, generations: int
) -> None:
    _three_batches(tmp_path)
    older = (tmp_path / "data.mdb").read_bytes()
    store = LmdbStore(tmp_path)
    for number in range(generations):
        store.write([RaftOutput(1, HardState(2 + number))])
        _write(store, _entry(4 + number))
    store.close()
    (tmp_path / "data.mdb").write_bytes(older)
    with pytest.raises(LogStoreError, match=r"the journal is newer than data.mdb"):
        LmdbStore(tmp_path)


def test_a_value_that_looks_like_a_newer_record_does_no_harm(tmp_path: Path) -> None:
    """It lies where the second record begins once the journal has started anew."""
    head = journal._HEADER.pack(1 << 63, 0, 0, journal._checksum(1 << 63, 0, b""))
    value = head + bytes(_PAGE)
    before = encode_entry(Entry(1, 1, LogType.COMMAND, value)).index(head)
    shift = -(journal._HEADER.size + journal._ENTRY.size + before) % _PAGE
    store = LmdbStore(tmp_path)
    store.write([RaftOutput(1, HardState(1))])
    _write(store, Entry(1, 1, LogType.COMMAND, bytes(shift) + value))
    store.write([RaftOutput(1, HardState(2))])
    _write(store, _entry(2))
    store.close()
    assert (tmp_path / "journal").read_bytes()[_PAGE:].startswith(head)
    assert [entry.index for entry in _log(tmp_path) if entry] == [1, 2]


def test_a_log_without_a_journal_gets_one(tmp_path: Path) -> None:
    store = LmdbStore(tmp_path)
    store.write([RaftOutput(1, HardState(1), append=[_entry(1)])])
    store.close()
    (tmp_path / "journal").unlink()
    env = lmdb.open(str(tmp_path), max_dbs=4)
    conf = env.open_db(b"conf")
    with env.begin(write=True) as txn:
        txn.delete(records.JOURNAL_KEY, db=conf)
        records.put(txn, conf, records.FORMAT_KEY, (2).to_bytes(4, "big"))
    env.close()
    store = LmdbStore(tmp_path)
    _write(store, _entry(2))
    store.close()
    assert _log(tmp_path) == [_entry(1), _entry(2)]


def test_the_environment_cannot_select_another_engine_of_lmdb(tmp_path: Path) -> None:
    script = (
        "import sys; from proconsul.raft.records import open_environment;"
        " print(open_environment(sys.argv[1]).lib_version()[:2])"
    )
    environment = os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}
    printed = subprocess.check_output([sys.executable, "-c", script, tmp_path], env=environment)
    assert printed == b"(0, 9)\n"
