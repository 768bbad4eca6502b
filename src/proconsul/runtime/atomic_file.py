"""Replaces small files atomically and durably. All functions block and may raise `OSError`."""

import os
import tempfile
import time
from itertools import count
from pathlib import Path

from proconsul.runtime import portable


def write(path: Path, content: str, mode: int = 0o600) -> None:
    """Replaces a file atomically, and creates its directory if that is missing."""
    make_directory(path.parent, 0o777)
    replace(path, content, mode)


def replace(path: Path, content: str, mode: int = 0o600) -> None:
    """Replaces a file in an existing directory. After a crash, it has either the old or the new content."""
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=".")
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(content)
            file.flush()
            os.fchmod(descriptor, mode)
            portable.sync_file(descriptor)
        Path(temporary).replace(path)
    finally:
        Path(temporary).unlink(missing_ok=True)
    sync_directory(path.parent)


def rename_aside(path: Path, infix: str) -> Path:
    """Appends `infix` and the time in UTC to a name, durably. Returns the new path, which was unused."""
    stem = path.name + infix + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time()))
    paths = (path.with_name(f"{stem}-{number}" if number else stem) for number in count())
    target = path.rename(next(other for other in paths if not other.exists()))
    sync_directory(path.parent)
    return target


def make_directory(path: Path, mode: int = 0o700) -> None:
    """Creates a directory and its missing parents durably. `mode` applies only to the last one."""
    if path.is_dir():
        return
    missing = [folder for folder in (path, *path.parents) if not folder.exists()]
    path.mkdir(mode, parents=True, exist_ok=True)
    for made in missing:
        sync_directory(made.parent)


def sync_directory(path: Path) -> None:
    """Makes the names in a directory durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        portable.sync_file(fd)
    finally:
        os.close(fd)
