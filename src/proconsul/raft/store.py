"""Stores the log, the term and the vote in LMDB: one environment, and one sync per batch of outputs.

`write` blocks until the data are on disk, so call it on a worker thread. Any thread may read. The layout
resembles raft-boltdb's: a table `logs` (8-byte big-endian index -> entry) and a table `conf` (format, term
and vote). LMDB has no checksums, so every value begins with one over key and value. At the start, the whole
log is checked, and damaged records are refused.

Entries are encoded as on the wire. The file does not shrink, but its free pages are used again. Python has no
library for Consul's BoltDB, so a server that replaces Consul fetches the state from the leader.
"""

import contextlib
import errno
import fcntl
import os
import shutil
import struct
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

import lmdb

from proconsul.raft import journal
from proconsul.raft.core.log import MemoryLogStore
from proconsul.raft.core.types import REFETCH, HardState, RaftError, RaftOutput
from proconsul.raft.records import (
    FORMAT,
    FORMAT_KEY,
    HARD_KEY,
    JOURNAL_KEY,
    MAP_BYTES,
    WITHOUT_JOURNAL,
    DamagedError,
    check_in_child,
    get,
    open_environment,
    pad_truncated_file,
    put,
)
from proconsul.raft.snapshots import snapshot_directories
from proconsul.runtime import portable
from proconsul.runtime.atomic_file import make_directory, sync_directory
from proconsul.util.errors import WireError
from proconsul.util.exhaustion import NO_SPACE
from proconsul.wire.raft import Entry, decode_entry, encode_entry

LOCK_FILE = "in-use.lock"
"""The lock by which a second agent on the same directory is refused."""
_INDEX_MAX = (1 << 64) - 1

# The index and term of a committed entry, and their offset in the lock file.
_COMMITTED = struct.Struct(">QQ")
_COMMITTED_AT = 16

_FULL = tuple(os.strerror(code) for code in NO_SPACE)
_FULL_BYTES = 1 << 20
"""With less free space, LMDB's EIO means that a full disk interrupted the write."""


class LogStoreError(RaftError):
    """The log on disk cannot be used. The message names the path and what to do."""


class DiskFull(LogStoreError):
    """The disk has no space for the write. Nothing was written, so it can be repeated."""


class RaftStore(Protocol):
    """Stores the log, the term and the vote of a `RaftNode`."""

    blocking: bool
    """True if `write` waits for a disk and must run on a worker thread."""

    def first_index(self) -> int: ...
    def last_index(self) -> int: ...
    def get(self, index: int) -> Entry | None: ...
    def hard_state(self) -> HardState: ...
    def write(self, outputs: Sequence[RaftOutput]) -> None: ...
    def note_committed(self, index: int, term: int) -> None: ...
    def committed(self) -> tuple[int, int]: ...
    def close(self) -> None: ...


class MemoryStore(MemoryLogStore):
    """Keeps everything in memory, for `-dev` servers and tests."""

    blocking = False

    def __init__(self) -> None:
        super().__init__()
        self._hard = HardState()

    def hard_state(self) -> HardState:
        """Returns term and vote."""
        return self._hard

    def write(self, outputs: Sequence[RaftOutput]) -> None:
        """Applies the changes of the outputs in order."""
        for out in outputs:
            self._hard = out.hard_state or self._hard
            if out.truncate_from:
                self.delete(out.truncate_from, _INDEX_MAX)
            self.append(out.append)
            if out.delete_to:
                self.delete(0, out.delete_to)

    def note_committed(self, index: int, term: int) -> None:
        """Does nothing, because there is no later run."""

    def committed(self) -> tuple[int, int]:
        """Returns (0, 0), because there was no earlier run."""
        return 0, 0

    def close(self) -> None:
        """Does nothing."""


