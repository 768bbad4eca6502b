"""The command that `lock` runs, in a process group that ends if it may no longer run.

A shell does not pass signals on to its children, so the whole group gets them (`job_groups`). A second
process, the guard, ends the job if `lock` itself is killed. The job cannot be suspended: a suspended `lock`
would lose its session, and the job would later go on without it.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from proconsul.cli.children import start
from proconsul.cli.kv import job_groups

_FOREGROUND_POLL_S = 0.2
_TERMINAL = Path("/dev/tty")
_GUARD = """trap '' HUP INT QUIT TERM
read group && ! read dismissed && exec "$@" $group"""
"""It reads the group's ID. Its input then ends without a second line if `lock` has died."""


class Job:
    """A running command. Call `close` when it has finished or was ended."""

    def __init__(
        self, args: Sequence[str], *, shell: bool, has_stdin: bool, on_exit: Callable[[], None]
    ) -> None:
        """Starts the command, or raises `CommandError`. Another thread calls `on_exit`."""
        self._guard = subprocess.Popen(
            ["/bin/sh", "-c", _GUARD, "sh", sys.executable, "-IS", job_groups.__file__],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,
        )
        self.process = start(
            args,
            shell=shell,
            environment={"CONSUL_LOCK_HELD": "true"},
            stdin=None if has_stdin else subprocess.DEVNULL,
            process_group=0,
        )
        self._group = self.process.pid
        self.groups = job_groups.JobGroups(self._group)
        self._tell_guard(str(self._group))
        # The job must not inherit this. SIGTTOU would stop us for using the terminal beside it.
        for number in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            signal.signal(number, signal.SIG_IGN)
        if has_stdin and os.isatty(0):
            _pass_terminal(os.getpgrp(), self._group)
        threading.Thread(target=self._watch, args=(on_exit,), daemon=True).start()

    def close(self) -> None:
        """Takes the terminal back, and leaves alone what the job has left running."""
        _pass_terminal(self._group, os.getpgrp())
        self._tell_guard("dismissed")
        self._guard.communicate()

    def _tell_guard(self, line: str) -> None:
        if self._guard.stdin:
            with suppress(BrokenPipeError):
                self._guard.stdin.write(f"{line}\n".encode())

    def _watch(self, on_exit: Callable[[], None]) -> None:
        while os.WIFSTOPPED(status := os.waitpid(self._group, os.WUNTRACED)[1]):
            if os.WSTOPSIG(status) in (signal.SIGTTIN, signal.SIGTTOU):
                # It asks for the terminal. If we are in the background, it will ask again.
                if not _pass_terminal(os.getpgrp(), self._group):
                    time.sleep(_FOREGROUND_POLL_S)
                self.groups.resume()
            elif os.WSTOPSIG(status) == signal.SIGTSTP:
                self.groups.resume()
        self.process.returncode = os.waitstatus_to_exitcode(status)
        on_exit()


def _pass_terminal(holder: int, heir: int) -> bool:
    """Brings the process group `heir` to the foreground if `holder` is there. Returns True if it was."""
    with suppress(OSError), _TERMINAL.open("rb", buffering=0) as terminal:
        if os.tcgetpgrp(terminal.fileno()) == holder:
            os.tcsetpgrp(terminal.fileno(), heir)
            return True
    return False
