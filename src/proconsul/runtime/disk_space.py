"""Limits how much is written to a disk, so that data from others never fill it."""

import errno
import os

RESERVE_BYTES = 256 << 20
"""Space that stays free for Raft's log, for snapshots and for the rest of the machine."""


def usable_bytes(where: str | int) -> int:
    """Returns how many bytes may be written to the filesystem of a path or descriptor. Raises OSError."""
    stat = os.statvfs(where)
    return max(stat.f_bavail * stat.f_frsize - RESERVE_BYTES, 0)


def no_space_error(size: int, free: int) -> OSError:
    """Returns the error for `size` bytes where only `free` bytes may be written."""
    return OSError(
        errno.ENOSPC,
        f"{size} bytes do not fit on the disk of temporary files: {free} may be used, "
        f"{RESERVE_BYTES} stay reserved; free some, or set TMPDIR to a larger disk",
    )
