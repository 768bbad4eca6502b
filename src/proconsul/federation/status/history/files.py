"""The files of the history. They only serve diagnoses, so no problem with them stops a server."""

from __future__ import annotations

import asyncio
import logging
import math
from pathlib import Path
from typing import Generic, TypeVar

from proconsul.domain.golang.json import to_json
from proconsul.runtime import atomic_file
from proconsul.runtime.file_format import FileFormat

log = logging.getLogger("proconsul.federation")

T = TypeVar("T")

RETRY_S = 60.0


class HistoryFile(Generic[T]):
    """A value in JSON, below `history/` in the data directory. Without a directory, nothing is stored."""

    def __init__(self, data_dir: Path | None, name: str, type_: type[T]) -> None:
        self._path = data_dir / "history" / name if data_dir else None
        self._format = FileFormat.of(type_)
        self._may_replace = False
        """True once the file is known to be readable, or missing."""
        self._failed_at = -math.inf
        self.is_outdated = False
        """Set it when the value changes."""

    async def load(self) -> T | None:
        """Returns the value, or None if the file is missing. An unreadable one is renamed and kept."""
        if self._path is None:
            return None
        try:
            return await asyncio.to_thread(self._read, self._path)
        except OSError as error:
            log.warning("ignoring an unreadable history: file=%s error=%s", self._path, error)
            return None

    async def save(self, value: T) -> None:
        """Replaces the file atomically if it is outdated. After an error, it pauses for `RETRY_S`."""
        now = asyncio.get_running_loop().time()
        if self._path is None or not self.is_outdated or now - self._failed_at < RETRY_S:
            return
        self.is_outdated = False
        content = to_json(value)
        try:
            await asyncio.to_thread(self._write, self._path, content)
        except OSError as error:
            self.is_outdated = True
            self._failed_at = now
            log.warning("the history is only in memory: file=%s error=%s", self._path, error)

    def _read(self, path: Path) -> T | None:
        value = self._format.read_or_keep(path)
        self._may_replace = True
        return value

    def _write(self, path: Path, content: bytes) -> None:
        if not self._may_replace:
            self._read(path)
        atomic_file.write(path, self._format.stamped(content).decode())
