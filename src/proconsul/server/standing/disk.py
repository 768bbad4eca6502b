"""The file in Raft's directory that says whose log this is, and whether it is complete.

All functions block, and raise `OSError`.

A copy is recognised by the inodes of the log and of `standing.json`, which is replaced at each start and at
each poll after a write. Files that are overwritten in place with a backup of the last 30 s therefore look
intact. On a file system without stable inodes, every start counts as a copy.

Setting data aside marks the directory and ends the agent. The next start renames it to `raft.set-aside-TIME`.

See docs/design/consensus.md.
"""

import logging
import os
from copy import replace
from pathlib import Path

import msgspec
from msgspec import Struct, field

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import COPIED
from proconsul.runtime import atomic_file, portable
from proconsul.runtime.file_format import FileFormat, NewerFormatError
from proconsul.util.errors import ConfigError

log = logging.getLogger("proconsul.server")

FILE = "standing.json"
SET_ASIDE = ".set-aside-"
"""Follows the name of Raft's directory, and is followed by the time."""
JOIN_ONLY_FILE = "join-only"
"""Keeps a server whose data were set aside from founding a cluster. It contains the reason."""
_LATEST_FILE = "log-inode"
"""It is beside Raft's directory, and reveals an earlier directory that was moved back."""


class DiskRecord(Struct, frozen=True):
    """A directory with a log and without this record counts as intact, since older builds write none."""

    lineage: Lineage = field(default_factory=Lineage)
    inode: str = ""
    """The result of `log_inode` when the log was last known to be complete; empty if it never was."""
    recovered_from: Lineage | None = None
    """The lineage before the last `peers.json`."""
    set_aside: str = ""
    """The reason why this directory must not be used again."""
    own_inode: str = ""
    """The inode of the record's file. Each write changes it, which reveals a restore in place."""
    moved_to: str = ""
    """The request of the copy to which `operator raft move` has given the vote. It implies `set_aside`."""


_FORMAT = FileFormat.of(DiskRecord)


def log_inode(directory: Path) -> str:
    """Returns a value that changes when the log's file is replaced by a copy, but not when it is moved."""
    return _inode(directory / "data.mdb")


def identity(directory: Path) -> str:
    """Returns a value that differs between copies of the directory, and changes with each `write`."""
    # Without random generations, two new file systems assign the same inodes.
    changed_ns = (directory / FILE).stat().st_ctime_ns
    return f"{log_inode(directory)}/{_inode(directory / FILE)}/{changed_ns}"


def _inode(path: Path) -> str:
    with path.open("rb") as file:
        generation = portable.inode_generation(file.fileno()).hex()
        return f"{os.fstat(file.fileno()).st_ino}-{generation}"


def read(directory: Path) -> DiskRecord | None:
    """Returns the record, or None. If it is not the latest one, its `inode` matches no log.

    Raises `ConfigError` if it is damaged, or from a newer release.
    """
    try:
        record = _FORMAT.parse((directory / FILE).read_bytes())
    except FileNotFoundError, NotADirectoryError:
        return None
    except NewerFormatError as error:
        raise ConfigError(
            f"Cannot read {directory / FILE}: {error}. Start this server with that release again"
        ) from None
    except ValueError as error:
        raise ConfigError(
            f"{directory / FILE} is damaged ({error}): move {directory} away to let this server fetch its"
            " state from the others. If it is the only server, delete only that file"
        ) from None
    is_same_file = record.own_inode == _inode(directory / FILE)
    is_current = is_same_file and _latest(directory) in ("", record.inode)
    return record if is_current or not record.inode else replace(record, inode=COPIED)


def _latest(directory: Path) -> str:
    path = directory.with_name(_LATEST_FILE)
    return path.read_text(encoding="ascii", errors="replace") if path.exists() else ""


def write(directory: Path, record: DiskRecord) -> None:
    """Replaces the record durably."""
    if record.inode == log_inode(directory) != _latest(directory):
        atomic_file.replace(directory.with_name(_LATEST_FILE), record.inode)
    new = directory / f"{FILE}.new"
    with new.open("wb") as file:
        file.write(_FORMAT.stamped(msgspec.json.encode(replace(record, own_inode=_inode(new)))))
        file.flush()
        portable.sync_file(file.fileno())
    new.replace(directory / FILE)
    atomic_file.sync_directory(directory)


def set_aside(directory: Path) -> Path:
    """Renames Raft's directory, which must not be in use. Returns its new path."""
    return atomic_file.rename_aside(directory, SET_ASIDE)


def set_aside_if_marked(directory: Path) -> None:
    """Renames a directory that an earlier run has marked, unless it has a `peers.json` to recover from.

    The new directory has only `JOIN_ONLY_FILE`. Raises `ConfigError`, also if the directory was moved.
    """
    record = read(directory)
    if record is None or not record.set_aside or (directory / "peers.json").exists():
        return
    if record.moved_to:
        raise ConfigError(
            f"{directory} must not be used, because {record.set_aside}. Start the server with the new"
            " data directory, and erase this one"
        )
    try:
        target = set_aside(directory)
    except OSError as error:
        raise ConfigError(
            f"{directory} cannot be renamed ({error}), and must not be used, because {record.set_aside}."
            " Move its content elsewhere"
        ) from None
    log.warning(
        "the earlier state of this server is kept in %s: %s."
        " Writes that only this server has accepted may be lost",
        target,
        record.set_aside,
    )
    atomic_file.make_directory(directory)
    atomic_file.replace(directory / JOIN_ONLY_FILE, record.set_aside)
