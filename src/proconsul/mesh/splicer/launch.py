"""Starts a splicer from the process that is about to become Envoy, and ties their lives together.

The two processes share a socket pair. The splicer exits at its end of file, and the kernel kills Envoy at the
other (`F_SETSIG`). Every mesh gateway has a splicer, so that a first outbound-only site needs no restart. Its
Unix sockets are in a directory with the mode 700.

See docs/design/tunnels.md.
"""

import errno
import fcntl
import os
import shutil
import signal
import socket
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from proconsul.mesh.splicer_plan import PLAN_SOCKET
from proconsul.runtime import helper_process

START_TIMEOUT_S = 60.0
PARENT_BYTES_MAX = 47
"""The path of a Unix socket has at most 107 bytes."""
_PREFIX = "proconsul-splicer-"


class SplicerProcess(NamedTuple):
    pid: int
    directory: str
    """It has the Unix sockets. Its mode keeps other users from acting as the gateway or as a site."""
    lifeline: socket.socket
    """The splicer ends when this is closed."""


def spawn_splicer() -> SplicerProcess:
    """Returns a splicer that accepts plans. It inherits no token. Raises `OSError`."""
    with ExitStack() as undo:
        directory = _make_directory()
        undo.callback(shutil.rmtree, directory, ignore_errors=True)
        lifeline, its_end = socket.socketpair()
        undo.callback(lifeline.close)
        with its_end:
            pid = os.posix_spawn(
                sys.executable,
                helper_process.command_line("proconsul.mesh.splicer.main", directory),
                {
                    name: os.environ[name]
                    for name in ("LD_LIBRARY_PATH", "TZ")
                    if name in os.environ
                },
                file_actions=[(os.POSIX_SPAWN_DUP2, its_end.fileno(), 0)],
                setpgroup=0,
            )
        lifeline.settimeout(START_TIMEOUT_S)
        if not lifeline.recv(1):
            raise ChildProcessError("it has ended at its start")
        undo.pop_all()
    return SplicerProcess(pid, directory, lifeline)


def start_splicer() -> str:
    """Starts the splicer of this process, and returns its directory. Raises `OSError`.

    If the splicer ends, the kernel kills this process, also after an exec. A service manager then restarts
    both, and no gateway looks healthy without its tunnels.
    """
    splicer = spawn_splicer()
    lifeline = splicer.lifeline.detach()
    os.set_inheritable(lifeline, True)
    fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    return splicer.directory


def _make_directory() -> str:
    """Prefers the places that no program cleans by age."""
    for parent in (
        os.environ.get("RUNTIME_DIRECTORY"),
        "/dev/shm",
        os.environ.get("TMPDIR"),
        "/tmp",
    ):
        if parent and len(os.fsencode(parent)) <= PARENT_BYTES_MAX:
            with suppress(OSError):
                remove_abandoned(Path(parent))
                return tempfile.mkdtemp(prefix=_PREFIX, dir=parent)
    raise PermissionError("it cannot create a directory: set TMPDIR to a short, writable path")


def remove_abandoned(parent: Path) -> None:
    """Removes the directories of this user's splicers that were killed."""
    for directory in parent.glob(f"{_PREFIX}*"):
        with suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
            status = directory.lstat()
            if status.st_uid != os.geteuid() or time.time() - status.st_mtime < START_TIMEOUT_S:
                continue
            probe.setblocking(False)
            if probe.connect_ex(str(directory / PLAN_SOCKET)) == errno.ECONNREFUSED:
                shutil.rmtree(directory)
