"""The server's side of the worker process, which stores one snapshot.

Unlike a thread, a process can be killed when a disk or a network hangs, and it returns its memory.
"""

import asyncio
import os
import sys
from contextlib import suppress
from copy import replace

import msgspec
from msgspec import Struct

from proconsul.domain.diagnosis.causes import snapshots as causes
from proconsul.domain.diagnosis.findings import Finding, sentence
from proconsul.runtime.subprocesses import start_command
from proconsul.settings.snapshots import SnapshotSchedule
from proconsul.util.goduration import format_duration

_WORKER = "proconsul.server.scheduled_snapshots.worker"
_OUTPUT_BYTES_MAX = 1 << 16


class SnapshotJob(Struct, frozen=True):
    """The worker's standard input, as JSON. `taken_s` is Unix time."""

    schedule: SnapshotSchedule
    datacenter: str
    series: str
    taken_s: float
    archive_fd: int
    data_dir: str = ""


class JobResult(Struct, frozen=True):
    """A line of the worker's output, as JSON. With both `file` and `reason`, only retention has failed."""

    file: str = ""
    size: int = 0
    reason: str = ""
    remedy: str = ""
    damaged: tuple[str, ...] = ()
    """Older files that are no longer intact."""
    is_on_network_mount: bool = False
    is_unverified: bool = False
    """True if the snapshot is stored, but could not be read back. `file` is then empty."""
    keeps_versions: bool = False
    """True if a deletion has freed no space."""

    def failed(self, finding: Finding) -> JobResult:
        """Returns this result with the view of a finding. Its texts have no full stop at the end."""
        remedy = sentence(finding.advice).removesuffix(".")
        return replace(self, reason=finding.reason, remedy=remedy)


async def run_job(job: SnapshotJob) -> JobResult:
    """Runs a worker for at most `timeout_s`, and kills it if cancelled. Raises `CommandFailed`."""
    schedule = job.schedule
    output = b""
    worker = await start_command(
        [sys.executable, "-P", "-m", _WORKER],
        stdin=msgspec.json.encode(job),
        environment={"PYTHONPATH": os.pathsep.join(sys.path)},
        pass_fds=(job.archive_fd,),
    )
    try:
        async with worker, asyncio.timeout(schedule.timeout_s):
            while chunk := await worker.read(_OUTPUT_BYTES_MAX):
                output = (output + chunk)[-_OUTPUT_BYTES_MAX:]
            status = await worker.status()
    except TimeoutError:
        reason = f"{schedule.location} did not finish within {format_duration(schedule.timeout_s)}"
        cause = causes.STORE_SLOW
    else:
        if status == 0:
            return _last_result(output)
        # Other output is not shown, since nothing has removed credentials from it.
        reason = "the worker process " + ("was killed" if status < 0 else f"exited with {status}")
        cause = causes.WORKER_DIED
    return _last_result(output).failed(cause.found(reason))


def _last_result(output: bytes) -> JobResult:
    for line in reversed(output.splitlines()):
        with suppress(ValueError, msgspec.DecodeError):  # a library's warning
            return msgspec.json.decode(line, type=JobResult)
    return JobResult().failed(causes.WORKER_DIED.found("the worker process reported nothing"))
