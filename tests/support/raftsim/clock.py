"""Virtual time: a queue of events, each of which belongs to a run of a process."""

import heapq
from collections.abc import Callable


class Life:
    """One run of a process. Its events are dropped when it ends, and wait while it is paused."""

    __slots__ = ("alive", "paused_until")

    def __init__(self) -> None:
        self.alive = True
        self.paused_until = 0.0


class Timeline:
    """Events in the order of time, and at equal times in the order of their creation."""

    def __init__(self) -> None:
        self.now = 0.0
        """Seconds since the beginning of the simulation."""
        self.world = Life()
        """The run of everything that never crashes: network, clients and faults."""
        self.count = 0
        self._events: list[tuple[float, int, Life, Callable[[], None]]] = []

    def at(self, when: float, life: Life, action: Callable[[], None]) -> None:
        """Calls `action` at the time `when`, if `life` lasts until then."""
        self.count += 1
        heapq.heappush(self._events, (when, self.count, life, action))

    def after(self, delay_s: float, action: Callable[[], None]) -> None:
        """Calls `action` in `delay_s` seconds, even if servers crash before."""
        self.at(self.now + delay_s, self.world, action)

    def run(self, duration_s: float) -> None:
        """Lets `duration_s` seconds pass."""
        events = self._events
        until = self.now + duration_s
        while events and events[0][0] <= until:
            when, _, life, action = heapq.heappop(events)
            if not life.alive:
                continue
            if life.paused_until > when:
                self.at(life.paused_until, life, action)
                continue
            self.now = when
            action()
        self.now = until
