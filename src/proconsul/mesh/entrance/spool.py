"""The rows of an entrance that its servers have not confirmed yet, in memory and on disk.

A confirmation is not written. After a restart, the rows since the last compaction are delivered again,
which changes nothing on the servers.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis import connections as c
from proconsul.runtime.file_format import FileFormat
from proconsul.runtime.journaled_file import JournaledFile
from proconsul.runtime.scope import TaskScope

log = logging.getLogger("proconsul.entrance")

FILE_NAME = "connections.json"
JOURNAL_BYTES = 256 << 10
"""The file is nearly empty while the servers respond. Replacing it takes two syncs, and appending one."""
DELIVERY_BYTES_MAX = 40 << 10
"""A token that only reads may send 64 KiB. The rest is for the names and the failed logins."""


class RowKey(NamedTuple):
    person: str
    opened_ns: int
    number: int


class _Saved(GoStruct, frozen=True):
    """The file, or a line of its journal."""

    spool_ns: int
    latest_ns: int
    """The highest time that has named a page or a run."""
    pages: tuple[c.ConnectionPage, ...] = ()
    failed_logins: tuple[c.FailedLogins, ...] = ()


_FORMAT = FileFormat.of(_Saved)


class ConnectionSpool:
    """Await `open` before anything else but `count_failed_login`."""

    def __init__(self, directory: Path) -> None:
        self._file = JournaledFile(directory / FILE_NAME, _FORMAT, JOURNAL_BYTES)
        self._tasks = TaskScope("spool")
        self._using_file = asyncio.Lock()
        self._next_write: asyncio.Task[OSError | None] | None = None
        """The write that has not begun yet, and that further changes can therefore join."""
        self._spool_ns = 0
        self._run_ns = 0
        self._latest_ns = 0
        self._rows: dict[RowKey, c.RecordedConnection] = {}
        self._unsaved: dict[RowKey, c.RecordedConnection] = {}
        self._failed_logins: Counter[int] = Counter()
        self._saved_logins: tuple[c.FailedLogins, ...] | None = None
        """What the file has. It is None before this process has written it."""
        self.waiting: Counter[str] = Counter()
        """The number of rows by person."""

    def __len__(self) -> int:
        return len(self._rows)

    async def open(self) -> None:
        """Reads the rows of earlier processes, unless that is done. Raises `OSError`."""
        if self._run_ns:
            return
        async with self._using_file:
            if self._run_ns:
                return
            saved, changes = await asyncio.to_thread(self._read)
            parts = [saved, *changes] if saved else changes
            for page in (page for part in parts for page in part.pages):
                for row in page.rows:
                    self._keep(RowKey(page.person, page.opened_ns, row.number), row)
            for logins in c.latest_logins(row for part in parts for row in part.failed_logins):
                self._failed_logins[logins.day] += logins.count
            self._latest_ns = max((part.latest_ns for part in parts), default=0)
            self._run_ns = self.unique_time_ns()
            self._spool_ns = saved.spool_ns if saved else self._run_ns

    def unique_time_ns(self) -> int:
        """Returns the present time, or a later one if the clock has gone back."""
        self._latest_ns = max(time.time_ns(), self._latest_ns + 1)
        return self._latest_ns

    def put(self, key: RowKey, row: c.RecordedConnection) -> None:
        """Adds a row or its later version, and begins to write it."""
        self._keep(key, row)
        self._unsaved[key] = row
        if not self._tasks.closed:
            _ = self._write_soon()

    def count_failed_login(self) -> None:
        self._failed_logins[time.time_ns() // c.DAY_NS] += 1

    async def save(self) -> None:
        """Returns once all earlier changes are on disk. Concurrent callers share a sync. Raises `OSError`."""
        if error := await asyncio.shield(self._write_soon()):
            raise OSError(error.errno, error.strerror or str(error))

    def next_delivery(self) -> c.ConnectionDelivery:
        """Returns the oldest rows, as far as they fit into one request."""
        rows: dict[RowKey, c.RecordedConnection] = {}
        pages: set[int] = set()
        size = 0
        for key, row in self._rows.items():
            pages.add(key.opened_ns)
            size += len(msgspec.json.encode(row))
            if len(pages) > c.PAGES_PER_MESSAGE or size > DELIVERY_BYTES_MAX:
                break
            rows[key] = row
        is_complete = len(rows) == len(self._rows)
        return c.ConnectionDelivery(
            self._spool_ns, self._run_ns, _pages_of(rows), self._logins(), is_complete
        )

    def confirm(self, delivery: c.ConnectionDelivery) -> None:
        """Forgets what the servers have stored. A row that has changed in the meantime stays."""
        for page in delivery.pages:
            for row in page.rows:
                key = RowKey(page.person, page.opened_ns, row.number)
                if self._rows.get(key) == row:
                    del self._rows[key]
                    self.waiting[page.person] -= 1
        self.waiting = +self.waiting
        today = time.time_ns() // c.DAY_NS
        for logins in delivery.failed_logins:
            if logins.day != today and self._failed_logins[logins.day] == logins.count:
                del self._failed_logins[logins.day]

    async def aclose(self) -> None:
        await self._tasks.aclose()

    def _keep(self, key: RowKey, row: c.RecordedConnection) -> None:
        if kept := self._rows.get(key):
            self._rows[key] = kept.advanced_by(row)
        else:
            self._rows[key] = row
            self.waiting[key.person] += 1

    def _logins(self) -> tuple[c.FailedLogins, ...]:
        return c.latest_logins(c.FailedLogins(*item) for item in self._failed_logins.items())

    def _read(self) -> tuple[_Saved | None, list[_Saved]]:
        return _FORMAT.read_or_keep(self._file.path), self._file.changes()

    def _write_soon(self) -> asyncio.Task[OSError | None]:
        if self._next_write is None:
            self._next_write = self._tasks.spawn("write", self._write())
        return self._next_write

    async def _write(self) -> OSError | None:
        """Returns the error instead of raising it, because often nobody waits for the result."""
        async with self._using_file:
            self._next_write = None
            rows, self._unsaved = self._unsaved, {}
            logins = self._logins()
            if not rows and logins == self._saved_logins:
                return None
            self._saved_logins = None
            try:
                # After a failure, the file refuses to append. So the next write has the failed rows, too.
                if not await asyncio.to_thread(self._append, rows, logins):
                    await asyncio.to_thread(self._replace, self._rows.copy(), logins)
            except OSError as error:
                log.error("cannot record connections: file=%s error=%s", self._file.path, error)
                return error
            self._saved_logins = logins
            return None

    def _append(
        self, rows: Mapping[RowKey, c.RecordedConnection], logins: Iterable[c.FailedLogins]
    ) -> bool:
        return self._file.append(self._encode(rows, logins))

    def _replace(
        self, rows: Mapping[RowKey, c.RecordedConnection], logins: Iterable[c.FailedLogins]
    ) -> None:
        self._file.replace(self._encode(rows, logins))

    def _encode(
        self, rows: Mapping[RowKey, c.RecordedConnection], logins: Iterable[c.FailedLogins]
    ) -> bytes:
        saved = _Saved(self._spool_ns, self._latest_ns, _pages_of(rows), tuple(logins))
        return msgspec.json.encode(saved)


def _pages_of(rows: Mapping[RowKey, c.RecordedConnection]) -> tuple[c.ConnectionPage, ...]:
    pages: dict[tuple[str, int], list[c.RecordedConnection]] = {}
    for key, row in rows.items():
        pages.setdefault((key.person, key.opened_ns), []).append(row)
    return tuple(c.ConnectionPage(*key, tuple(rows)) for key, rows in pages.items())
