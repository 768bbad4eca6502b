"""Refuses a snapshot before it uses up the memory, since the kernel would then kill the process.

A fixed limit would refuse large snapshots that fit, so each check asks the system what is left.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from proconsul.runtime import portable
from proconsul.util.errors import ProconsulError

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


@contextmanager
def memory_errors() -> Iterator[None]:
    """Turns a `MemoryError`, which has no message, into a `SnapshotTooLargeError`."""
    try:
        yield
    except MemoryError:
        raise SnapshotTooLargeError("the system refused to allocate more") from None
