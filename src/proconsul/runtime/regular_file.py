"""Reads small files that a less trusted user may have replaced, as root does in the data directory."""

import errno
import os
import stat
from pathlib import Path

from proconsul.runtime import text_file

BYTES_MAX = 64 << 20
"""The largest of these files is the membership record, with about 600 bytes for each machine."""


def read(path: Path, bytes_max: int = BYTES_MAX, *, follows_link: bool = True) -> bytes:
    """Returns the content. Raises `OSError`, also for a FIFO, a device, or a file above the limit.

    If it `follows_link`, root first has to take the identity of the directory's owner.
    """
    flags = os.O_NONBLOCK | os.O_NOCTTY | (0 if follows_link else os.O_NOFOLLOW)
    with open(path, "rb", opener=lambda name, usual: os.open(name, usual | flags)) as file:
        found = os.fstat(file.fileno())
        if not stat.S_ISREG(found.st_mode):
            raise OSError(errno.EINVAL, "Not a regular file", str(path))
        if found.st_size > bytes_max:
            raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
        return file.read(found.st_size)


def read_text(path: Path) -> str:
    """Returns the content, in which bytes that are not text are replaced. Raises like `read`."""
    return text_file.decode(read(path), path, lossy=True)
