"""The files of the history. They only serve diagnoses, so no problem with them stops a server."""

import asyncio
import logging
import math
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from proconsul.domain.golang.json import to_json
from proconsul.runtime import atomic_file
from proconsul.runtime.file_format import FileFormat
from proconsul.runtime.journaled_file import JournaledFile

log = logging.getLogger("proconsul.federation")


RETRY_S = 60.0


class HistoryFile[T]:
    """A value in JSON, below `history/` in the data directory. Without a directory, nothing is stored."""

    def __init__(self, data_dir: Path | None, name: str, type_: type[T]) -> None:
        self._path = data_dir / "history" / name if data_dir else None
        self._format = FileFormat.of(type_)
        self._may_replace = False
        """True once the file is known to be readable, or missing."""
        self._attempts = _Attempts(self._path)
        self.is_outdated = False
        """Set it when the value changes."""

    async def load(self) -> T | None:
        """Returns the value, or None if the file is missing. An unreadable one is renamed and kept."""
        if self._path is None:
            return None
        return await self._attempts.read(partial(self._read, self._path))

    async def save(self, value: T) -> None:
        """Replaces the file atomically if it is outdated. After an error, it pauses for `RETRY_S`."""
        if self._path is None or not self.is_outdated or self._attempts.is_paused():
            return
        self.is_outdated = False
        if not await self._attempts.write(partial(self._write, self._path, to_json(value))):
            self.is_outdated = True

    def _read(self, path: Path) -> T | None:
        value = self._format.read_or_keep(path)
        self._may_replace = True
        return value

    def _write(self, path: Path, content: bytes) -> None:
        if not self._may_replace:
            self._read(path)
        atomic_file.write(path, self._format.stamped(content).decode())


class HistoryJournal[T]:
    """Like a `HistoryFile`, but for a value whose changes are appended, as values of the same type."""

    def __init__(self, data_dir: Path | None, name: str, type_: type[T]) -> None:
        path = data_dir / "history" / name if data_dir else None
        self._format = FileFormat.of(type_)
        self._file = JournaledFile(path, self._format) if path else None
        self._attempts = _Attempts(path)

    async def load(self) -> list[T]:
        """Returns the value and its changes, as far as they can be read."""
        if (file := self._file) is None:
            return []
        value = await self._attempts.read(partial(self._format.read_or_keep, file.path))
        return [*filter(None, [value]), *(await self._attempts.read(file.changes) or ())]

    async def read(self) -> list[T]:
        """Does the same, but raises `OSError` if a later attempt may get more."""
        if (file := self._file) is None:
            return []

        def read() -> list[T]:
            return [*filter(None, [self._format.read_or_keep(file.path)]), *file.changes()]

        return await asyncio.to_thread(read)

    async def save(self, change: T, whole: Callable[[], T]) -> bool:
        """Appends a change, or replaces the file by `whole()`. Returns False if it must be repeated."""
        if (file := self._file) is None:
            return True
        if self._attempts.is_paused():
            return False
        was_appended = False

        def append() -> None:
            nonlocal was_appended
            was_appended = file.append(to_json(change))

        if not await self._attempts.write(append):
            return False
        return was_appended or await self._attempts.write(partial(file.replace, to_json(whole())))

    async def delete(self) -> None:
        if self._file:
            with suppress(OSError):
                await asyncio.to_thread(self._file.delete)


class _Attempts:
    """Runs the I/O of one file on a thread. An `OSError` is logged, and gives None or False."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._failed_at = -math.inf
        self._lock = threading.Lock()
        """The thread of a cancelled write goes on, and must not overtake the next one."""

    def is_paused(self) -> bool:
        """Returns True for `RETRY_S` after a write has failed."""
        return asyncio.get_running_loop().time() - self._failed_at < RETRY_S

    async def read[R](self, call: Callable[[], R]) -> R | None:
        try:
            return await asyncio.to_thread(call)
        except OSError as error:
            log.warning("ignoring an unreadable history: file=%s error=%s", self._path, error)
            return None

    async def write(self, call: Callable[[], None]) -> bool:
        def locked() -> None:
            with self._lock:
                call()

        try:
            await asyncio.to_thread(locked)
        except OSError as error:
            self._failed_at = asyncio.get_running_loop().time()
            log.warning("the history is only in memory: file=%s error=%s", self._path, error)
            return False
        return True
