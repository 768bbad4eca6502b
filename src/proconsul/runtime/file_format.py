"""Versions of our own file formats, and what happens to a file that cannot be read. All I/O blocks.

A file is JSON, and the member `FormatVersion` of its object names its version. A file without one has
version 1, so a format that is a list or a map of names becomes an object with its second version. A new
optional member needs no new version, because readers ignore unknown members. Raise the version if an earlier
reader would misread the file, and keep the code that reads the earlier versions.

A file that is damaged, or from a newer release, is never overwritten: it is renamed first. Reading alone
changes nothing, since `status` and `setup -dry-run` read the files of a running agent.

Files in Consul's formats do not use this module, and Raft's log has a version of its own.
"""

import errno
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec

from proconsul.domain.errors import DomainError
from proconsul.runtime import atomic_file, regular_file
from proconsul.util.exhaustion import NO_RESOURCES

log = logging.getLogger("proconsul.agent")


KEY = "FormatVersion"
FIRST = 1
UNREADABLE = ".unreadable-"
"""Follows the name of a file that was kept, and is followed by the time."""
DAMAGE = ValueError, RecursionError, msgspec.DecodeError, DomainError
"""The errors of decoding."""


class NewerFormatError(ValueError):
    """A later release has written the file."""


class _Header(msgspec.Struct):
    version: int = msgspec.field(default=FIRST, name=KEY)


def check(version: int, newest: int) -> int:
    """Returns the version. Raises `NewerFormatError` if it is above the newest one that the caller reads."""
    if version > newest:
        raise NewerFormatError(
            f"a newer release has written it in format {version}, and this one reads up to {newest}"
        )
    return version


def version_of(content: bytes, newest: int) -> int:
    """Returns the version of a JSON object or list. Raises `NewerFormatError` or `msgspec.DecodeError`."""
    header = msgspec.json.decode(content, type=_Header | list[msgspec.Raw])
    return check(header.version, newest) if isinstance(header, _Header) else FIRST


def stamp(content: bytes, version: int) -> bytes:
    """Returns a JSON object with the version as its first member."""
    members = msgspec.json.decode(content, type=dict[str, msgspec.Raw])
    return msgspec.json.encode({KEY: version, **members})


def keep_unreadable(path: Path, reason: object) -> None:
    """Renames a file, so that nothing overwrites it. Raises `OSError`."""
    kept = atomic_file.rename_aside(path, UNREADABLE)
    log.error("keeping an unreadable file under another name: file=%s error=%s", kept, reason)


@dataclass(frozen=True)
class FileFormat[T]:
    """One kind of file. `decode` gets the content of any version up to `version`, and raises `DAMAGE`."""

    decode: Callable[[bytes], T]
    version: int = FIRST
    has_header: bool = True
    """False for the first version of a list or a map of names, which has no place for `KEY`."""

    @classmethod
    def of(cls, type_: type[T], version: int = FIRST) -> FileFormat[T]:
        """Returns the format of a type that msgspec decodes."""
        is_struct = isinstance(type_, type) and issubclass(type_, msgspec.Struct)
        return cls(partial(_decode, type_), version, has_header=is_struct)

    def parse(self, content: bytes) -> T:
        """Returns the value. Raises one of `DAMAGE`, also for a newer version."""
        version_of(content, self.version)
        return self.decode(content)

    def stamped(self, content: bytes) -> bytes:
        """Returns encoded JSON as it is stored."""
        return stamp(content, self.version) if self.has_header else content

    def read(self, path: Path) -> T | None:
        """Returns the value, or None without the file. Raises `OSError`, also for unreadable content."""
        try:
            return self.parse(regular_file.read(path))
        except FileNotFoundError, NotADirectoryError:
            return None
        except DAMAGE as error:
            raise OSError(errno.EINVAL, f"Unreadable content ({error})", str(path)) from error

    def read_or_ignore(self, path: Path) -> T | None:
        """Returns the value, or None if the file is missing or unreadable. The latter is logged."""
        try:
            return self.read(path)
        except OSError as error:
            log.error("ignoring an unreadable file: file=%s error=%s", path, error.strerror)
            return None

    def read_or_keep(self, path: Path) -> T | None:
        """Returns the value, or None. It renames an unreadable file, and raises `OSError` if that fails."""
        try:
            return self.read(path)
        except OSError as error:
            if error.errno in NO_RESOURCES:  # This says nothing about the file.
                raise
            keep_unreadable(path, error.strerror)
            return None

    def write(self, path: Path, content: bytes) -> None:
        """Replaces the file atomically and durably, after renaming an unreadable one. Raises `OSError`."""
        self.read_or_keep(path)
        atomic_file.write(path, self.stamped(content).decode())

    def delete(self, path: Path) -> None:
        """Deletes the file, or renames it if it is unreadable. Raises `OSError`."""
        self.read_or_keep(path)
        path.unlink(missing_ok=True)


def _decode[T](type_: type[T], content: bytes) -> T:
    return msgspec.json.decode(content, type=type_)