class LmdbStore:
    """The log, term and vote in the directory `path`, which is created if it is missing.

    Small batches of new entries are first in the journal (`journal.Journal`). The next transaction in LMDB
    includes them. Raises `LogStoreError` if the directory is in use, damaged, not writable, or belongs to
    another program.
    """

    blocking = True

    def __init__(self, path: str | os.PathLike[str], map_bytes: int = MAP_BYTES) -> None:
        self._path = Path(path)
        self._resizing = threading.Lock()
        """LMDB forbids transactions while its map grows."""
        self._lock_fd = self._lock_directory()
        opened = contextlib.ExitStack()
        opened.callback(os.close, self._lock_fd)
        try:
            self._create_or_find()
            self._probe()
            self._env = open_environment(self._path, map_bytes)
            opened.callback(self._env.close)
            pad_truncated_file(self._env, self._path)
            self._logs = self._env.open_db(b"logs")
            self._conf = self._env.open_db(b"conf")
            self._check_format()
            self._journal = self._open_journal()
            self._noted = self.committed()[0]
        except (lmdb.Error, OSError, WireError, DamagedError) as error:
            opened.close()
            if _is_full(error, self._path):
                raise LogStoreError(
                    f"raft log in {self._path} cannot be opened ({error}): free space on its disk"
                ) from error
            raise LogStoreError(
                f"raft log in {self._path} cannot be opened ({error}): it is damaged or not a raft "
                f"log; {REFETCH}"
            ) from error
        except LogStoreError:
            opened.close()
            raise

    def _create_or_find(self) -> None:
        """Creates a new log, completely or not at all. Refuses to if there was one before."""
        path = self._path / "data.mdb"
        if path.exists():
            if path.stat().st_size == 0:
                raise LogStoreError(f"raft log {path} is empty, its content is lost: {REFETCH}")
            self._note_log()
            return
        snapshots = self._path / "snapshots"
        if os.fstat(self._lock_fd).st_size or (
            snapshots.is_dir() and snapshot_directories(snapshots)
        ):
            raise LogStoreError(f"raft log {path} is missing, although there was one: {REFETCH}")
        new = self._path / "new"
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(mode=0o700)
        env = open_environment(new)
        try:
            conf = env.open_db(b"conf")
            with env.begin(write=True) as txn:
                # `_check_format` adds the journal, as for an old log
                put(txn, conf, FORMAT_KEY, WITHOUT_JOURNAL.to_bytes(4, "big"))
        finally:
            env.close()
        (new / "data.mdb").rename(path)
        shutil.rmtree(new, ignore_errors=True)
        self._note_log()
        portable.sync_file(self._lock_fd)
        sync_directory(self._path)

    def _note_log(self) -> None:
        """Records that there is a log, so that its absence is an error.

        On a full disk, the next start does it.
        """
        with contextlib.suppress(OSError):
            if os.fstat(self._lock_fd).st_size == 0:
                os.write(self._lock_fd, b"there is a log\n")

    def _probe(self) -> None:
        """Reads the whole log once in a child process, because a damaged page can kill the process that reads
        it.

        Blocks for about a microsecond per entry. Raises `LogStoreError`.
        """
        reading, writing = os.pipe()
        child = os.fork()
        if child == 0:
            check_in_child(self._path, writing, self._lock_fd)
        os.close(writing)
        with open(reading, "rb") as pipe:
            reason = pipe.read().decode()
        _, status = os.waitpid(child, 0)
        if status:
            raise LogStoreError(
                f"raft log in {self._path} is damaged or not a raft log"
                f" ({reason or f'reading it ended by signal {os.WTERMSIG(status)}'}): {REFETCH}"
            )

    def _check_format(self) -> None:
        number = -1
        while number < 0:
            try:
                with self._env.begin(write=True) as txn:
                    if txn.get(FORMAT_KEY, db=self._conf) is None:
                        self._upgrade(txn)
                    number = int.from_bytes(get(txn, self._conf, FORMAT_KEY) or b"", "big")
                    if number == WITHOUT_JOURNAL:
                        self._begin_journal(txn)
                        number = FORMAT
            except lmdb.MapFullError:
                self._grow()
        if number != FORMAT:
            raise LogStoreError(
                f"raft log in {self._path} has format {number}, but this version needs {FORMAT}: run "
                f"the version that wrote it, or {REFETCH}"
            )

    def _upgrade(self, txn: Any) -> None:
        """Upgrades from format 1: adds a checksum to every record."""
        index = 0
        with txn.cursor(db=self._logs) as cursor:
            while cursor.set_range(index.to_bytes(8, "big")):
                key, value = (bytes(item) for item in cursor.item())
                index = int.from_bytes(key, "big")
                if decode_entry(value).index != index:
                    raise WireError("an entry is not where it should be")
                put(txn, self._logs, key, value)
                index += 1
        numbers = [txn.pop(key, db=self._conf) or b"" for key in (b"CurrentTerm", b"LastVoteTerm")]
        candidate = txn.pop(b"LastVoteCand", db=self._conf) or b""
        hard = b"".join(number.rjust(8, b"\0") for number in numbers) + candidate
        put(txn, self._conf, HARD_KEY, hard)
        put(txn, self._conf, FORMAT_KEY, WITHOUT_JOURNAL.to_bytes(4, "big"))

    def _begin_journal(self, txn: Any) -> None:
        """Upgrades from format 2.

        The first generation is random, so that no client's value can look like a record.
        """
        journal.create(self._path / "journal")
        sync_directory(self._path)
        generation = int.from_bytes(os.urandom(7), "big")
        put(txn, self._conf, JOURNAL_KEY, generation.to_bytes(8, "big"))
        put(txn, self._conf, FORMAT_KEY, FORMAT.to_bytes(4, "big"))

    def _open_journal(self) -> journal.Journal:
        with self._env.begin() as txn:
            generation = int.from_bytes(get(txn, self._conf, JOURNAL_KEY) or b"", "big")
        return journal.Journal(self._path / "journal", generation)

    def _lock_directory(self) -> int:
        for path in (self._path, *self._path.parents):
            if path.exists() and not path.is_dir():
                raise LogStoreError(
                    f"{path} is a file where a directory for raft's data should be: move it away, "
                    "or set another data directory"
                )
        try:
            make_directory(self._path)
            if (self._path / "raft.db").exists():
                raise LogStoreError(
                    f"{self._path} has a raft log of HashiCorp Consul (raft.db), which cannot be "
                    "read: use another data directory and let this server join the others"
                )
            fd = os.open(self._path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise LogStoreError(f"raft directory {self._path} is not usable: {error}") from error
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(fd)
            raise LogStoreError(
                f"raft directory {self._path} is in use by another process: stop it, or set "
                "another data directory"
            ) from error
        return fd

    @contextmanager
    def _reading(self) -> Iterator[Any]:
        try:
            with self._resizing, self._env.begin(buffers=True) as txn:
                yield txn
        except (lmdb.Error, WireError, DamagedError) as error:
            raise LogStoreError(
                f"raft log in {self._path} cannot be read ({error}): {REFETCH}"
            ) from error

    def first_index(self) -> int:
        """Returns the index of the first entry; 0 if there is none."""
        recent = self._journal.entries
        with self._reading() as txn, txn.cursor(db=self._logs) as cursor:
            if cursor.first():
                return int.from_bytes(cursor.key(), "big")
        return min(recent, default=0)

    def last_index(self) -> int:
        """Returns the index of the last entry; 0 if there is none."""
        if recent := self._journal.entries:
            return max(recent)
        with self._reading() as txn, txn.cursor(db=self._logs) as cursor:
            return int.from_bytes(cursor.key(), "big") if cursor.last() else 0

    def get(self, index: int) -> Entry | None:
        """Returns the entry at `index`; None if it is missing."""
        if (recent := self._journal.entries.get(index)) is not None:
            return decode_entry(recent)
        with self._reading() as txn:
            data = get(txn, self._logs, index.to_bytes(8, "big"))
            return None if data is None else decode_entry(data)

    def hard_state(self) -> HardState:
        """Returns term and vote."""
        with self._reading() as txn:
            data = get(txn, self._conf, HARD_KEY)
            hard = b"" if data is None else bytes(data)
        return HardState(
            int.from_bytes(hard[:8], "big"), int.from_bytes(hard[8:16], "big"), hard[16:]
        )

    def write(self, outputs: Sequence[RaftOutput]) -> None:
        """Makes all changes of the outputs durable, or none. Blocks until they are on disk."""
        if not any(out.hard_state or out.truncate_from or out.delete_to for out in outputs):
            try:
                if self._journal.append([entry for out in outputs for entry in out.append]):
                    return
            except OSError as error:
                raise self._unwritable(error) from error
        self._write_all(outputs)

    def note_committed(self, index: int, term: int) -> None:
        """Remembers a committed entry for the next start. It is not synced, so a power loss may rewind it."""
        if index > self._noted:
            self._noted = index
            with contextlib.suppress(OSError):
                os.pwrite(self._lock_fd, _COMMITTED.pack(index, term), _COMMITTED_AT)

    def committed(self) -> tuple[int, int]:
        """Returns the noted (index, term), or (0, 0). It counts only if the log has that entry."""
        data = os.pread(self._lock_fd, _COMMITTED.size, _COMMITTED_AT)
        index, term = _COMMITTED.unpack(data.ljust(_COMMITTED.size, b"\0"))
        return index, term

    def _write_all(self, outputs: Sequence[RaftOutput]) -> None:
        """Writes the journal's entries and the changes of the outputs to LMDB, in one transaction."""
        while True:
            try:
                with self._env.begin(write=True) as txn:
                    for index, encoded in self._journal.entries.items():
                        put(txn, self._logs, index.to_bytes(8, "big"), encoded)
                    for out in outputs:
                        self._write(txn, out)
                    if self._journal.used:
                        generation = self._journal.generation + 1
                        put(txn, self._conf, JOURNAL_KEY, generation.to_bytes(8, "big"))
                if self._journal.used:
                    self._journal.restart()
                return
            except lmdb.MapFullError:
                self._grow()
            except lmdb.Error as error:
                if _is_full(error, self._path):
                    raise DiskFull(
                        f"raft log in {self._path} cannot be written, its disk is full ({error}): "
                        "writes are refused until it has space"
                    ) from error
                raise self._unwritable(error) from error

    def _unwritable(self, error: Exception) -> LogStoreError:
        return LogStoreError(
            f"raft log in {self._path} cannot be written ({error}): check the disk's health, then "
            "restart"
        )

    def _grow(self) -> None:
        with self._resizing:
            self._env.set_mapsize(self._env.info()["map_size"] * 2)

    def _write(self, txn: Any, out: RaftOutput) -> None:
        if out.hard_state is not None:
            hard = out.hard_state
            numbers = hard.term.to_bytes(8, "big") + hard.vote_term.to_bytes(8, "big")
            put(txn, self._conf, HARD_KEY, numbers + hard.candidate)
        if out.truncate_from:
            self._delete(txn, out.truncate_from, _INDEX_MAX)
        for entry in out.append:
            put(txn, self._logs, entry.index.to_bytes(8, "big"), encode_entry(entry))
        if out.delete_to:
            self._delete(txn, 0, out.delete_to)

    def _delete(self, txn: Any, first: int, last: int) -> None:
        end = last.to_bytes(8, "big")
        with txn.cursor(db=self._logs) as cursor:
            found = cursor.set_range(first.to_bytes(8, "big"))
            while found and cursor.key() <= end:
                found = cursor.delete() and bool(cursor.key())

    def close(self) -> None:
        """Closes the environment and releases the directory. No other call may be in progress."""
        self._journal.close()
        self._env.close()
        os.close(self._lock_fd)


def _is_full(error: Exception, path: Path) -> bool:
    if isinstance(error, lmdb.DiskError) or any(text in str(error) for text in _FULL):
        return True
    if os.strerror(errno.EIO) not in str(error):
        return False
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize < _FULL_BYTES
