"""Runs commands concurrently, each with a log of its own, and stops them cleanly after an interrupt."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

PYTEST = (sys.executable, "-m", "pytest", "-p", "scripts.tiers.plugin", "-q")
SIMULATIONS = ("tests/sim/", "tests/property/")
"""These tests do not depend on real time, so they can take the processor time that others leave."""


@dataclass(frozen=True, slots=True)
class Command:
    name: str
    arguments: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)
    is_reproducible: bool = False
    """True for a run of pytest with fixed order and hashes, whose temporary files are deleted."""


@dataclass(frozen=True, slots=True)
class Queue:
    """Commands that start in this order, at most `slots` at a time."""

    commands: Sequence[Command]
    slots: int = 1
    admit: Callable[[], bool] = lambda: True
    """Decides whether a command may start beside those of this queue that run already."""

    def may_start(self, running: int) -> bool:
        """The first command always starts, so a machine that is never idle still finishes."""
        return running == 0 or (running < self.slots and self.admit())


class LoggedProcess:
    """A running command. Its process group is its own, so an interrupt reaches it only once."""

    def __init__(self, command: Command, log: Path, extra_arguments: Sequence[str] = ()) -> None:
        self.command = command
        self.log = log
        arguments = [*command.arguments, *extra_arguments]
        environment = {**os.environ, **command.environment}
        # It is not in the checkout, whose path may be too long for Unix sockets.
        self._temporary = tempfile.mkdtemp() if command.is_reproducible else None
        if self._temporary:
            arguments += ["--randomly-seed=1", f"--basetemp={self._temporary}/t"]
            environment |= {"PYTHONHASHSEED": "1", "TMPDIR": self._temporary}
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                arguments,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                process_group=0,
            )

    def poll(self) -> int | None:
        """Returns the exit status, or None while the command runs."""
        status = self._process.poll()
        if status is not None and self._temporary:
            shutil.rmtree(self._temporary, ignore_errors=True)
        return status

    def interrupt(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGINT)


def run_queues(
    queues: Sequence[Queue],
    start: Callable[[Command], LoggedProcess],
    finish: Callable[[LoggedProcess, int], None],
    report: Callable[[list[str]], None],
) -> None:
    """Runs all queues concurrently, until each command has ended.

    `finish` gets each process with its exit status. `report` gets the names of the running commands,
    five times a second. After an interrupt, the commands tear their tests down before this raises.
    """
    pending = [list(queue.commands) for queue in queues]
    running: dict[LoggedProcess, int] = {}
    try:
        while running or any(pending):
            for index, queue in enumerate(queues):
                while pending[index] and queue.may_start(list(running.values()).count(index)):
                    running[start(pending[index].pop(0))] = index
            report([process.command.name for process in running])
            time.sleep(0.2)
            for process in list(running):
                if (status := process.poll()) is not None:
                    del running[process]
                    finish(process, status)
    finally:
        _stop(list(running))


def _stop(processes: list[LoggedProcess]) -> None:
    """Each further interrupt is passed on too, which makes pytest give up its teardown."""
    while processes:
        with suppress(KeyboardInterrupt):
            for process in processes:
                process.interrupt()
            while processes := [process for process in processes if process.poll() is None]:
                time.sleep(0.2)


class Stopwatch:
    """Tells the time since its creation, and when the next line of progress is due."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._started_s = time.monotonic()
        self._reported_s = self._started_s

    def is_due(self) -> bool:
        """Returns True at most once in each interval."""
        if time.monotonic() < self._reported_s + self._interval_s:
            return False
        self._reported_s = time.monotonic()
        return True

    def __str__(self) -> str:
        minutes, seconds = divmod(round(time.monotonic() - self._started_s), 60)
        return f"{minutes} min {seconds} s"
