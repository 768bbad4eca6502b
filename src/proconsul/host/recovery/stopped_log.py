"""Replaces an entry on which all servers halt, in the log of a stopped server."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from proconsul.host.privileges import as_owner_of_raft
from proconsul.raft.core.types import RaftOutput
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.runtime import portable
from proconsul.runtime.atomic_file import sync_directory
from proconsul.server.lifecycle.takeover import raft_directory
from proconsul.util.command_errors import CommandError
from proconsul.wire.raft import Entry, LogType, encode_entry


class StoppedLog:
    """An open log. Its methods raise `CommandError`, `RaftError` and `OSError`."""

    def __init__(self, store: LmdbStore, directory: Path) -> None:
        self._store = store
        self._directory = directory

    def entry(self, index: int) -> Entry:
        """Returns the entry with this index."""
        if (entry := self._store.get(index)) is None:
            raise CommandError(
                f"This server has no entry {index}, so nothing was changed. Its log has the entries "
                f"{self._store.first_index()} to {self._store.last_index()}"
            )
        return entry

    def replace_with_noop(self, entry: Entry) -> Path:
        """Replaces a command that no snapshot contains, and returns the path of its copy."""
        store = self._store
        if entry.type is not LogType.COMMAND:
            raise CommandError("Only a command can be replaced: check -index")
        snapshots = FileSnapshotStore(self._directory).list()
        if snapshots and snapshots[0].meta.index >= entry.index:
            raise CommandError(
                "This server has applied the entry, and its snapshot has the result: check -index"
            )
        copy = _save_copy(self._directory, entry)
        later = filter(None, map(store.get, range(entry.index + 1, store.last_index() + 1)))
        entries = [Entry(entry.index, entry.term, LogType.NOOP), *later]
        store.write([RaftOutput(1, truncate_from=entry.index, append=entries)])
        return copy


@contextmanager
def open_stopped_log(data_dir: Path) -> Iterator[StoppedLog]:
    """Opens an existing log, and acts as its owner. Raises `CommandError`, `RaftError`, `OSError`."""
    directory = raft_directory(data_dir)
    if not (directory / "data.mdb").exists():
        raise CommandError(f"There is no raft log in {directory}: check -data-dir")
    with as_owner_of_raft(directory), closing(LmdbStore(directory)) as store:
        yield StoppedLog(store, directory)


def _save_copy(directory: Path, entry: Entry) -> Path:
    path = directory / f"skipped-{entry.index}-term-{entry.term}.msgpack"
    with open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        file.write(encode_entry(entry))
        file.flush()
        portable.sync_file(file.fileno())
    sync_directory(directory)
    return path
