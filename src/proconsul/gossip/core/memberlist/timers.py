"""One heap for all timers of a machine. Cancelled timers are removed from it only now and then."""

import heapq
from collections.abc import Callable

TIMERS_PER_STEP = 16
"""How many timers one step runs. A peer can make thousands of suspicions expire at the same time."""
_REBUILD_MIN = 1024


class Timer:
    """A callback and its time. The callback gets the time at which it actually runs."""

    __slots__ = ("callback", "when")

    def __init__(self, when: float, callback: Callable[[float], None]) -> None:
        self.when = when
        self.callback: Callable[[float], None] | None = callback

    def cancel(self) -> None:
        """Prevents the callback from running. Does nothing if it already ran or was cancelled."""
        self.callback = None


class TimerHeap:
    """Timers, ordered by time. Timers for the same time run in the order in which they were added."""

    __slots__ = ("_heap", "_rebuild_at", "_serial")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Timer]] = []
        self._serial = 0
        self._rebuild_at = _REBUILD_MIN
        """When the heap reaches this length, cancelled timers are removed."""

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, when: float, callback: Callable[[float], None]) -> Timer:
        """Schedules `callback` for `when`."""
        heap = self._heap
        if len(heap) >= self._rebuild_at:
            heap[:] = [item for item in heap if item[2].callback is not None]
            heapq.heapify(heap)
            self._rebuild_at = 2 * len(heap) + _REBUILD_MIN
        timer = Timer(when, callback)
        self._serial += 1
        heapq.heappush(heap, (when, self._serial, timer))
        return timer

    def next_at(self) -> float | None:
        """Returns when the next timer is due; None without one."""
        heap = self._heap
        while heap and heap[0][2].callback is None:
            heapq.heappop(heap)
        return heap[0][0] if heap else None

    def run(self, now: float) -> None:
        """Runs up to `TIMERS_PER_STEP` timers that are due at `now`. `next_at` reports any that remain."""
        heap = self._heap
        left = TIMERS_PER_STEP
        while left and heap and heap[0][0] <= now:
            timer = heapq.heappop(heap)[2]
            callback = timer.callback
            if callback is not None:
                timer.callback = None
                left -= 1
                callback(now)
