"""Snapshots on disk, like hashicorp/raft's FileSnapshotStore.

Each snapshot has a directory `<term>-<index>-<milliseconds>` with `meta.json` and `state.bin`. It is written
with a temporary name, synced and renamed, and its parent is synced. It is deleted in the reverse order. A
directory without that suffix is therefore complete, and a CRC detects later damage. Directories with other
names are ignored. All calls block, so use worker threads.
"""

import contextlib
import json
import logging
import os
import re
import shutil
import tempfile
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO, Protocol, override

from msgspec import Struct

from proconsul.raft.core.types import RaftError, SnapshotMeta
from proconsul.runtime import portable
from proconsul.runtime.atomic_file import make_directory, sync_directory
from proconsul.util.errors import WireError
from proconsul.util.exhaustion import NO_RESOURCES
from proconsul.wire.raft import decode_configuration, encode_configuration

log = logging.getLogger("proconsul.snapshot")

_TMP = ".tmp"
_NAME = re.compile(r"\d+-\d+-\d+")
_READ_BYTES = 1 << 20


class SnapshotError(RaftError):
    """A snapshot cannot be written or read. The message names its path."""


class RollbackError(SnapshotError):
    """An invalid snapshot could not be deleted, and may still be there at the next start."""


class Snapshot(Struct, frozen=True):
    """A complete snapshot: `size` bytes at `path`."""

    meta: SnapshotMeta
    size: int
    path: Path


class Sink(Protocol):
    """Receives a snapshot's bytes. End it with `commit` or `abort`."""

    def write(self, data: bytes) -> None: ...
    def open(self) -> BinaryIO: ...
    def commit(self) -> Snapshot: ...
    def abort(self) -> None: ...


class FileSnapshotSink:
    """The sink of a `FileSnapshotStore`."""

    def __init__(self, store: FileSnapshotStore, meta: SnapshotMeta, name: str) -> None:
        self._store = store
        self._meta = meta
        self._final = store.path / name
        self._tmp = store.path / (name + _TMP)
        self._size = self._crc = 0
        try:
            self._tmp.mkdir(mode=0o700)
            self._file = open(self._tmp / "state.bin", "wb")  # noqa: SIM115
        except OSError as error:
            shutil.rmtree(self._tmp, ignore_errors=True)
            raise SnapshotError(f"snapshot {self._tmp} cannot be created: {error}") from error

    def write(self, data: bytes) -> None:
        """Appends bytes."""
        try:
            self._file.write(data)
        except OSError as error:
            raise SnapshotError(f"snapshot {self._tmp} cannot be written: {error}") from error
        self._crc = zlib.crc32(data, self._crc)
        self._size += len(data)

    def open(self) -> BinaryIO:
        """Opens the bytes written so far, to check them before `commit`."""
        try:
            self._file.flush()
            return open(self._tmp / "state.bin", "rb")
        except OSError as error:
            raise SnapshotError(f"snapshot {self._tmp} cannot be read: {error}") from error

    def commit(self) -> Snapshot:
        """Makes the snapshot durable and visible. After an error, nothing is visible.

        Raises `RollbackError` if that cannot be guaranteed.
        """
        meta = self._meta
        snapshot = Snapshot(meta, self._size, self._final)
        fields = {
            "Version": 1,
            "Index": meta.index,
            "Term": meta.term,
            "Configuration": encode_configuration(meta.configuration).hex(),
            "ConfigurationIndex": meta.configuration_index,
            "Size": self._size,
            "CRC32": self._crc,
        }
        text = json.dumps({**fields, "MetaCRC32": _crc(fields)})
        try:
            self._file.flush()
            portable.sync_file(self._file.fileno())
            self._file.close()
            with open(self._tmp / "meta.json", "w", encoding="utf-8") as file:
                file.write(text)
                file.flush()
                portable.sync_file(file.fileno())
            sync_directory(self._tmp)
            self._store.checksums[self._final] = self._crc
            self._tmp.rename(self._final)
        except OSError as error:
            raise SnapshotError(f"snapshot {self._final} cannot be written: {error}") from error
        try:
            sync_directory(self._store.path)
        except OSError as error:
            self._store.delete(snapshot)
            raise SnapshotError(f"snapshot {self._final} cannot be written: {error}") from error
        return snapshot

    def abort(self) -> None:
        """Deletes the snapshot."""
        with contextlib.suppress(OSError):  # the disk may have no space for buffered data
            self._file.close()
        shutil.rmtree(self._tmp, ignore_errors=True)


