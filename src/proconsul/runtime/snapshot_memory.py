"""Refuses a snapshot before it uses up the memory, since the kernel would then kill the process.

A fixed limit would refuse large snapshots that fit, so each check asks the system what is left.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from proconsul.runtime import portable
from proconsul.util.errors import ProconsulError

_CHUNK_GROWTH = 16
"""This many times the size of a chunk stays free for the rows in it."""
_REMEDY = "Check the file, or use a machine with more memory"


class SnapshotTooLargeError(ProconsulError):
    """A snapshot needs more memory than this process can get."""

    def __init__(self, detail: str) -> None:
        super().__init__(f"the snapshot does not fit into memory: {detail}. {_REMEDY}")


def require_memory(needed_bytes: int, purpose: str) -> None:
    """Raises `SnapshotTooLargeError` unless that much is left. `purpose` is the subject of its sentence."""
    if needed_bytes > (available := portable.available_memory_bytes()):
        raise SnapshotTooLargeError(
            f"{purpose} needs at least {-(-needed_bytes >> 20)} MiB more, and {available >> 20} MiB are"
            " available"
        )


class MemoryGuard:
    """Watches the memory while the records of one snapshot are read."""

    def __init__(self, *, is_rehearsal: bool = False) -> None:
        """A rehearsal drops the keys, and keeps the other rows. Loading everything again must then fit."""
        self._is_rehearsal = is_rehearsal
        self._resident_before = portable.process_memory_bytes()[1]

    def check(self, chunk_bytes: int, unfinished_bytes: int, key_bytes: int) -> None:
        """Raises `SnapshotTooLargeError` unless the next chunk fits.

        `unfinished_bytes` counts the records that are not complete yet, including that chunk. `key_bytes` is
        the memory that the keys so far need once they are loaded.
        """
        needed = 2 * unfinished_bytes  # A finished record is joined, and then decoded.
        if self._is_rehearsal:
            growth = portable.process_memory_bytes()[1] - self._resident_before
            needed = key_bytes + max(needed, growth)
        require_memory(needed + _CHUNK_GROWTH * chunk_bytes, "loading its rows")


@contextmanager
def memory_errors() -> Iterator[None]:
    """Turns a `MemoryError`, which has no message, into a `SnapshotTooLargeError`."""
    try:
        yield
    except MemoryError:
        raise SnapshotTooLargeError("the system refused to allocate more") from None
