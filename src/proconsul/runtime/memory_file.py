"""Files without a name, for secrets that a library or a program reads only from a path."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO


@contextmanager
def memory_file(content: bytes) -> Iterator[int]:
    """Yields the descriptor of a private file with `content`, positioned at its start. Raises `OSError`."""
    with _create() as file:
        file.write(content)
        file.flush()
        file.seek(0)
        yield file.fileno()


def _create() -> IO[bytes]:
    try:
        return open(os.memfd_create("proconsul"), "w+b")
    except (AttributeError, OSError):
        # Python was built for an old glibc, or a sandbox forbids the call.
        return tempfile.TemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)
