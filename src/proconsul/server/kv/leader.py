"""What only the leader does for keys: it delays locks, and removes the marks of old deletions.

After a lock was taken away, nobody gets it for a while (agent/consul/state/delay.go), because the former
holder may not know yet that its session has ended. The delays are not replicated.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection

from proconsul.domain.kv.types import TombstoneRequest
from proconsul.domain.log.messages import MessageType
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

LOCK_DELAY_S_MAX = 60.0


class LockDelays:
    """The keys that cannot be locked now."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """`clock` is monotonic, in seconds."""
        self._clock = clock
        self._until: dict[str, float] = {}
        self._groups: deque[tuple[float, Collection[str]]] = deque()
        """The end and the keys of the delays that began together, the oldest group first."""

    def begin(self, keys: Collection[str], delay_ns: int) -> None:
        """Notes that the session that held the locks on `keys` has ended."""
        now = self._clock()
        while self._groups and self._groups[0][0] <= now:
            for key in self._groups.popleft()[1]:
                if self._until.get(key, now) <= now:  # it may have been delayed again
                    self._until.pop(key, None)
        until = now + min(delay_ns / 1e9, LOCK_DELAY_S_MAX)
        self._groups.append((until, keys))
        self._until.update(dict.fromkeys(keys, until))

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
