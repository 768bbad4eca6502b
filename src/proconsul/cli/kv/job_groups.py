"""Signals a job of `lock`: its process group, and the groups that its descendants have founded.

`timeout` and shells with job control move their children into such groups. A daemon whose parent has exited
is no descendant any more. Without `/proc`, only the job's own group is known.

The guard of a killed `lock` runs this file as a script, so it imports only the standard library.
"""

import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

KILL_GRACE_S = 5
_POLL_S = 0.02


class JobGroups:
    """It remembers the groups that it has signalled, because their parents may end before them."""

    def __init__(self, group: int) -> None:
        self._groups = [group]  # A group stands after that of its founder's parent.

    def send(self, number: int) -> None:
        """Signals all processes of the job, and continues those that are stopped.

        The job is stopped meanwhile. Otherwise a shell could see its child end before its own signal
        arrives, and start its next command.
        """
        self._stop()
        self._groups = [group for group in self._groups if _kill(group, number)]
        # Children continue first, because the kernel sends SIGHUP to a stopped group whose parent ends.
        for group in reversed(self._groups):
            _kill(group, signal.SIGCONT)

    def resume(self) -> None:
        """Continues the processes that the terminal has stopped."""
        for group in reversed(_with_descendants(self._groups)):
            _kill(group, signal.SIGCONT)

    def terminate(self) -> bool:
        """Sends SIGTERM. Returns True if the job has ended within the grace period."""
        self.send(signal.SIGTERM)
        deadline = time.monotonic() + KILL_GRACE_S
        while self._groups and time.monotonic() < deadline:
            time.sleep(_POLL_S)
            self._groups = [group for group in self._groups if _kill(group, 0)]
        return not self._groups

    def _stop(self) -> None:
        """Stops parents before their children, and also the groups that are founded meanwhile."""
        stopped = 0
        while stopped < len(self._groups):
            for group in self._groups[stopped:]:
                _kill(group, signal.SIGSTOP)
            stopped = len(self._groups)
            self._groups = _with_descendants(self._groups)


def _kill(group: int, number: int) -> bool:
    """Returns False if the group has no process left."""
    try:
        os.killpg(group, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


def _with_descendants(groups: list[int]) -> list[int]:
    """Returns the groups, followed by those that their members' descendants have founded.

    The founder may have exited, as the first command of a pipeline often has.
    """
    processes = list(_processes())
    living = {pid for pid, _, _ in processes}
    found = list(groups)
    while True:
        members = {pid for pid, _, group in processes if group in found}
        founded = {
            group
            for pid, parent, group in processes
            if parent in members and (pid == group or group not in living)
        }
        if not (new := founded.difference(found, [os.getpgrp()])):
            return found
        found += new


def _processes() -> Iterator[tuple[int, int, int]]:
    """Yields the ID, the parent and the group of each process (proc(5)). Its name may contain any byte."""
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):
            _, parent, group, *_ = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            yield int(folder.name), int(parent), int(group)


if __name__ == "__main__":
    job = JobGroups(int(sys.argv[1]))
    if not job.terminate():
        job.send(signal.SIGKILL)
