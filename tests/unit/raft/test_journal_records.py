"""Which batches the journal takes, and which of its records count at the next start."""

from contextlib import closing
from pathlib import Path

import pytest

from proconsul.raft import journal
from proconsul.raft.records import DamagedError
from proconsul.wire.raft import Entry, LogType

PAGE = 4096


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty journal of three pages."""
    monkeypatch.setattr(journal, "FILE_BYTES", 3 * PAGE)
    journal.create(tmp_path / "journal")
    return tmp_path / "journal"


def append(path: Path, count: int) -> list[bool]:
    entries = [Entry(index, 1, LogType.COMMAND, b"data") for index in range(count)]
    with closing(journal.Journal(path, 1)) as file:
        return [file.append([entry]) for entry in entries]


def loaded(path: Path, generation: int = 1) -> list[int]:
    with closing(journal.Journal(path, generation)) as file:
        return list(file.entries)


@pytest.mark.parametrize(("entries_max", "taken"), [(2, 2), (9, 3)])
def test_a_journal_takes_no_batch_beyond_its_size_or_its_limit_of_entries(
    path: Path, monkeypatch: pytest.MonkeyPatch, entries_max: int, taken: int
) -> None:
    monkeypatch.setattr(journal, "ENTRIES_MAX", entries_max)
    assert append(path, taken + 1) == [True] * taken + [False]
    assert loaded(path) == list(range(taken))


def test_the_records_of_an_earlier_generation_are_neither_entries_nor_damage(path: Path) -> None:
    append(path, 3)
    assert loaded(path, generation=2) == []


@pytest.mark.parametrize("record", range(3))
def test_only_the_last_record_may_be_torn(path: Path, record: int) -> None:
    append(path, 3)
    content = bytearray(path.read_bytes())
    content[content.index(b"data", record * PAGE)] ^= 1
    path.write_bytes(content)
    if record == 2:
        assert loaded(path) == [0, 1]
    else:
        with pytest.raises(DamagedError, match=f"record {record} "):
            loaded(path)
