"""Limits how many rows one command of the log writes or deletes."""

from collections.abc import Callable, Iterator, Sequence

BATCH_DELETES_MAX = 4096
BATCH_BYTES = 64 * 1024
"""A batch ends once it has this many bytes, because a command is encoded and decoded in one call."""


def batches[S](rows: Sequence[S], size: Callable[[S], int]) -> Iterator[Sequence[S]]:
    """The rows in order, in parts of about `BATCH_BYTES`."""
    start = total = 0
    for position, row in enumerate(rows):
        total += size(row)
        if total >= BATCH_BYTES:
            yield rows[start : position + 1]
            start = position + 1
            total = 0
    if start < len(rows):
        yield rows[start:]
