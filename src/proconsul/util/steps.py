"""Long computations in steps, so that other work can run in between.

A computation is a generator. It may be interrupted at every `yield`, and its return value is the result. Each
step should take a fraction of a millisecond. The state may change between two steps, so a computation uses
rows that it has collected, or a view of the state. Pure code is written in this way, and `runtime.scheduler`
runs it on the event loop.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Generator, Iterable, Sequence
from heapq import heappop, heappush, merge
from itertools import chain, islice
from operator import length_hint
from typing import Any, TypeAlias, TypeVar

from proconsul.util.clock import Rng
from proconsul.util.errors import ProconsulError
from proconsul.util.untracked import untracked

T = TypeVar("T")
R = TypeVar("R")

Steps: TypeAlias = Generator[None, None, T]

ROWS_PER_STEP = 64
"""For rows that cost a few microseconds each."""
SORTED_AT_ONCE = 1024
"""How many rows are sorted in one step, because `sorted` cannot be interrupted."""
SORTED_CHARS_MAX = 128 * 1024
"""The most characters in all keys that are sorted in one step.

A comparison may have to read both texts to their ends, which is slow unless they are Latin-1.
"""
_BOUNDS_CHARS_MAX = 32 * 1024
"""If the limits of the buckets have more characters together, each row is distributed in its own step."""
_UNWEIGHED_ROWS_MAX = 16
"""Up to this many rows are sorted in one step, however long their keys are."""
UNITS_PER_STEP = 4000
"""The `Effort` of one step, a fraction of a millisecond."""
UNITS_PER_ROW = UNITS_PER_STEP // ROWS_PER_STEP
"""The `Effort` of an ordinary row."""


class TooCostlyError(ProconsulError):
    """A computation was stopped, because it would cost more than allowed."""


class Effort:
    """Counts the cost of a computation, and stops it when that is too high.

    One unit is the time to compare two values, about 50 ns. Unlike measuring the time, counting gives the
    same result on every machine.
    """

    __slots__ = ("_left", "_pause_at")

    def __init__(self, units: int) -> None:
        self._left = units
        self._pause_at = units - UNITS_PER_STEP

    def spend(self, units: int) -> bool:
        """Counts `units`. Returns True if the computation should `yield` now. Raises `TooCostlyError`."""
        self._left -= units
        if self._left > self._pause_at:
            return False
        if self._left < 0:
            raise TooCostlyError("the computation takes too long")
        self._pause_at = self._left - UNITS_PER_STEP
        return True


class Tally:
    """Counts the bytes that a computation has made so far, so that they can be limited between its steps."""

    __slots__ = ("size",)

    def __init__(self) -> None:
        self.size = 0


def run_to_completion(steps: Steps[T]) -> T:
    """Runs all steps now and returns the result."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            result: T = done.value
            return result


def chosen(rows: Iterable[T], wanted: Callable[[T], bool]) -> Steps[list[T]]:
    """Returns the rows that are `wanted`, in steps."""
    kept: list[T] = untracked([])
    left = iter(rows)
    while batch := list(islice(left, ROWS_PER_STEP)):
        kept += [row for row in batch if wanted(row)]
        yield
    return kept


def chosen_by_cost(
    rows: Iterable[T], wanted: Callable[[T], bool], cost: Callable[[T], int]
) -> Steps[list[T]]:
    """Does the same as `chosen` for rows of very different sizes. `cost` is in the units of `Effort`."""
    kept: list[T] = untracked([])
    units = 0
    for row in rows:
        if wanted(row):
            kept.append(row)
        units += UNITS_PER_ROW + cost(row)
        if units >= UNITS_PER_STEP:
            units = 0
            yield
    return kept


def mapped(rows: Iterable[T], make: Callable[[T], R]) -> Steps[list[R]]:
    """Returns the result of `make` for each row, in steps."""
    made: list[R] = untracked([])
    left = iter(rows)
    while batch := list(islice(left, ROWS_PER_STEP)):
        made += [make(row) for row in batch]
        yield
    return made


