"""The file in the data directory that holds the copy. Only the agent's user can read it."""

from contextlib import suppress
from pathlib import Path

import msgspec

from proconsul.domain.base import GoStruct
from proconsul.runtime import atomic_file
from proconsul.runtime.file_format import FileFormat

FILE = "last-good-config.json"

type FileTexts = dict[str, str]
"""The content of the operator's own files, by their names in the configuration directory."""


class FailedStarts(GoStruct, frozen=True):
    """Consecutive starts that have failed although the files were valid."""

    digest: str
    """The SHA-256 of the operator's files. Another edit begins a new count."""
    count: int
    error: str


class LastGood(GoStruct, frozen=True):
    """The copy. It has two versions of the files, since a reload does not try all of their settings."""

    started: FileTexts
    """The source of the settings that need a restart."""
    reloaded: FileTexts
    """The source of the settings that a reload applies."""
    fault: str = ""
    """Which files are not in force, and why. It is empty unless the last run used the copy."""
    failed: FailedStarts | None = None


_FORMAT = FileFormat.of(LastGood)


def read(data_dir: Path) -> LastGood | None:
    """Returns the record, or None if it is missing or unreadable. It blocks."""
    with suppress(OSError):
        return _FORMAT.read(data_dir / FILE)
    return None


def write(data_dir: Path, record: LastGood) -> None:
    """Replaces the record durably, but creates no directory. It blocks, and raises `OSError`."""
    _FORMAT.read_or_keep(data_dir / FILE)
    atomic_file.replace(data_dir / FILE, _FORMAT.stamped(msgspec.json.encode(record)).decode())
