"""Decides how long to keep a batch open while its events arrive over several loop iterations.

A busy loop handles only a few requests in each iteration (`runtime.scheduler`). If their results left at the
end of each iteration, a group of requests would be split further at every hop, and each part would cost
system calls, thread switches and syncs of its own. Senders therefore hold results back while the window is
open.
"""

from collections.abc import Callable

QUIET_ITERATIONS = 3
"""A window closes after this many iterations without an event. A deferred task runs two iterations later."""


class BatchWindow:
    """The window of one batch. Call `begin` for the first event, and add 1 to `count` for each later one."""

    __slots__ = ("_clock", "_quiet_iterations", "_seconds_max", "_seen", "began", "count")

    def __init__(self, seconds_max: float, clock: Callable[[], float]) -> None:
        self._seconds_max = seconds_max
        self._clock = clock
        self.count = self._seen = self._quiet_iterations = 0
        self.began = 0.0
        """The time of the first event, on `clock`."""

    def begin(self) -> None:
        """Opens the window with the first event."""
        self.count = self._seen = 1
        self._quiet_iterations = 0
        self.began = self._clock()

    def continues(self) -> bool:
        """Returns True if more events are likely to come. Call it once in each loop iteration.

        A single event does not keep the window open, and no window lasts longer than `seconds_max`.
        """
        self._quiet_iterations = 0 if self.count > self._seen else self._quiet_iterations + 1
        self._seen = self.count
        return (
            self.count > 1
            and self._quiet_iterations < QUIET_ITERATIONS
            and self._clock() - self.began < self._seconds_max
        )
