"""Finds snapshots in directories and in S3, without an agent."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix, file_errors
from proconsul.util.defaults import CONFIG_DIRECTORY
from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.settings.snapshots import S3Settings, SnapshotSchedule

STORE_FLAGS = (
    strings_flag(
        "config-dir",
        "A directory with the settings of snapshot_agent. May be repeated. Default: /etc/proconsul.",
    ),
    strings_flag("config-file", "A file with the settings of snapshot_agent. May be repeated."),
    string_flag("aws-s3-endpoint", "The URL of an S3 store. Also set by AWS_S3_ENDPOINT."),
    string_flag("aws-s3-region", "The region of the bucket. Also set by AWS_REGION."),
)


def file_argument(parsed: Parsed) -> Path:
    """Returns the only argument. Raises `CommandError`."""
    if not parsed.args:
        raise CommandError("Missing FILE argument")
    if len(parsed.args) > 1:
        raise CommandError(f"Too many arguments (expected 1, got {len(parsed.args)})")
    return Path(parsed.args[0])


@contextmanager
def open_snapshot(parsed: Parsed, location: str = "") -> Iterator[BinaryIO]:
    """Opens a file or `s3://BUCKET/KEY`, by default the only argument. Raises `CommandError`."""
    path = Path(location) if location else file_argument(parsed)
    location = location or parsed.args[0]
    is_remote = location.startswith("s3://")
    with file_errors("Error opening snapshot file", location):
        file = tempfile.TemporaryFile() if is_remote else path.open("rb")  # noqa: SIM115 - closed below
    with file:
        if is_remote:
            from proconsul.server.scheduled_snapshots.s3 import S3Store

            folder, _, name = location.rpartition("/")
            if not name or not folder.startswith("s3://"):
                raise CommandError("Name one snapshot. `proconsul snapshot list` shows them")
            with error_prefix("Error downloading snapshot", ProconsulError, OSError):
                S3Store(_bucket(parsed, folder)).download(name, file)
                file.seek(0)
        yield file


def locate(parsed: Parsed, location: str) -> SnapshotSchedule:
    """Returns the settings for a directory or S3 URL. "" is the configured one. Raises `CommandError`."""
    from proconsul.settings.snapshots import SnapshotSchedule

    if not location:
        if (configured := _configured(parsed)) is None:
            raise CommandError(
                "Found no readable configuration with snapshot_agent: add -config-dir, or name a "
                "directory or s3://BUCKET/PREFIX"
            )
        location = configured.location
    if location.startswith("s3://"):
        return SnapshotSchedule(s3=_bucket(parsed, location))
    return SnapshotSchedule(path=location)


def _bucket(parsed: Parsed, url: str) -> S3Settings:
    """The configured endpoint and keys apply only to the configured bucket."""
    from msgspec.structs import replace

    from proconsul.settings.snapshots import S3Settings

    bucket, _, prefix = url.removeprefix("s3://").partition("/")
    configured = _configured(parsed)
    s3 = configured.s3 if configured else None
    if s3 is None or s3.s3_bucket != bucket:
        s3 = S3Settings(bucket)
    return replace(
        s3,
        s3_key_prefix=prefix,
        s3_endpoint=parsed.given.get("aws-s3-endpoint") or s3.s3_endpoint,
        s3_region=parsed.given.get("aws-s3-region") or s3.s3_region,
    )


def _configured(parsed: Parsed) -> SnapshotSchedule | None:
    from proconsul.config import snapshot_agent
    from proconsul.config.merge import merge
    from proconsul.config.sources import read_paths

    paths = [*parsed.given.get("config-dir", ()), *parsed.given.get("config-file", ())]
    if not paths and os.access(CONFIG_DIRECTORY, os.R_OK):
        paths = [CONFIG_DIRECTORY]
    with error_prefix("Error reading the configuration", ProconsulError):
        merged = merge(read_paths(paths, "", []))
        return None if merged.get("snapshot_agent") is None else snapshot_agent.read(merged)
