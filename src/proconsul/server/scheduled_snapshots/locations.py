"""Finds snapshots in directories and in S3, without an agent."""

import io
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from copy import replace
from pathlib import Path
from typing import BinaryIO, NamedTuple

from proconsul.runtime.age import AgeError, AgeIdentities, is_encrypted
from proconsul.util.command_errors import CommandError, error_prefix, file_errors
from proconsul.util.defaults import CONFIG_DIRECTORY
from proconsul.util.errors import ProconsulError
lazy from proconsul.config import snapshot_agent
lazy from proconsul.config.merge import merge
lazy from proconsul.config.sources import read_paths
lazy from proconsul.server.scheduled_snapshots.s3 import S3Store
lazy from proconsul.settings.snapshots import S3Settings, SnapshotSchedule


class StoreOptions(NamedTuple):
    """Where the settings of a store come from."""

    config_paths: tuple[str, ...] = ()
    """Files and directories with `snapshot_agent`. The default is the agent's usual directory."""
    s3_endpoint: str = ""
    s3_region: str = ""
    """Both override the configuration, unless they are empty."""


@contextmanager
def open_location(
    location: str, options: StoreOptions, identities: AgeIdentities | None
) -> Iterator[BinaryIO]:
    """Opens the snapshot in a file or at `s3://BUCKET/KEY`, and decrypts it. Raises `CommandError`."""
    is_remote = location.startswith("s3://")
    with file_errors("Error opening snapshot file", location):
        file = tempfile.TemporaryFile() if is_remote else Path(location).open("rb")  # noqa: SIM115 - closed below
    with file:
        if is_remote:
            folder, _, name = location.rpartition("/")
            if not name or not folder.startswith("s3://"):
                raise CommandError("Name one snapshot. `proconsul snapshot list` shows them")
            with error_prefix("Error downloading snapshot", ProconsulError, OSError):
                S3Store(_bucket(options, folder)).download(name, file)
                file.seek(0)
        with file_errors("Error reading snapshot file", location):
            archive = decrypted(file, identities)
        yield archive


def decrypted(file: BinaryIO, identities: AgeIdentities | None) -> BinaryIO:
    """Returns the plain archive in a file or a pipe. Raises `CommandError` and `OSError`.

    An encrypted one is authenticated as a whole, and kept only in memory.
    """
    if not file.seekable():
        file = io.BytesIO(file.read())
    if identities is None:
        if is_encrypted(file):
            raise CommandError(
                "The snapshot is encrypted: name the file with the private key in -decrypt-with"
            )
        return file
    if not is_encrypted(file):
        raise CommandError(
            "The snapshot is damaged, or is not encrypted. For a plain one, leave -decrypt-with out"
        )
    with error_prefix("Error decrypting snapshot", AgeError):
        return io.BytesIO(identities.decrypt(file))


def locate(location: str, options: StoreOptions) -> SnapshotSchedule:
    """Returns the settings for a directory or S3 URL. "" is the configured one. Raises `CommandError`."""
    if not location:
        if (configured := _configured(options)) is None:
            raise CommandError(
                "Found no readable configuration with snapshot_agent: add -config-dir, or name a "
                "directory or s3://BUCKET/PREFIX"
            )
        location = configured.location
    if location.startswith("s3://"):
        return SnapshotSchedule(s3=_bucket(options, location))
    return SnapshotSchedule(path=location)


def _bucket(options: StoreOptions, url: str) -> S3Settings:
    """The configured endpoint and keys apply only to the configured bucket."""
    bucket, _, prefix = url.removeprefix("s3://").partition("/")
    configured = _configured(options)
    s3 = configured.s3 if configured else None
    if s3 is None or s3.s3_bucket != bucket:
        s3 = S3Settings(bucket)
    return replace(
        s3,
        s3_key_prefix=prefix,
        s3_endpoint=options.s3_endpoint or s3.s3_endpoint,
        s3_region=options.s3_region or s3.s3_region,
    )


def _configured(options: StoreOptions) -> SnapshotSchedule | None:
    paths = list(options.config_paths)
    if not paths and os.access(CONFIG_DIRECTORY, os.R_OK):
        paths = [CONFIG_DIRECTORY]
    with error_prefix("Error reading the configuration", ProconsulError):
        merged = merge(read_paths(paths, "", []))
        return None if merged.get("snapshot_agent") is None else snapshot_agent.read(merged)
