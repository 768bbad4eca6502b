"""`lock` never leaves its job running without the lock."""

import os
import pty
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from proconsul.dev.waiting import until
from proconsul.testing.agent import DevAgent, running_agent

JOB = "sh -c 'echo $$; exec sleep 100'; echo done"
"""The shell has a child, which prints its process ID."""
IN_OWN_GROUP = f"timeout 100 {JOB}"
"""`timeout` moves that child into another process group."""


@pytest.fixture(scope="module")
def agent() -> Iterator[DevAgent]:
    with running_agent() as running:
        yield running


def lock_command(agent: DevAgent, key: str, *args: str) -> list[str]:
    return [
        sys.executable,
        "-m",
        "proconsul",
        "lock",
        "-http-addr",
        agent.address,
        *args[:-1],
        key,
        args[-1],
    ]


@contextmanager
def holding(
    agent: DevAgent, job: str, *wrapper: str
) -> Iterator[tuple[subprocess.Popen[bytes], int, str]]:
    """Yields the command, the process ID that its job has printed, and the lock's prefix."""
    key = uuid.uuid4().hex
    command = [*wrapper, *lock_command(agent, key, job)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as holder:
        pid = int(holder.stdout.readline())
        try:
            yield holder, pid, key
        finally:
            holder.kill()
            if is_running(pid):
                os.kill(pid, signal.SIGKILL)


def is_running(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z"
    return False


def test_a_lost_lock_ends_the_whole_job_and_is_reported(agent: DevAgent) -> None:
    with holding(agent, IN_OWN_GROUP) as (holder, pid, key):
        agent.client.kv.delete(key, recurse=True)
        output, errors = holder.communicate(timeout=30)
        assert (holder.returncode, output, is_running(pid)) == (1, b"", False)
        assert f"the lock {key}/.lock is lost" in errors.decode()


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGKILL], ids=lambda number: number.name)
def test_a_signal_ends_the_whole_job(agent: DevAgent, number: int) -> None:
    with holding(agent, IN_OWN_GROUP) as (holder, pid, _):
        holder.send_signal(number)
        until(lambda: not is_running(pid))


@pytest.mark.ci
def test_a_killed_shell_leaves_no_job_behind(agent: DevAgent) -> None:
    with holding(agent, JOB) as (holder, pid, _):
        os.kill(os.getpgid(pid), signal.SIGKILL)
        holder.wait(30)
        assert not is_running(pid)


def test_nohup_works_and_what_a_finished_job_leaves_running_stays(
    agent: DevAgent, tmp_path: Path
) -> None:
    job = f"sleep 100 & echo $!; until test -e {tmp_path}/go; do sleep 0.05; done"
    with holding(agent, job, "nohup") as (holder, pid, _):
        holder.send_signal(signal.SIGHUP)
        (tmp_path / "go").touch()
        assert holder.wait(30) == 0
        assert is_running(pid)


@pytest.mark.parametrize("flags", [["-pass-stdin"], []], ids=["stdin", "a prompt at /dev/tty"])
def test_an_interactive_job_keeps_its_terminal(agent: DevAgent, flags: list[str]) -> None:
    job = f"read a {'' if flags else '< /dev/tty'}; echo got-$a; read b < /dev/tty; echo got-$b"
    script = [
        "sh",
        "-c",
        '"$@"; read c; echo got-$c',
        "sh",
        *lock_command(agent, uuid.uuid4().hex, *flags, job),
    ]
    keyboard, terminal = pty.openpty()
    with (
        open(keyboard, "r+b", buffering=0) as screen,
        subprocess.Popen(["setsid", "--ctty", *script], stdin=terminal, stdout=terminal),
    ):
        os.close(terminal)
        for typed in (b"one", b"\x1atwo", b"three"):  # Ctrl-Z must not leave a stopped job.
            screen.write(typed + b"\n")
            assert any(b"got-" + typed.lstrip(b"\x1a") in line for line in screen)


def test_the_job_ends_although_nobody_reads_the_steps(agent: DevAgent) -> None:
    key = uuid.uuid4().hex
    command = lock_command(agent, key, "-verbose", "echo $$ >&2; exec sleep 20")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as holder:
        pid = int(holder.stderr.readline())
        holder.stdout.close()
        agent.client.kv.delete(key, recurse=True)
        assert holder.wait(30) != 0
        assert not is_running(pid)
        assert b"is lost" in holder.stderr.read()
