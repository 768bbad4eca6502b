"""The file in the data directory that holds the copy. Only the agent's user can read it."""

from __future__ import annotations

from pathlib import Path

import msgspec

from proconsul.domain.base import GoStruct, prepared
from proconsul.runtime import atomic_file, regular_file

FILE = "last-good-config.json"

FileTexts = dict[str, str]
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


def read(data_dir: Path) -> LastGood | None:
    """Returns the record, or None if it is missing, unreadable or damaged. It blocks."""
    try:
        record: LastGood = msgspec.json.decode(
            regular_file.read(data_dir / FILE), type=prepared(LastGood)
        )
    except (OSError, ValueError, msgspec.DecodeError):
        return None
    return record


def write(data_dir: Path, record: LastGood) -> None:
    """Replaces the record atomically and durably. It blocks, and raises `OSError`."""
    atomic_file.replace(data_dir / FILE, msgspec.json.encode(record).decode())