class FileSnapshotStore:
    """The newest `retain` snapshots in `<base>/snapshots`."""

    def __init__(self, base: str | os.PathLike[str], retain: int = 2) -> None:
        self.path = Path(base) / "snapshots"
        self._retain = retain
        self.checksums: dict[Path, int] = {}
        """The CRC of each snapshot when this process wrote or first verified it."""
        try:
            make_directory(self.path)
            for leftover in self.path.glob("*" + _TMP):
                shutil.rmtree(leftover, ignore_errors=True)
        except OSError as error:
            raise SnapshotError(f"snapshot path {self.path} not accessible: {error}") from error

    def create(self, meta: SnapshotMeta) -> Sink:
        """Begins a snapshot."""
        try:
            name = self._new_name(meta)
        except OSError as error:
            raise SnapshotError(f"no snapshot in {self.path} can be created: {error}") from error
        return FileSnapshotSink(self, meta, name)

    def _new_name(self, meta: SnapshotMeta) -> str:
        """Returns a directory name newer than all others of the entry, even if the clock went back."""
        prefix = f"{meta.term}-{meta.index}-"
        taken = [p for p in snapshot_directories(self.path) if p.name.startswith(prefix)]
        newest = max(map(_milliseconds, taken), default=0)
        return f"{prefix}{max(time.time_ns() // 1_000_000, newest + 1)}"

    def damaged(self) -> list[Path]:
        """Returns the directories of the snapshots that have changed. Raises `OSError`."""
        paths = sorted(snapshot_directories(self.path)) if self.path.exists() else []
        # A snapshot may be deleted while it is read.
        return [path for path in paths if not self._verify(path) and path.exists()]

    def _verify(self, directory: Path) -> bool:
        """Returns True if a snapshot is intact. Raises `OSError` if the fault is not that of its files."""
        try:
            fields = _fields(directory)
            crc = size = 0
            with open(directory / "state.bin", "rb") as file:
                while chunk := file.read(_READ_BYTES):
                    crc = zlib.crc32(chunk, crc)
                    size += len(chunk)
        except ValueError:
            return False
        except OSError as error:
            if error.errno in NO_RESOURCES:
                raise
            return False
        matches = (crc, size) == (fields.get("CRC32"), fields.get("Size"))
        return matches and crc == self.checksums.setdefault(directory, crc)

    def list(self) -> list[Snapshot]:
        """Returns all complete snapshots, the newest first. Logs and skips unreadable ones."""
        found: list[Snapshot] = []
        for directory in snapshot_directories(self.path):
            try:
                found.append(_read_meta(directory))
            except (OSError, ValueError, KeyError, TypeError, WireError) as error:
                log.warning("snapshot %s is not readable, ignored: %s", directory, error)
        found.sort(key=lambda s: (s.meta.term, s.meta.index, _milliseconds(s.path)), reverse=True)
        return found

    def intact(self) -> Iterator[Snapshot]:
        """Yields the snapshots with correct checksums, the newest first. Reads each one only when needed."""
        for snapshot in self.list():
            try:
                is_intact = self._verify(snapshot.path)
            except OSError:
                is_intact = False
            if is_intact:
                yield snapshot
            else:
                log.error("snapshot %s is damaged, trying the one before", snapshot.path)

    def find(self, index: int, term: int) -> Snapshot | None:
        """Returns the intact snapshot that ends with this entry; None if there is none."""
        return next(
            (s for s in self.intact() if (s.meta.index, s.meta.term) == (index, term)), None
        )

    def open(self, snapshot: Snapshot) -> BinaryIO:
        """Opens the bytes of a snapshot."""
        try:
            return open(snapshot.path / "state.bin", "rb")
        except OSError as error:
            raise SnapshotError(f"snapshot {snapshot.path} cannot be read: {error}") from error

    def delete(self, snapshot: Snapshot) -> None:
        """Deletes a snapshot completely and durably. Raises `RollbackError`."""
        gone = snapshot.path.with_name(snapshot.path.name + _TMP)
        try:
            snapshot.path.rename(gone)
            sync_directory(self.path)
        except OSError as error:
            raise RollbackError(
                f"snapshot {snapshot.path} is invalid, and cannot be deleted ({error}): delete "
                "it, then restart"
            ) from error
        self.checksums.pop(snapshot.path, None)
        shutil.rmtree(gone, ignore_errors=True)

    def close(self) -> None:
        """Does nothing, because committed snapshots are on disk."""

    def reap(self, current: Snapshot) -> None:
        """Deletes all snapshots except `current` and the newest others, `retain` in total.

        If one cannot be deleted, the next call tries again.
        """
        with contextlib.suppress(OSError, RollbackError):
            others = [s for s in self.list() if s.path != current.path]
            for old in others[self._retain - 1 :]:
                self.delete(old)


class MemorySnapshotStore(FileSnapshotStore):
    """A store that ends with the process, for `-dev` servers and tests.

    Its files are in a directory below the system's temporary one. That is created for the first snapshot, so
    that a process which is killed earlier leaves nothing behind.
    """

    def __init__(self) -> None:
        self.path = Path(tempfile.gettempdir(), f"proconsul-snapshots-{os.urandom(16).hex()}")
        self._retain = 1
        self.checksums = {}

    @override
    def create(self, meta: SnapshotMeta) -> Sink:
        try:
            self.path.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise SnapshotError(f"snapshot path {self.path} not accessible: {error}") from error
        return super().create(meta)

    @override
    def list(self) -> list[Snapshot]:
        return super().list() if self.path.exists() else []

    @override
    def close(self) -> None:
        """Deletes all snapshots."""
        shutil.rmtree(self.path, ignore_errors=True)


def _milliseconds(path: Path) -> int:
    return int(path.name.rpartition("-")[2])


def _read_meta(directory: Path) -> Snapshot:
    fields = _fields(directory)
    meta = SnapshotMeta(
        int(fields["Index"]),
        int(fields["Term"]),
        decode_configuration(bytes.fromhex(fields["Configuration"])),
        int(fields["ConfigurationIndex"]),
    )
    return Snapshot(meta, int(fields["Size"]), directory)


def _fields(directory: Path) -> dict[str, Any]:
    """Returns the content of `meta.json`. Raises ValueError if it was changed."""
    fields = json.loads((directory / "meta.json").read_text(encoding="utf-8"))
    if not isinstance(fields, dict):
        raise ValueError("meta.json is not a JSON object")
    expected = fields.pop("MetaCRC32", None)  # old snapshots have none
    if expected is not None and expected != _crc(fields):
        raise ValueError("the checksum of meta.json is wrong")
    return fields


def _crc(fields: dict[str, Any]) -> int:
    return zlib.crc32(json.dumps(fields, sort_keys=True).encode())


def snapshot_directories(path: Path) -> list[Path]:
    """Returns the snapshots in `path`, intact or damaged, without other directories (`lost+found`)."""
    return [p for p in path.iterdir() if _NAME.fullmatch(p.name) and p.is_dir()]
