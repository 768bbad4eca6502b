"""What only the leader does for keys: it delays locks, and removes the marks of old deletions.

After a lock was taken away, nobody gets it for a while (agent/consul/state/delay.go), because the former
holder may not know yet that its session has ended. The delays are not replicated.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from proconsul.domain.kv import TombstoneRequest
from proconsul.domain.messages import MessageType
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

LOCK_DELAY_S_MAX = 60.0
DELAYS_SWEEP = 1024
"""If there are more delays, those that are over are removed."""


class LockDelays:
    """The keys that cannot be locked now."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """`clock` is monotonic, in seconds."""
        self._clock = clock
        self._until: dict[str, float] = {}
        self._sweep_at = DELAYS_SWEEP
        """Twice what the last sweep left, so that sweeping costs a constant time for each delay."""

    def begin(self, keys: list[str], delay_ns: int) -> None:
        """Notes that the session that held the locks on `keys` has ended."""
        now = self._clock()
        if len(self._until) >= self._sweep_at:
            self._until = {key: until for key, until in self._until.items() if until > now}
            self._sweep_at = max(DELAYS_SWEEP, 2 * len(self._until))
        self._until.update(dict.fromkeys(keys, now + min(delay_ns / 1e9, LOCK_DELAY_S_MAX)))

    def holds(self, key: str) -> bool:
        """Returns True if `key` must not be locked now."""
        until = self._until.get(key)
        if until is None:
            return False
        if until > self._clock():
            return True
        del self._until[key]
        return False


log = logging.getLogger("proconsul.server")

TTL_S = 900.0
GRANULARITY_S = 30.0


async def reap_forever(context: ServerContext) -> None:
    """Removes tombstones, which only blocking queries need, after `TTL_S`. Runs until it is cancelled."""
    clock = asyncio.get_running_loop().time
    marks: list[tuple[float, int]] = []
    """Times, with the last index of the state at each of them."""
    while True:
        await asyncio.sleep(GRANULARITY_S)
        now = clock()
        if context.store.tables.tombstones:
            marks.append((now, context.store.last_index()))
        due = [index for at, index in marks if now - at >= TTL_S]
        if not due:
            continue
        marks = [mark for mark in marks if mark[1] > due[-1]]
        try:
            request = TombstoneRequest(datacenter=context.datacenter, reap_index=due[-1])
            await context.apply(MessageType.TOMBSTONE, request)
        except (ProconsulError, TimeoutError) as error:
            log.error("failed to reap tombstones, will retry: %s", error)
            marks.insert(0, (now - TTL_S, due[-1]))
