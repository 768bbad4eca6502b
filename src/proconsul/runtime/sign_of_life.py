"""Tells a restarted process when its predecessor last ran, without wearing out the disk.

This heartbeat is the modification time of an empty file, which is in memory if possible. It need not outlast
a reboot. All functions block.

The file counts only if the agent's user owns it. Without a `RuntimeDirectory`, it changes an inode on the
disk every 20 s.

Without this heartbeat, a killed agent would have to resume the statuses of its checks at any age, and could
publish one that nobody has observed for hours.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

_SHARED_MEMORY = Path("/dev/shm")


def memory_directory() -> Path | None:
    """Returns a directory in memory whose files outlast this process, if there is one.

    Shared memory does not count in a unit of systemd, which may clear it at each restart (`RemoveIPC`).
    """
    if own := os.environ.get("RUNTIME_DIRECTORY"):
        return Path(own.partition(":")[0])
    if "INVOCATION_ID" not in os.environ and os.access(_SHARED_MEMORY, os.W_OK):
        return _SHARED_MEMORY
    return None


class SignOfLife:
    """The file of the process that uses `data_dir`. Another user can make it useless, but not forge it."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / "alive"
        if directory := memory_directory():
            digest = hashlib.sha256(os.fsencode(data_dir.absolute())).hexdigest()
            self._path = directory / f"proconsul-alive-{digest[:16]}"

    def give(self, now_s: float) -> None:
        """Records a Unix time. After a failure, the earlier one remains."""
        with suppress(OSError):
            flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK
            descriptor = os.open(self._path, flags, 0o600)
            try:
                os.utime(descriptor, (now_s, now_s))
            finally:
                os.close(descriptor)

    def last_s(self) -> float:
        """Returns the recorded Unix time, or 0."""
        with suppress(OSError):
            status = self._path.lstat()
            if status.st_uid == os.geteuid() and status.st_nlink == 1:
                return status.st_mtime
        return 0.0