def all_alike(left: Sequence[T], right: Sequence[T], alike: Callable[[T, T], bool]) -> Steps[bool]:
    """Returns True if both have the same length and all pairs of rows are `alike`. Each pair is a step."""
    if len(left) != len(right):
        return False
    for mine, theirs in zip(left, right, strict=True):
        if not alike(mine, theirs):
            return False
        yield
    return True


def emptied(rows: list[Any]) -> Steps[None]:
    """Removes all rows, in steps. Freeing a hundred thousand objects at once takes tens of milliseconds."""
    while rows:
        del rows[-ROWS_PER_STEP:]
        yield


def ordered(rows: list[T], key: Callable[[T], Any] | None = None) -> Steps[list[T]]:
    """Returns `sorted(rows, key=key)`, in steps. Keys may be long texts, or flat tuples with such texts.

    Many rows are first distributed over buckets, whose limits are quantiles of a sample.
    """
    if len(rows) <= _UNWEIGHED_ROWS_MAX:
        return sorted(rows, key=key)  # type: ignore[type-var,arg-type]  # without a key, rows are comparable
    if len(rows) <= SORTED_AT_ONCE:
        return (yield from _part_sorted(rows, key))
    sample = rows[:: max(SORTED_AT_ONCE // 16, 2)]
    bounds = (yield from ordered((yield from mapped(sample, key)) if key else sample))[8::8]
    # A comparison reads no further than the end of the bound.
    per_step = ROWS_PER_STEP if _chars(bounds) <= _BOUNDS_CHARS_MAX else 1
    buckets: list[list[T]] = [untracked([]) for _ in range(len(bounds) + 1)]
    left = iter(rows)
    while batch := list(islice(left, per_step)):
        for row in batch:
            buckets[bisect_right(bounds, key(row) if key else row)].append(row)
        yield
    result: list[T] = untracked([])
    for bucket in buckets:
        # A client can choose an order that misleads the sample.
        sort = _merge_sorted if len(bucket) > 2 * SORTED_AT_ONCE else _part_sorted
        result += yield from sort(bucket, key)
        bucket.clear()  # otherwise all buckets would be freed in the last step
        yield
    return result


def _chars(keys: list[Any]) -> int:
    """Returns the number of characters in keys that are all of one type."""
    if keys and isinstance(keys[0], tuple):
        return sum(map(length_hint, chain.from_iterable(keys)))
    return sum(map(len, keys)) if keys and isinstance(keys[0], str) else 0


def _part_sorted(rows: list[T], key: Callable[[T], Any] | None) -> Steps[list[T]]:
    """Sorts about `SORTED_AT_ONCE` rows. If their keys are long, it uses a heapsort with a step for each."""
    # Even making the keys takes steps, because converting long names to lower case is slow.
    keys: list[Any] = (yield from mapped(rows, key)) if key else rows
    if _chars(keys) <= SORTED_CHARS_MAX:
        if key is None:
            return sorted(keys)
        return [rows[at] for at in sorted(range(len(rows)), key=keys.__getitem__)]
    heap: list[tuple[Any, int]] = []
    for at, row_key in enumerate(keys):
        heappush(heap, (row_key, at))
        yield
    result = []
    while heap:
        result.append(rows[heappop(heap)[1]])
        yield
    return result


def _merge_sorted(rows: list[T], key: Callable[[T], Any] | None) -> Steps[list[T]]:
    """Sorts more slowly than `ordered`, but in short steps for any order of the rows."""
    runs: list[list[Any]] = []
    for first in range(0, len(rows), SORTED_AT_ONCE):
        runs.append(untracked((yield from _part_sorted(rows[first : first + SORTED_AT_ONCE], key))))
        yield
    result: list[T] = untracked([])
    for row in merge(*runs, key=key):
        result.append(row)
        yield
    return result


def sampled(rows: Sequence[T], count: int, rng: Rng) -> Steps[list[T]]:
    """Returns `count` of the rows, chosen at random, in steps (Fisher and Yates's shuffle, ended early)."""
    if count <= 4 * ROWS_PER_STEP:
        return rng.sample(rows, count)
    pool = untracked(list(rows))
    for at in range(count):
        other = rng.randrange(at, len(pool))
        pool[at], pool[other] = pool[other], pool[at]
        if at % ROWS_PER_STEP == 0:
            yield
    return pool[:count]
