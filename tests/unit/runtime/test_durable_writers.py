"""Every durable writer syncs its data before it renames them, and has synced all changes when it returns.

Each writer is a generator. It prepares its directory up to the first `yield`, and each further `yield`
follows a call that promises durability.
"""

import asyncio
import hashlib
import io
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from proconsul.agent.services.persisted import Persisted, Registration
from proconsul.cli.agent import debug
from proconsul.cli.main import main
from proconsul.domain.catalog.types import HealthCheck, NodeService
from proconsul.domain.operator.scheduled_snapshots import SnapshotName
from proconsul.gossip import keyring_file
from proconsul.gossip.snapshot_file import SnapshotFile
from proconsul.host.recovery import stopped_log
from proconsul.host.services import hosts_file
from proconsul.raft import journal
from proconsul.raft.core.types import HardState, RaftOutput, SnapshotMeta
from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.runtime import atomic_file
from proconsul.runtime.file_format import FileFormat
from proconsul.runtime.journaled_file import JournaledFile
from proconsul.server.operator import peers_file
from proconsul.server.scheduled_snapshots.stores import DirectoryStore
from proconsul.server.standing import disk
from proconsul.wire.raft import Configuration, Entry, LogType
from tests.support.power_cuts import power_cuts
from tests.unit.cli.cli_support import fake_agent
from tests.unit.server.operator.test_peers_file import filled

ENTRY = Entry(1, 1, LogType.COMMAND, b"data")


def atomic_files(root: Path) -> Iterator[None]:
    yield
    atomic_file.write(root / "new/folder/file", "first")
    yield
    atomic_file.replace(root / "new/folder/file", "second")
    yield
    atomic_file.rename_aside(root / "new/folder/file", ".old-")
    yield


def versioned_files(root: Path) -> Iterator[None]:
    (root / "file.json").write_text("damaged")
    yield
    FileFormat.of(list[int]).write(root / "file.json", b"[1]")
    yield


def journaled_files(root: Path) -> Iterator[None]:
    file = JournaledFile(root / "file.json", FileFormat.of(list[int]))
    yield
    file.replace(b"[1, 2, 3, 4, 5]")
    yield
    for change in (b"[6]", b"[7]"):
        assert file.append(change)
        yield


def registrations(root: Path) -> Iterator[None]:
    def fill(registration: Registration) -> None:
        registration.service(NodeService(id="web", service="web"), "token")
        registration.check(HealthCheck(check_id="alive"), None, "token")

    files = Persisted(root)
    yield
    asyncio.run(files.keep(fill))
    yield
    files.forget_service("web")
    files.forget_check("alive")
    asyncio.run(files.flushed())
    yield


def gossip_keys(root: Path) -> Iterator[None]:
    yield
    keyring_file.save(root / "serf/local.keyring", [bytes(16)], bytes(16))
    yield


def gossip_members(root: Path) -> Iterator[None]:
    async def leave() -> None:
        file = SnapshotFile(root / "local.snapshot", rejoin_after_leave=False)
        await file.load()
        file.append(["leave"])
        await file.aclose()

    (root / "local.snapshot").touch()
    yield
    asyncio.run(leave())
    yield


def compacted_gossip_members(root: Path) -> Iterator[None]:
    async def compact() -> None:
        file = SnapshotFile(root / "local.snapshot", rejoin_after_leave=False)
        await file.load()
        await file.aclose()

    (root / "local.snapshot").write_text(f"# {'x' * (1 << 18)}\nclock: 1\n")
    yield
    asyncio.run(compact())
    yield


def raft_log(root: Path) -> Iterator[None]:
    yield
    with closing(LmdbStore(root / "data/raft")) as store:
        yield
        store.write([RaftOutput(1, append=[ENTRY])])
        yield
        store.write([RaftOutput(2, hard_state=HardState(2))])
        yield


def journal_of_a_killed_process(root: Path) -> Iterator[None]:
    (root / "journal").touch()
    yield
    journal.create(root / "journal")
    yield
    with (
        pytest.MonkeyPatch.context() as killed,
        closing(journal.Journal(root / "journal", 1)) as old,
    ):
        killed.setattr(journal.portable, "sync_data", lambda _: None)
        old.append([ENTRY])
    journal.Journal(root / "journal", 1).close()
    yield


def raft_snapshots(root: Path) -> Iterator[None]:
    yield
    store = FileSnapshotStore(root / "raft")
    sink = store.create(SnapshotMeta(1, 1, Configuration(()), 1))
    sink.write(b"state")
    sink.commit()
    yield


def standing(root: Path) -> Iterator[None]:
    directory = root / "raft"
    directory.mkdir()
    (directory / "data.mdb").touch()
    yield
    disk.write(directory, disk.DiskRecord(inode=disk.log_inode(directory), set_aside="a copy"))
    yield
    disk.set_aside_if_marked(directory)
    yield


