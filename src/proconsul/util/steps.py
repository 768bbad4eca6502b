"""Scans that work in batches, so that the event loop can run in between.

A scan is a generator that may be suspended at every `yield`, and returns its result. `runtime.scheduler` runs
it. The state may change between two steps, so a scan uses rows that it has collected, or a read snapshot.
Only loops that grow with the state are written in this way. Everything else is a plain function.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import islice

type Steps[T] = Generator[None, None, T]

ROWS_PER_STEP = 64
"""For rows that cost a few microseconds each."""


def run_to_completion[T](steps: Steps[T]) -> T:
    """Runs all steps now and returns the result."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            result: T = done.value
            return result


def filter_rows[T](rows: Iterable[T], wanted: Callable[[T], bool]) -> Steps[list[T]]:
    """Returns the rows that are `wanted`, in steps."""
    kept: list[T] = []
    left = iter(rows)
    while batch := list(islice(left, ROWS_PER_STEP)):
        kept += [row for row in batch if wanted(row)]
        yield
    return kept


def map_rows[T, R](rows: Iterable[T], make: Callable[[T], R]) -> Steps[list[R]]:
    """Returns the result of `make` for each row, in steps."""
    made: list[R] = []
    left = iter(rows)
    while batch := list(islice(left, ROWS_PER_STEP)):
        made += [make(row) for row in batch]
        yield
    return made


def batched[T](rows: Sequence[T], size: int) -> Iterator[list[T]]:
    """Yields lists of `size` rows, the last one shorter. `itertools.batched` would yield tuples."""
    return (list(rows[start : start + size]) for start in range(0, len(rows), size))
