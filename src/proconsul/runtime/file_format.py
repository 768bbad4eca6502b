"""Versions of our own file formats. Files in Consul's formats, and Raft's log, do not use this module.

A file is a JSON object, whose member `FormatVersion` names its version. A file without one has version 1.
A new optional member needs no new version, because readers ignore unknown members. Raise the version if an
earlier reader would misread the file, and keep the code that reads the earlier versions.
"""

from __future__ import annotations

import msgspec

KEY = "FormatVersion"
FIRST = 1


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
    """Returns the version of a JSON object. Raises `NewerFormatError` or `msgspec.DecodeError`."""
    return check(msgspec.json.decode(content, type=_Header).version, newest)


def stamp(content: bytes, version: int) -> bytes:
    """Returns a JSON object with the version as its first member."""
    members = msgspec.json.decode(content, type=dict[str, msgspec.Raw])
    return msgspec.json.encode({KEY: version, **members})
