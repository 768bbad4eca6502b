"""The worker process: checks an archive, encrypts and stores it, and then deletes old snapshots."""

import os
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from copy import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

import msgspec

from proconsul.domain.diagnosis.causes import snapshots as causes
from proconsul.domain.operator.scheduled_snapshots import DIGEST_CHARS, SnapshotName
from proconsul.raft.snapshot_archive import ArchiveError, read_archive
from proconsul.runtime import portable
from proconsul.runtime.age import AgeError, AgeRecipients
from proconsul.server.scheduled_snapshots.job import JobResult, SnapshotJob
from proconsul.server.scheduled_snapshots.stores import (
    DirectoryStore,
    SnapshotStore,
    StoreError,
    UnverifiedError,
    sha256_of,
)
from proconsul.settings.snapshots import SnapshotSchedule
lazy from proconsul.server.scheduled_snapshots.s3 import S3Store

_DAMAGED_MAX = 10
_ORPHAN_GRACE_S = 5


def open_store(schedule: SnapshotSchedule, data_dir: str = "") -> SnapshotStore:
    """Returns the configured store. Raises `StoreError`."""
    if schedule.s3 is None:
        return DirectoryStore(Path(schedule.path), data_dir)
    return S3Store(schedule.s3, is_pruned=bool(schedule.retain))


def work(job: SnapshotJob, archive: BinaryIO) -> Iterator[JobResult]:
    """Yields a result as soon as the snapshot is verified, and another one after retention."""
    saved = JobResult()
    try:
        index = read_archive(archive, None).index
        archive.seek(0)
        with _file_to_store(archive, job.schedule) as file:
            sha256 = sha256_of(file)
            size = file.tell()
            taken = datetime.fromtimestamp(int(job.taken_s), UTC)
            name = SnapshotName(
                taken=taken,
                raft_index=index,
                datacenter=job.datacenter,
                series=job.series,
                digest=sha256[:DIGEST_CHARS],
                is_encrypted=bool(job.schedule.encrypt_to),
            )
            store = open_store(job.schedule, job.data_dir)
            store.save(name, file, sha256)
        is_mounted = job.schedule.s3 is None and portable.is_network_mount(job.schedule.path)
        saved = JobResult(name.file, size, is_on_network_mount=is_mounted)
        yield saved
        damaged, keeps_versions = prune(store, name, job.schedule.retain)
        files = tuple(old.file for old in damaged[:_DAMAGED_MAX])
        yield replace(saved, damaged=files, keeps_versions=keeps_versions)
    except UnverifiedError as error:
        yield JobResult(is_unverified=True).failed(error.finding)
    except StoreError as error:
        yield saved.failed(error.finding)
    except (AgeError, ArchiveError, OSError) as error:
        yield saved.failed(causes.SCRATCH_FAILS.found(str(error)))


@contextmanager
def _file_to_store(archive: BinaryIO, schedule: SnapshotSchedule) -> Iterator[BinaryIO]:
    """Yields the archive, or its encrypted copy if there are public keys."""
    if not schedule.encrypt_to:
        yield archive
        return
    with tempfile.TemporaryFile(dir=schedule.local_scratch_path or None) as encrypted:
        AgeRecipients(schedule.encrypt_to).encrypt(archive, encrypted)
        encrypted.seek(0)
        yield encrypted


def prune(
    store: SnapshotStore, newest: SnapshotName, retain: int
) -> tuple[list[SnapshotName], bool]:
    """Deletes each snapshot of the series of `newest` that has `retain` intact ones after it.

    0 deletes nothing. Snapshots after `newest` are ignored: they come from a new leader or a wrong clock.
    Returns the damaged ones that remain, and whether the store keeps versions of the deleted ones.
    Raises `StoreError`.
    """
    if not retain:
        return [], False
    intact = 1
    damaged = []
    keeps_versions = False
    for name in sorted((name for name in store.sizes() if name.is_before(newest)), reverse=True):
        if intact >= retain:
            keeps_versions |= not store.delete(name)
        elif store.is_intact(name):
            intact += 1
        else:
            damaged.append(name)
    return damaged, keeps_versions


def main() -> None:
    """Runs the job on standard input."""
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=SnapshotJob)
    signal.alarm(int(job.schedule.timeout_s) + _ORPHAN_GRACE_S)  # in case the server is killed
    with os.fdopen(job.archive_fd, "rb") as archive:
        archive.seek(0)
        for result in work(job, archive):
            sys.stdout.buffer.write(b"\n" + msgspec.json.encode(result) + b"\n")
            sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
