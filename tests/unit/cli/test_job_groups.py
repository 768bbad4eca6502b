"""No further step of a job starts once `lock` ends it, however slowly the signals are sent."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from proconsul.cli.kv.job_groups import JobGroups

STEP = "sh -c 'echo started; exec sleep 100'"


@contextmanager
def started(script: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[subprocess.Popen[bytes]]:
    """Yields a running job. The sender of signals is slow, as on a busy machine."""
    send = os.killpg

    def send_slowly(group: int, number: int) -> None:
        send(group, number)
        time.sleep(0.01)

    with subprocess.Popen(["bash", "-c", script], stdout=subprocess.PIPE, process_group=0) as job:
        assert job.stdout.readline() == b"started\n"
        monkeypatch.setattr(os, "killpg", send_slowly)
        try:
            yield job
        finally:
            job.kill()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
@pytest.mark.parametrize("shell", ["", "set -m;"], ids=["timeout", "job control"])
def test_no_shell_of_a_job_runs_its_next_command(
    shell: str, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    nested = f'timeout 100 sh -c "timeout 100 {STEP}; echo inner"'
    with started(f"{shell} {nested}; echo outer", monkeypatch) as job:
        JobGroups(job.pid).send(number)
        assert job.communicate(timeout=30)[0] == b""


def test_a_step_that_starts_while_the_job_is_being_ended_ends_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    script = "echo started; for _ in {1..40}; do timeout 100 sleep 100 & sleep 0.003; done; wait"
    with started(script, monkeypatch) as job:
        time.sleep(0.02)
        JobGroups(job.pid).send(signal.SIGTERM)
        assert job.communicate(timeout=30)[0] == b""  # A surviving step would keep the pipe open.


def test_a_pipeline_ends_although_the_founder_of_its_group_has_exited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    step = "read founder; while [ -e /proc/$founder ]; do sleep 0.01; done; echo started; sleep 2"
    with started(f"set -m; sh -c 'echo $$' | sh -c '{step}; echo next'; :", monkeypatch) as job:
        JobGroups(job.pid).send(signal.SIGTERM)
        assert job.communicate(timeout=30)[0] == b""


def test_a_step_in_its_own_group_can_clean_up(monkeypatch: pytest.MonkeyPatch) -> None:
    step = "trap 'echo cleaned; exit' TERM; echo started; while :; do sleep 0.01; done"
    with started(f'set -m; sh -c "{step}"; echo outer', monkeypatch) as job:
        JobGroups(job.pid).send(signal.SIGTERM)
        assert job.communicate(timeout=30)[0] == b"cleaned\n"