def recovery_by_peers_file(root: Path) -> Iterator[None]:
    directory = root / "raft"
    with closing(LmdbStore(directory)) as store:
        filled(store)
        yield
        peers_file.write_alone(directory, "id2", "10.0.0.2:8300")
        yield
        peers_file.obey(directory, store, FileSnapshotStore(directory))
        yield


def refused_peers_file(root: Path) -> Iterator[None]:
    (root / "peers.json").write_text("[]")
    yield
    peers_file._refuse(root / "peers.json", "the others are running")
    yield


def scheduled_snapshots(root: Path) -> Iterator[None]:
    digest = hashlib.sha256(b"archive").hexdigest()
    name = SnapshotName(datetime.fromtimestamp(0, UTC), 1, "dc1", "0123abcd", digest[:16])
    yield
    DirectoryStore(root / "backups").save(name, io.BytesIO(b"archive"), digest)
    yield


def saved_snapshots(root: Path) -> Iterator[None]:
    archive = io.BytesIO()
    write_archive(archive, ArchiveMeta("id", 1, 1, Configuration(()), 1, 1), io.BytesIO(b"x"), 0)
    with pytest.MonkeyPatch.context() as patch, fake_agent(patch) as agent:
        agent.responses["GET /v1/snapshot"] = (200, archive.getvalue())
        yield
        assert main(["snapshot", "save", str(root / "backup.snap")]) == 0
        yield


def skipped_entries(root: Path) -> Iterator[None]:
    yield
    stopped_log._save_copy(root, ENTRY)
    yield


def hosts_files(root: Path) -> Iterator[None]:
    (root / "hosts").write_text("127.0.0.1 localhost\n")
    yield
    hosts_file._overwrite(root / "hosts", b"127.0.0.1 other\n")
    yield


WRITERS = (
    atomic_files,
    versioned_files,
    journaled_files,
    registrations,
    gossip_keys,
    gossip_members,
    compacted_gossip_members,
    raft_log,
    journal_of_a_killed_process,
    raft_snapshots,
    standing,
    recovery_by_peers_file,
    refused_peers_file,
    scheduled_snapshots,
    saved_snapshots,
    skipped_entries,
    hosts_files,
)


def _contents(root: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("writer", WRITERS, ids=lambda writer: writer.__name__)
def test_a_power_cut_neither_tears_a_write_nor_undoes_a_finished_one(
    writer: Callable[[Path], Iterator[None]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, "FILE_BYTES", 4096)
    with closing(writer(tmp_path)) as steps:
        next(steps)
        before = _contents(tmp_path)
        with power_cuts(tmp_path) as model:
            for step, _ in enumerate(steps, 1):
                assert (model.early_renames, model.at_risk()) == ([], []), f"step {step}"
                assert before != (before := _contents(tmp_path)), f"step {step} wrote nothing"


def test_the_model_notices_each_missing_sync(tmp_path: Path) -> None:
    with power_cuts(tmp_path) as model:
        (tmp_path / "draft").write_text("data")
        (tmp_path / "draft").replace(tmp_path / "file")
        assert (model.early_renames, model.at_risk()) == (["draft"], [".", "file"])
        atomic_file.sync_directory(tmp_path)
        assert model.at_risk() == ["file"]
        with (tmp_path / "file").open() as file:
            os.fsync(file.fileno())
        assert model.at_risk() == []


def test_a_deleted_snapshot_loses_its_name_durably_before_its_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = FileSnapshotStore(tmp_path)
    snapshot = store.create(SnapshotMeta(1, 1, Configuration(()), 1)).commit()
    monkeypatch.setattr(shutil, "rmtree", lambda *_, **__: None)
    with power_cuts(tmp_path) as model:
        store.delete(snapshot)
        assert (store.list(), model.at_risk()) == ([], [])


def test_a_debug_archive_is_durable_before_its_sources_are_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    atomic_file.write(tmp_path / "debug/index.json", "{}")
    monkeypatch.setattr(shutil, "rmtree", lambda _: None)
    with power_cuts(tmp_path) as model:
        debug._pack(tmp_path / "debug", tmp_path / "debug.tar.gz")
        assert (model.early_renames, model.at_risk()) == ([], [])


def test_a_journal_neither_outgrows_its_file_nor_outlives_it(tmp_path: Path) -> None:
    file = JournaledFile(tmp_path / "file.json", FileFormat.of(list[int]))
    file.replace(b"[1,2,34]")
    assert [file.append(b"[5]") for _ in range(3)] == [True, True, False]
    file.replace(b"[1,2,34]")
    file.path.unlink()
    assert not file.append(b"[5]")
