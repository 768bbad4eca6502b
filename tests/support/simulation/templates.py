"""Builds a simulated federation once, and runs each scenario in a forked copy of it.

`fork` copies the agents with their coroutines, timers and TLS sessions. It does not copy files, so each
child restores them from a backup. The children of one template therefore run one after another.
"""

import fcntl
import importlib
import os
import random
import signal
import sys
import tempfile
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from proconsul.raft.store import LmdbStore
from tests.support.simulation.federation import Federation, directory_in_memory
from tests.support.simulation.seams import simulated_system

type Layout = Callable[[Federation], object]
"""Adds machines to an empty federation."""

_open_log = LmdbStore.__init__
"""A running simulation replaces this method."""


class Template:
    """A federation that stands still in this process. Call `close` at the end."""

    def __init__(self, layout: Layout) -> None:
        self._root = directory_in_memory()
        self._backup = Path(self._root.name, "backup")
        self._rng = random.Random(0)
        self.federation = Federation(Path(self._root.name, "live"))
        self.federation.directory.mkdir()
        with self._running():
            try:
                layout(self.federation)
            except BaseException:
                print(self.federation.journal.summary())
                self.federation.close()
                self._root.cleanup()
                raise
        self._built_at = self.federation.now
        self._logs = [
            log for process in self.federation.network.kernel.processes for log in process.raft_logs
        ]
        for log in self._logs:
            LmdbStore.close(log)  # An LMDB environment must not be used across a fork.
        self._open_files = _open_files(self.federation.directory)
        self.federation.network.disks.copy(self.federation.directory, self._backup, by_block=True)

    def run(self, scenario: Callable[[], object]) -> None:
        """Calls `scenario` in a child process, where `federation` runs. Its failure fails the test."""
        assert self.federation.now == self._built_at, (
            "a fixture has run the shared federation: move that into the layout or into the test"
        )

        def resume() -> None:
            with self._running(), self.federation.checked():
                self._restore_files()
                scenario()

        _call_in_child(resume)

    def close(self) -> None:
        with self._running():
            self._restore_files()
            self.federation.close()
        self._root.cleanup()

    @contextmanager
    def _running(self) -> Iterator[None]:
        with simulated_system(self._rng), self.federation.journal.recording():
            yield

    def _restore_files(self) -> None:
        self.federation.network.disks.copy(self._backup, self.federation.directory, by_block=True)
        for descriptor, path in self._open_files.items():
            copy = os.open(path, fcntl.fcntl(descriptor, fcntl.F_GETFL))
            os.lseek(copy, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
            os.dup2(copy, descriptor, inheritable=False)
            os.close(copy)
        for log in self._logs:
            _open_log(log, log._path)


def _open_files(directory: Path) -> dict[int, Path]:
    """Returns the paths below `directory` that this process has open, by file descriptor."""
    paths = {int(link.name): link.resolve() for link in Path("/proc/self/fd").iterdir()}
    root = directory.resolve()
    return {descriptor: path for descriptor, path in paths.items() if path.is_relative_to(root)}


def _call_in_child(call: Callable[[], object]) -> None:
    """Fails the running test with the child's traceback, unless `call` returns.

    This process then imports the modules that the child has loaded. Otherwise each child would load the
    same dozens of commands again.
    """
    with tempfile.TemporaryFile("w+") as report, tempfile.TemporaryFile("w+") as modules:
        # Python warns of the threads of xdist, whose locks the child never takes.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            child = os.fork()
        if child == 0:
            status = 1
            try:
                call()
                print(*sys.modules, file=modules, flush=True)
                status = 0
            except BaseException:  # noqa: BLE001 - reported by the parent
                traceback = pytest.ExceptionInfo.from_current().getrepr(style="short")
                print(traceback, file=report, flush=True)
            finally:
                _exit(status)
        try:
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        except BaseException:  # a timeout, or Ctrl-C
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
            raise
        if status != 0:
            report.seek(0)
            pytest.fail(report.read() or f"the scenario exited with {status}", pytrace=False)
        modules.seek(0)
        for name in modules.read().split():
            if name.startswith("proconsul.") and name not in sys.modules:
                importlib.import_module(name)


def _exit(status: int) -> None:
    """Exits without running the parent's cleanup."""
    try:
        sys.stdout.flush()
        if "COVERAGE_PROCESS_START" in os.environ:
            sys.modules["coverage"].Coverage.current().save()
    finally:
        os._exit(status)
