"""The temporary files in which a server keeps the archives of snapshots."""

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, BinaryIO

ARCHIVE_MODULE = "proconsul.raft.snapshot_archive"
"""This module is loaded at the first request, to save memory."""
READ_BYTES = 256 * 1024


def temporary_file(directory: str | None = None) -> BinaryIO:
    """Returns a file without a name. None is the system's temporary directory."""
    return tempfile.TemporaryFile(prefix="proconsul-snapshot-", dir=directory)


@contextmanager
def closing_on_thread[File: IO[bytes]](file: File) -> Iterator[File]:
    """Closes a file on a thread at the end, without waiting for that.

    Closing a file that has no name frees all its blocks, which takes 100 ms for 200 MB.
    """
    loop = asyncio.get_running_loop()
    try:
        yield file
    finally:
        try:
            _ = loop.run_in_executor(None, _discard, file)
        except RuntimeError:  # the loop's threads have ended
            _discard(file)


def _discard(file: IO[bytes]) -> None:
    with suppress(OSError):  # it may fail to write bytes that are no longer needed
        file.close()
