"""`operator raft skip-entry` on a real log: what it refuses, and that the log then stays as it was."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.raft.core.types import HardState, RaftOutput, SnapshotMeta
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.wire.msgpack import pack
from proconsul.wire.raft import Configuration, Entry, LogType, RaftPeer, Suffrage, decode_entry

NOBODY = 65534
COMMAND = ["operator", "raft", "skip-entry"]
ENTRIES = [
    Entry(1, 1, LogType.COMMAND, b"\2" + pack({"Op": "set", "Rows": [{"Token": "s3cret"}]})),
    Entry(2, 1, LogType.NOOP),
    Entry(3, 1, LogType.BARRIER),
    Entry(4, 1, LogType.COMMAND, b"\x7e\xc1"),
    Entry(5, 1, LogType.COMMAND, b"\2s3cret", extensions=b"chunk"),
]


@pytest.fixture
def raft(tmp_path: Path) -> Path:
    """The directory of a log with `ENTRIES`, and of a snapshot that contains the first one."""
    with closing(LmdbStore(tmp_path / "raft")) as store:
        store.write([RaftOutput(1, HardState(1), append=ENTRIES)])
    members = Configuration((RaftPeer(Suffrage.VOTER, "one", "10.0.0.1:8300"),))
    FileSnapshotStore(tmp_path / "raft").create(SnapshotMeta(1, 1, members, 0)).commit()
    return tmp_path / "raft"


@pytest.mark.parametrize(
    ("flags", "status", "message"),
    [
        ("-replace", 1, "Both -data-dir and -index are required"),
        ("-index=1 -replace", 1, "its snapshot has the result"),
        ("-index=2 -replace", 0, "already a no-op"),
        ("-index=3 -replace", 1, "Only a command can be replaced"),
        ("-index=4", 0, "Its content cannot be shown"),
        ("-index=5", 0, "one chunk of a large command"),
        ("-index=6 -replace", 1, "Its log has the entries 1 to 5"),
    ],
)
def test_the_log_is_left_alone_and_no_secret_is_shown(
    raft: Path, capsys: pytest.CaptureFixture[str], flags: str, status: int, message: str
) -> None:
    assert main([*COMMAND, f"-data-dir={raft.parent}", *flags.split()]) == status
    output = "".join(capsys.readouterr())
    assert message in output
    assert "s3cret" not in output
    with closing(LmdbStore(raft)) as store:
        assert [store.get(entry.index) for entry in ENTRIES] == ENTRIES


def test_only_the_named_entry_is_replaced_and_a_private_copy_stays(raft: Path) -> None:
    assert main([*COMMAND, f"-data-dir={raft.parent}", "-index=4", "-replace"]) == 0
    with closing(LmdbStore(raft)) as store:
        entries = [store.get(entry.index) for entry in ENTRIES]
    assert entries == [*ENTRIES[:3], Entry(4, 1, LogType.NOOP), ENTRIES[4]]
    copy = raft / "skipped-4-term-1.msgpack"
    assert (decode_entry(copy.read_bytes()), copy.stat().st_mode & 0o077) == (ENTRIES[3], 0)


def test_no_log_is_created_in_a_wrong_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([*COMMAND, f"-data-dir={tmp_path}", "-index=1"]) == 1
    assert "There is no raft log" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
@pytest.mark.parametrize("volume_owner", [0, NOBODY])
def test_root_follows_no_link_of_the_agent_to_its_own_files(
    raft: Path, volume_owner: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for path in (raft, *raft.rglob("*")):
        os.chown(path, NOBODY, NOBODY)
    os.chown(raft.parent, volume_owner, volume_owner)
    raft.parent.chmod(0o755)
    monkeypatch.chdir(raft.parent)  # only root can enter the directories above it
    (victim := raft.parent / "victim").write_text("intact")
    (copy := raft / "skipped-4-term-1.msgpack").symlink_to("../victim")
    command = [*COMMAND, "-data-dir=.", "-index=4", "-replace"]
    assert main(command) == 1
    assert victim.read_text() == "intact"

    copy.unlink()
    assert main(command) == 0
    assert {path.stat().st_uid for path in (copy, *raft.rglob("*"))} == {NOBODY}
