"""Replaces small files atomically and durably. All functions block and may raise `OSError`."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from proconsul.runtime import portable


def write(path: Path, content: str, mode: int = 0o600) -> None:
    """Replaces a file atomically, and creates its directory if that is missing."""
    path.parent.mkdir(parents=True, exist_ok=True)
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


def sync_directory(path: Path) -> None:
    """Makes the names in a directory durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        portable.sync_file(fd)
    finally:
        os.close(fd)
