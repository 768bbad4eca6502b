"""Makes caches expire by time, so that they forget deleted tokens and services (docs/design/consensus.md).

A limit on the number of entries bounds a cache, but a small site takes months to reach it. This module adds
nothing to a hit, and does not decide whether an entry is valid.

One timer runs ten minutes after a cache has stored something:

    cache                                                  at a sweep
    resolved tokens, rules, scans, bodies, DNS answers     it is cleared, since one request restores an entry
    HTTP responses, entity tags, tokens of clients         entries unused for ten minutes are removed
    signatures for delta encoding                          they are removed after an hour
    tokens, roles and policies from other servers          they are removed after a week without use

The last kind stays that long because `extend-cache` needs it in an outage. The keys of recent changes, the
local indexes, Raft's latest entries and the memoised results of pure functions only fill up to a fixed
number. `tests/sim/federation/test_idle_memory.py` shows that the objects level off. It does not measure
resident memory.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from weakref import WeakMethod

SWEEP_S = 600.0


class Sweeper:
    """Calls a method of a cache `SWEEP_S` after it has stored something. An empty cache has no timer.

    A cache whose entries are cheap to compute again simply clears itself. Any other removes its old entries,
    and calls `schedule` if some remain. The timer does not keep the cache alive.

        self._sweeper = Sweeper(self._clear)
        ...
        self._entries[key] = value
        self._sweeper.schedule()
    """

    def __init__(self, sweep: Callable[[], None]) -> None:
        """`sweep` must be a bound method."""
        self._sweep = WeakMethod(sweep)
        self._is_scheduled = False

    def schedule(self, delay_s: float | None = None) -> None:
        """Starts the timer unless it runs. Without an event loop, it does nothing."""
        if self._is_scheduled:
            return
        with suppress(RuntimeError):
            # The present context would keep the objects of a request alive.
            delay_s = SWEEP_S if delay_s is None else delay_s
            asyncio.get_running_loop().call_later(delay_s, self._run, context=Context())
            self._is_scheduled = True

    def _run(self) -> None:
        self._is_scheduled = False
        if sweep := self._sweep():
            sweep()
