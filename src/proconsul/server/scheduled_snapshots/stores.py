"""The interface of the places that keep snapshots, and the one that is a directory. All calls block.

Snapshots never take the last 256 MiB of the data directory's disk, and old ones are not deleted to make
space. No cluster deletes the series of another one.
"""

import errno
import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Protocol

from proconsul.domain.diagnosis.causes import snapshots as causes
from proconsul.domain.diagnosis.findings import Cause, Finding, sentence
from proconsul.domain.operator.scheduled_snapshots import SnapshotName, parse_name
from proconsul.runtime import portable
from proconsul.runtime.atomic_file import make_directory, sync_directory
from proconsul.runtime.disk_space import RESERVE_BYTES, usable_bytes
from proconsul.util.errors import ProconsulError

UNVERIFIED = ".unverified"
_CHUNK_BYTES = 1 << 20


class StoreError(ProconsulError):
    """A store has failed. The finding's reason has no credentials, and no full stop at the end."""

    def __init__(self, finding: Finding) -> None:
        super().__init__(f"{finding.reason}. {sentence(finding.advice).removesuffix('.')}")
        self.finding = finding


class UnverifiedError(StoreError):
    """The store has accepted a snapshot, but has not returned it. The snapshot stays."""


class SnapshotStore(Protocol):
    """A directory, or a prefix in a bucket. Every method may raise `StoreError`."""

    def sizes(self) -> dict[SnapshotName, int]:
        """Returns the snapshots of all clusters, with their sizes in bytes. Other files are left out."""

    def save(self, name: SnapshotName, archive: IO[bytes], sha256: str) -> None:
        """Stores a file from its start, reads it back, and compares it with the digest (in hex)."""

    def is_intact(self, name: SnapshotName) -> bool:
        """Returns False if the snapshot differs from what was to be saved."""

    def delete(self, name: SnapshotName) -> bool:
        """Deletes a snapshot, if it still exists. Returns False if the store keeps a version of it."""


def sha256_of(source: IO[bytes]) -> str:
    """Reads to the end, and returns the digest in hex."""
    digest = hashlib.sha256()
    while chunk := source.read(_CHUNK_BYTES):
        digest.update(chunk)
    return digest.hexdigest()


def corruption_in(location: str) -> StoreError:
    """Returns the error for a snapshot that was read back with another digest."""
    reason = f"{location} returned other bytes than were written"
    return StoreError(causes.STORE_CORRUPTS.found(reason))


class DirectoryStore:
    """Implements `SnapshotStore`. A file gets its name only when it is durable and verified."""

    def __init__(self, path: Path, data_dir: str = "") -> None:
        """Snapshots never take the last space on the disk of `data_dir`."""
        self._path = path
        self._data_dir = data_dir

    def sizes(self) -> dict[SnapshotName, int]:
        found = {}
        with self._errors("list"), os.scandir(self._path) as entries:
            for entry in entries:
                if (name := parse_name(entry.name)) and entry.is_file(follow_symlinks=False):
                    with suppress(FileNotFoundError):  # retention may be running
                        found[name] = entry.stat().st_size
        return found

    def save(self, name: SnapshotName, archive: IO[bytes], sha256: str) -> None:
        unverified = self._path / (name.file + UNVERIFIED)
        with self._errors("write to"):
            make_directory(self._path)
            self._delete_interrupted(name)
            self._require_space(archive.seek(0, os.SEEK_END))
            archive.seek(0)
            try:
                fd = os.open(unverified, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
                with open(fd, "wb") as file:
                    shutil.copyfileobj(archive, file)
                    file.flush()
                    portable.sync_file(fd)
                    portable.drop_cached_pages(fd)
                with unverified.open("rb") as stored:
                    if sha256_of(stored) != sha256:
                        raise corruption_in(str(self._path))
                unverified.replace(self._path / name.file)
            finally:
                with suppress(OSError):
                    unverified.unlink()
            sync_directory(self._path)

    def is_intact(self, name: SnapshotName) -> bool:
        try:
            with (self._path / name.file).open("rb") as file:
                return sha256_of(file).startswith(name.digest)
        except OSError:
            return False

    def delete(self, name: SnapshotName) -> bool:
        with self._errors("delete in"):
            (self._path / name.file).unlink(missing_ok=True)
        return True

    def _delete_interrupted(self, name: SnapshotName) -> None:
        for path in self._path.glob(f"*{UNVERIFIED}"):
            if (earlier := parse_name(path.stem)) and earlier.is_before(name):
                with suppress(OSError):
                    path.unlink()

    def _require_space(self, size: int) -> None:
        is_shared = self._data_dir and os.stat(self._data_dir).st_dev == self._path.stat().st_dev
        if is_shared and size > usable_bytes(self._data_dir):
            reason = f"The disk is nearly full, and {RESERVE_BYTES >> 20} MiB stay free for Raft"
            raise OSError(errno.ENOSPC, reason)

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            reason = f"cannot {action} {self._path}: {error.strerror}"
            finding = _cause_of(error).found(reason, values={"path": str(self._path)})
            raise StoreError(finding) from None


def _cause_of(error: OSError) -> Cause:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return causes.DIRECTORY_FULL
    if error.errno in {errno.EROFS, errno.EACCES, errno.EPERM}:
        return causes.DIRECTORY_DENIED
    return causes.DIRECTORY_FAILS
