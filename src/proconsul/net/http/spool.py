"""Keeps bodies that are too large for memory in temporary files, which a thread writes.

The event loop never waits for the disk. A connection stops reading while its spool is `full`, and continues
when the waiting bytes are written.
"""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable
from typing import IO

from proconsul.runtime.disk_space import no_space_error, usable_bytes
from proconsul.runtime.workers import WorkerPool

WRITE_BYTES = 256 * 1024
"""How much is written in one call. A smaller body needs no file."""
FULL_BYTES = 1 << 20
"""How much may wait for the disk before the connection has to stop reading."""


class Spools:
    """The spools of one server. There are at most `limit`, and one more for an authorized request."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._open = 0
        self._worker = WorkerPool("http-spool")

    def open(
        self, declared: int, progress: Callable[[OSError | None], None], *, is_authorized: bool
    ) -> Spool | None:
        """Opens a spool for a body of `declared` bytes (-1: unknown). Returns None if there are too many.

        `progress` is called after every write, with the error if it failed. Raises OSError if there is no
        space for the body. An authorized request may exceed the limit by one, so that others cannot keep it
        out.
        """
        if self._open >= self.limit + is_authorized:
            return None
        if declared > FULL_BYTES and declared > (free := usable_bytes(tempfile.gettempdir())):
            raise no_space_error(declared, free)
        self._open += 1
        return Spool(self, progress)

    def submit[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Runs `work` on the thread of the spools, after all earlier work."""
        return self._worker.run(work)

    def released(self) -> None:
        """Reports that a spool's file was deleted."""
        self._open -= 1

    async def aclose(self) -> None:
        """Waits until the files of closed spools are deleted."""
        await self._worker.drain()


class Spool:
    """One body. The connection writes it, and then it is read once by iterating over it."""

    __slots__ = (
        "_closed", "_file", "_owner", "_pending", "_pending_bytes", "_progress", "_writing",
    )  # fmt: skip

    def __init__(self, owner: Spools, progress: Callable[[OSError | None], None]) -> None:
        self._owner = owner
        self._progress = progress
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._writing: asyncio.Future[None] | None = None
        self._file: IO[bytes] | None = None
        self._closed = False

    @property
    def full(self) -> bool:
        """True if nothing more should be fed before the next `progress`."""
        return self._pending_bytes >= FULL_BYTES

    def feed(self, data: bytes) -> None:
        """Stores the next bytes of the body."""
        self._pending.append(data)
        self._pending_bytes += len(data)
        if self._writing is None and self._pending_bytes >= WRITE_BYTES:
            self._begin_write()

    def _begin_write(self) -> None:
        data = b"".join(self._pending)
        self._pending = []
        self._pending_bytes = 0
        self._writing = self._owner.submit(lambda: self._write(data))
        self._writing.add_done_callback(self._written)

    def _write(self, data: bytes) -> None:
        if self._closed:
            return
        if self._file is None:
            self._file = tempfile.TemporaryFile(prefix="proconsul-body-")  # noqa: SIM115
        if (free := usable_bytes(self._file.fileno())) < len(data):
            raise no_space_error(len(data), free)
        self._file.write(data)

    def _written(self, writing: asyncio.Future[None]) -> None:
        error = writing.exception()
        if error is None:
            self._writing = None
            if self._pending_bytes >= WRITE_BYTES and not self._closed:
                self._begin_write()
        if not self._closed:
            self._progress(error if isinstance(error, OSError) else None)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yields the body in chunks, after all of it was fed. Raises OSError if it could not be stored."""
        while self._writing is not None:
            await asyncio.shield(self._writing)
            await asyncio.sleep(0)  # lets `_written` begin the next write
        if self._file is not None:
            await self._owner.submit(self._rewind)
            while chunk := await self._owner.submit(self._read):
                yield chunk
        for chunk in self._pending:
            yield chunk

    def _rewind(self) -> None:
        if self._file is not None and not self._closed:
            self._file.seek(0)

    def _read(self) -> bytes:
        return self._file.read(WRITE_BYTES) if self._file and not self._closed else b""

    def close(self) -> None:
        """Deletes the file, unless that was done."""
        if self._closed:
            return
        self._closed = True
        self._pending = []
        if self._file is None and self._writing is None:
            self._owner.released()
            return
        self._owner.submit(self._delete).add_done_callback(lambda _: self._owner.released())

    def _delete(self) -> None:
        if self._file is not None:
            self._file.close()
