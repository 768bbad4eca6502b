"""The flags and the argument that name a snapshot in a directory or in S3."""

from contextlib import AbstractContextManager
from pathlib import Path
from typing import BinaryIO

from proconsul.cli.snapshot.keys import read_identities
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.server.scheduled_snapshots.locations import StoreOptions, open_location
from proconsul.util.command_errors import CommandError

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


def store_options(parsed: Parsed) -> StoreOptions:
    """Returns the values of those `STORE_FLAGS` that the command has."""
    given = parsed.given
    return StoreOptions(
        config_paths=(*given.get("config-dir", ()), *given.get("config-file", ())),
        s3_endpoint=given.get("aws-s3-endpoint", ""),
        s3_region=given.get("aws-s3-region", ""),
    )


def open_snapshot(parsed: Parsed) -> AbstractContextManager[BinaryIO]:
    """Opens and decrypts the file or `s3://BUCKET/KEY` in the only argument. Raises `CommandError`."""
    file_argument(parsed)
    return open_location(parsed.args[0], store_options(parsed), read_identities(parsed))
