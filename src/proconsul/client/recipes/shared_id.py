"""Counts the processes that have registered one service ID, so that only the last one deregisters it.

Each holds a shared lock on a file (flock(2)), which the kernel releases if the process is killed. The last
one holds it exclusively while it deregisters, so that a new one registers only afterwards.
"""

import fcntl
import hashlib
import os
import tempfile
from contextlib import suppress
from pathlib import Path

from proconsul.client.recipes.routine import Routine, warn

POLL_S = 0.05
JOIN_S = 10.0


class SharedId:
    """One registration's share: run `join`, later call `leave`, and finally `close`."""

    def __init__(self, agent_address: str, service_id: str) -> None:
        digest = hashlib.sha256(f"{agent_address} {service_id}".encode()).hexdigest()[:32]
        self._name = f"proconsul-{os.geteuid()}-{digest}.lock"
        self._service_id = service_id
        self._descriptor: int | None = None
        self._is_last = False

    @property
    def _path(self) -> Path:
        return Path(tempfile.gettempdir(), self._name)

    def join(self) -> Routine[bool]:
        """Returns True if others have the ID. If the file cannot be used, it warns and acts alone."""
        problem: OSError = TimeoutError(f"another process keeps {self._name} locked")
        try:
            for _ in range(round(JOIN_S / POLL_S)):
                self._open()
                is_first = self._lock(fcntl.LOCK_EX)
                if self._lock(fcntl.LOCK_SH):
                    return not is_first
                self.close()
                yield POLL_S
        except OSError as error:
            problem = error
            self.close()
        warn(f"share the ID {self._service_id} with other processes", problem)
        return False

    def leave(self) -> bool:
        """Returns True if no other process has the ID. Then none can join until `close`."""
        with suppress(OSError):
            # Of two that leave concurrently, each would otherwise see the other.
            if self._lock(fcntl.LOCK_UN):
                self._is_last = self._lock(fcntl.LOCK_EX)
                return self._is_last
        return self._descriptor is None or not self._path.exists()

    def close(self) -> None:
        """Gives the share up. The last process deletes the file."""
        if self._descriptor is None:
            return
        with suppress(OSError):
            if self._is_last:
                self._path.unlink()
            self._lock(fcntl.LOCK_UN)  # A forked child may still have the descriptor.
        os.close(self._descriptor)
        self._descriptor = None

    def _open(self) -> None:
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        if os.fstat(descriptor).st_uid != os.geteuid():
            os.close(descriptor)
            raise PermissionError(f"{self._path} belongs to another user")
        self._descriptor = descriptor

    def _lock(self, operation: int) -> bool:
        """Returns False if that would block, or if the file has been deleted."""
        if self._descriptor is None:
            return False
        try:
            fcntl.flock(self._descriptor, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return os.fstat(self._descriptor).st_nlink > 0
