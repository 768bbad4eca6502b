"""Blocking queries: a read that waits until the index exceeds the caller's, or until a time limit.

Follows Consul's `blockingQuery` (agent/consul/rpc.go): the index of a response is never 0, and the
server limits the wait. Up to 1/16 of jitter is added, so that many clients do not return at the same
moment. Queries that one change wakes together are answered a few at a time.

Unlike Consul, a query does not wait long for an index that is ahead of its result's. Such an index is from
before a restore, and the caller would miss all changes until the new state reaches it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import Ticket, running_scheduler
from proconsul.settings.limits import BlockingLimits
from proconsul.util.clock import Rng

JITTER_FRACTION = 16
AHEAD_S = 1.0
"""How long a query waits if the caller's index is ahead of the result's. This lets a follower catch up, and
keeps a caller that never lowers its index from spinning."""


class Watchable(Protocol):
    """Calls back once, after a commit that may change the response."""

    @property
    def generation(self) -> int:
        """Changes when the whole state is replaced. Indexes from before and after cannot be compared."""
        ...

    def add(self, callback: Callable[[], object]) -> None: ...
    def cancel(self, callback: Callable[[], object]) -> None: ...


type BlockingQuery[T] = Callable[[], Awaitable[tuple[int, T, Watchable]]]
"""Evaluates to (index, value, watch), for the state when it is awaited or a later one. Callers with the
same query may get the same objects until the next commit."""


def wait_s(requested_ns: int, limits: BlockingLimits, rng: Rng) -> float:
    """Returns how many seconds a blocking query may wait, including jitter."""
    base = min(requested_ns / 1e9, limits.max_s) if requested_ns > 0 else limits.default_s
    return base + rng.uniform(0, base / JITTER_FRACTION)


async def block[T](
    query: BlockingQuery[T],
    min_index: int,
    timeout_s: float,
    has_leader: Callable[[], bool] = lambda: True,
    *,
    until_changed: bool = False,
) -> tuple[int, T]:
    """Evaluates `query` until its index exceeds `min_index` or the time is over. Returns (index, value).

    With `min_index` 0 it evaluates once. A restored snapshot also ends the wait, whatever its index. An index
    below `min_index` ends it after `AHEAD_S`, unless this server may merely lag because it has no leader.
    With `until_changed`, a higher index ends the wait only if the value differs from that at `min_index`.
    """
    index, value, watch = await query()
    generation = watch.generation
    if min_index == 0 or index > min_index:
        return max(index, 1), value
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    catch_up_by = loop.time() + AHEAD_S
    while True:
        known = [value] if until_changed and max(index, 1) == min_index else []
        del value  # otherwise many long waits would keep many old states in memory
        changed = Ticket(running_scheduler(), client.get())
        wake = changed.release
        watch.add(wake)
        # A timer is cheaper than `asyncio.timeout`, which cancels the task.
        timer = loop.call_at(
            min(deadline, catch_up_by) if max(index, 1) < min_index else deadline, wake
        )
        try:
            await changed
        finally:
            timer.cancel()
            watch.cancel(wake)
        over = loop.time() >= deadline
        index, value, watch = await query()
        if index > min_index and value in known:
            min_index = index
        if over or index > min_index or watch.generation != generation:
            return max(index, 1), value
        if max(index, 1) < min_index and loop.time() >= catch_up_by:
            if has_leader():
                return max(index, 1), value
            catch_up_by = loop.time() + AHEAD_S


async def next_change(watches: Sequence[Watchable], timeout_s: float | None = None) -> None:
    """Returns once one of the watches fires, or after `timeout_s` seconds."""
    changed = asyncio.Event()
    for watch in watches:
        watch.add(changed.set)
    loop = asyncio.get_running_loop()
    timer = None if timeout_s is None else loop.call_later(timeout_s, changed.set)
    try:
        await changed.wait()
    finally:
        if timer is not None:
            timer.cancel()
        for watch in watches:
            watch.cancel(changed.set)
