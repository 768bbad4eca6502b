"""Passes the events of a gossip pool from its event loop to the main loop, in order.

Peers decide how many events there are, so the queue is limited. User events and queries are dropped beyond
a limit. Events about members are never dropped, but a later one may replace an earlier one.
"""

import asyncio
import logging
import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from itertools import count

from proconsul.gossip.core.serf import MemberEvent, QueryEvent, UserEvent
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.scheduler import running_scheduler

type PoolEvent = MemberEvent | UserEvent | QueryEvent
"""The events for `on_event`, which is called synchronously and in order, and must not block."""

EXACT_MAX = 1024
"""While this many events wait, a member's new event replaces its earlier one of the same kind."""
WAITING_BYTES_MAX = 8 << 20
"""The limit for user events and queries. It is twice the size of the events that a join can replay."""
_EVENT_BYTES = 200
"""The memory of an event without its name and payload."""


class EventRelay:
    """Queues events for `on_event`, and must be created on its loop. Any thread may call `put`."""

    def __init__(self, on_event: Callable[[PoolEvent], None], log: logging.Logger) -> None:
        self._on_event = on_event
        self._log = log
        self._main_loop = EventLoop()
        self._lock = threading.Lock()
        """Protects all fields below."""
        self._waiting: OrderedDict[Hashable, PoolEvent] = OrderedDict()
        self._serials = count()
        self._bytes = self._taken = 0
        self._is_scheduled = False

    def put(self, event: PoolEvent) -> None:
        """Passes an event on after all earlier ones."""
        with self._lock:
            is_kept = self._keep(event)
            was_scheduled, self._is_scheduled = self._is_scheduled, True
        if not is_kept:
            self._log.warning("dropping a user event or query, because too many are waiting")
        if not was_scheduled:
            self._main_loop.post(self._deliver)

    async def drain(self) -> None:
        """Waits until as many events have been passed on as are waiting now."""
        with self._lock:
            goal = self._taken + len(self._waiting)
        while self._taken < goal:  # noqa: ASYNC110 - the loop is busy until then
            await asyncio.sleep(0)

    def _keep(self, event: PoolEvent) -> bool:
        size = _size(event)
        if self._bytes + size > WAITING_BYTES_MAX:
            return False
        self._bytes += size
        key: Hashable = next(self._serials)
        if isinstance(event, MemberEvent) and len(self._waiting) >= EXACT_MAX:
            key = (event.kind, *(member.name for member in event.members))
        self._waiting[key] = event
        self._waiting.move_to_end(key)
        return True

    def _take(self) -> PoolEvent | None:
        with self._lock:
            if not self._waiting:
                self._is_scheduled = False
                return None
            event = self._waiting.popitem(last=False)[1]
            self._bytes -= _size(event)
            self._taken += 1
            return event

    def _deliver(self) -> None:
        scheduler = running_scheduler()
        while (event := self._take()) is not None:
            try:
                self._on_event(event)
            except Exception:  # noqa: BLE001 - gossip must continue after an error in the handler
                self._log.exception("handler of gossip events failed")
            if not scheduler.has_time():
                scheduler.defer(self._deliver, flow=self)
                return


def _size(event: PoolEvent) -> int:
    if isinstance(event, MemberEvent):
        return 0
    return _EVENT_BYTES + len(event.name) + len(event.payload)
