"""`snapshot_agent`: the settings of Consul's snapshot agent, whose work the servers do here."""

import os
import re
from copy import replace
from pathlib import Path

from proconsul.config.merge import Merged
from proconsul.runtime.age import AgeError, AgeRecipients
from proconsul.settings.snapshots import S3Settings, SnapshotSchedule
from proconsul.util.defaults import BACKUP_DIRECTORY

DIRECTORY = "snapshots"
_BUCKET = re.compile(r"[\w.-]{1,255}", re.ASCII)
_ENDPOINT = re.compile(r"(https?://)?[\w.:\[\]-]+(/[\w.-]+)*/?", re.ASCII)


def build(merged: Merged, warnings: list[str]) -> SnapshotSchedule:
    """Returns the schedule of this agent, which is disabled on a client. Raises SettingError."""
    if merged.get("snapshot_agent") is None:
        return SnapshotSchedule()
    if not merged.get("server"):
        warnings.append("snapshot_agent has no effect on a client: set it on the servers")
        return SnapshotSchedule()
    schedule = read(merged)
    if schedule.encrypt_to:
        try:
            AgeRecipients(schedule.encrypt_to)
        except AgeError as error:
            remedy = "List public keys, as `age-keygen -y FILE` prints them"
            raise _wrong(merged, "snapshot.encrypt_to", f"is invalid: {error}", remedy) from None
    # systemd sets this variable for its units.
    if "INVOCATION_ID" in os.environ and f"{schedule.path}/".startswith(("/tmp/", "/var/tmp/")):
        warnings.append(
            f"With PrivateTmp, systemd deletes the snapshots in {schedule.path} when the agent stops: "
            "change snapshot_agent.local_storage.path"
        )
    return schedule


def read(merged: Merged) -> SnapshotSchedule:
    """Returns the settings of the block, with their defaults. Raises SettingError."""
    schedule = merged.read(SnapshotSchedule)
    s3 = _s3(merged)
    # Consul's sample file and `setup` write their defaults.
    if s3 and schedule.path not in {"", ".", BACKUP_DIRECTORY}:
        raise _wrong(merged, "local_storage.path", "conflicts with aws_storage", "Remove one")
    path = "" if s3 else _directory(merged, schedule.path or DIRECTORY)
    return replace(schedule, enabled=True, path=path, s3=s3)


def _directory(merged: Merged, path: str) -> str:
    key = "local_storage.path"
    data_dir = merged.get("data_dir", "")
    if "://" in path or not path.isprintable():
        raise _wrong(merged, key, "is not a directory", "For S3, set aws_storage.s3_bucket instead")
    if not data_dir and not os.path.isabs(path):
        raise _wrong(merged, key, "is needed without data_dir", "Set it to an absolute path")
    directory = os.path.abspath(Path(data_dir, path))
    if data_dir and Path(directory).is_relative_to(os.path.abspath(Path(data_dir, "raft"))):
        raise _wrong(merged, key, "is inside Raft's directory", "Choose another one")
    return directory


def _s3(merged: Merged) -> S3Settings | None:
    s3 = merged.read(S3Settings)
    # Consul's sample file has `s3_force_path_style = false`, whichever storage it uses.
    style = None if s3.s3_force_path_style else s3.s3_force_path_style
    if s3 == S3Settings(s3_key_prefix=s3.s3_key_prefix, s3_force_path_style=style):
        return None
    # No message repeats a value, since it may be a secret.
    rules = (
        (not _BUCKET.fullmatch(s3.s3_bucket), "s3_bucket", "must be the name of a bucket",
         "Write it without s3://, and put folders into s3_key_prefix"),
        (s3.s3_endpoint and not _ENDPOINT.fullmatch(s3.s3_endpoint), "s3_endpoint",
         "must be a URL without credentials", "Write it as https://HOST:PORT"),
        (s3.access_key_id and not s3.secret_access_key, "secret_access_key", "is missing",
         "Set both keys, or neither"),
        ((s3.secret_access_key or s3.session_token) and not s3.access_key_id, "access_key_id",
         "is missing", "Set both keys, or neither"),
        (s3.s3_kms_key and not s3.s3_enable_kms, "s3_kms_key", "needs s3_enable_kms",
         "Set that too"),
    )  # fmt: skip
    for is_broken, name, problem, remedy in rules:
        if is_broken:
            raise _wrong(merged, f"aws_storage.{name}", problem, remedy)
    return s3


def _wrong(merged: Merged, name: str, problem: str, remedy: str) -> Exception:
    return merged.error(f"snapshot_agent.{name}", f"snapshot_agent.{name} {problem}", remedy)
