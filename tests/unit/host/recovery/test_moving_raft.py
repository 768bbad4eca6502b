"""`operator raft move` leaves at most one directory with the vote."""

import shutil
import time
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.app.server_parts.consensus import RaftDisk
from proconsul.cli.main import main
from proconsul.host.recovery.moving import accept_vote, release_vote, request_vote
from proconsul.raft.core.types import HardState, RaftOutput
from proconsul.raft.store import LmdbStore
from proconsul.server.standing import disk
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ConfigError
from proconsul.wire.raft import Entry, LogType


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr("proconsul.raft.journal.FILE_BYTES", 8192)
    directory = tmp_path / "source/raft"
    LmdbStore(directory).close()
    directory.with_name("node-id").write_text("s1")
    disk.write(directory, disk.DiskRecord(inode=disk.log_inode(directory)))
    return directory.parent


def copy_of(source: Path, name: str = "copy") -> Path:
    return shutil.copytree(source, source.with_name(name))


def votes(data_dir: Path) -> bool:
    return disk.read(data_dir / "raft").inode == disk.log_inode(data_dir / "raft")


def test_the_source_retires_before_the_copy_votes(
    source: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def move(*flags: str) -> str:
        assert main(["operator", "raft", "move", *flags]) == 0
        return capsys.readouterr().out.split()[-1]

    copy = copy_of(source)
    request = move(f"-to={copy}")
    assert (votes(source), votes(copy)) == (True, False)
    receipt = move(f"-from={source}", request)
    assert (votes(source), votes(copy)) == (False, False)
    assert move(f"-from={source}", request) == receipt
    move(f"-to={copy}", receipt)
    assert (votes(source), votes(copy)) == (False, True)
    with pytest.raises(ConfigError, match="has given its vote to a copy"):
        RaftDisk(source)


def test_no_second_copy_gets_the_vote(source: Path) -> None:
    first = copy_of(source)
    second = copy_of(source, "second")
    receipt = release_vote(source, request_vote(first))
    with pytest.raises(CommandError, match="has given its vote"):
        release_vote(source, request_vote(second))
    with pytest.raises(CommandError, match="no vote to give"):
        release_vote(first, request_vote(second))
    with pytest.raises(CommandError, match="receipt"):
        accept_vote(second, receipt)


def test_a_pending_recovery_does_not_give_the_vote_to_both(source: Path) -> None:
    copy = copy_of(source)
    (source / "raft/peers.json").write_text("[]")
    with pytest.raises(CommandError, match="both directories"):
        release_vote(source, request_vote(copy))
    assert votes(source)


def test_a_receipt_does_not_fit_a_copy_with_the_same_inode_numbers(
    source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = copy_of(source)
    time.sleep(0.02)  # The times of files are coarse.
    second = copy_of(source, "second")
    inode = disk._inode
    monkeypatch.setattr(disk, "_inode", lambda path: inode(path) if source in path.parents else "7")
    receipt = release_vote(source, request_vote(first))
    accept_vote(first, receipt)
    with pytest.raises(CommandError, match="receipt"):
        accept_vote(second, receipt)


def test_a_receipt_does_not_work_again_after_a_restore_in_place(source: Path) -> None:
    copy = copy_of(source)
    backup = copy_of(source, "backup")
    receipt = release_vote(source, request_vote(copy))
    accept_vote(copy, receipt)
    shutil.copytree(backup, copy, dirs_exist_ok=True)
    with pytest.raises(CommandError, match="receipt"):
        accept_vote(copy, receipt)


@pytest.mark.parametrize(
    "promise",
    [
        RaftOutput(1, hard_state=HardState(2, 2, b"s2")),
        RaftOutput(1, append=[Entry(1, 1, LogType.NOOP)]),
    ],
)
def test_a_copy_that_lacks_a_promise_is_refused(source: Path, promise: RaftOutput) -> None:
    request = request_vote(copy_of(source))
    with closing(LmdbStore(source / "raft")) as store:
        with pytest.raises(CommandError, match="stop its agent"):
            release_vote(source, request)
        store.write([promise])
    with pytest.raises(CommandError, match="differs"):
        release_vote(source, request)
    assert votes(source)
