"""Inspects the Raft directory of this machine's server. Call these functions as its owner."""

import fcntl
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path

from proconsul.raft import recovery
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LOCK_FILE, LmdbStore, LogStoreError
from proconsul.util.command_errors import error_prefix


def is_in_use(directory: Path) -> bool:
    """Returns True if an agent has the log open. Raises `OSError`."""
    with suppress(FileNotFoundError), (directory / LOCK_FILE).open("r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def has_state(directory: Path, *, is_read_only: bool = False) -> bool:
    """Returns False if the directory is that of a server that has only waited for others.

    Opening a log creates missing files and upgrades its format, so `is_read_only` opens a temporary
    copy. Raises `LogStoreError` or `CommandError` if the log is damaged or in use.
    """
    if any(directory.glob("snapshots/*/meta.json")):
        return True
    # The store refuses a log that is in use before it writes anything.
    needs_copy = is_read_only and not is_in_use(directory)
    with (
        _copy_of_log(directory) if needs_copy else nullcontext(directory) as path,
        closing(LmdbStore(path)) as log,
    ):
        return recovery.has_state(log, FileSnapshotStore(path))


@contextmanager
def _copy_of_log(directory: Path) -> Iterator[Path]:
    with (
        tempfile.TemporaryDirectory() as copy,
        error_prefix(f"In a copy of {directory}", LogStoreError),
    ):
        for path in filter(Path.is_file, directory.iterdir()):
            shutil.copy(path, copy)
        yield Path(copy)
