"""Tells a slow transfer from one that has stalled, so that no message needs a limit for its total time.

A message may outlast its deadline while its connection moves `CONNECTION_BYTES_PER_S_MIN`, and its own
stream `STREAM_BYTES_PER_S_MIN`. The first rate applies to the connection, because concurrent messages share a
link. The second keeps a hostile peer from holding many streams with the bytes of one. This is the minimum
data rate of Apache's mod_reqtimeout, with a bound on the time that a burst earns.
"""

from __future__ import annotations

import math

from msgspec import Struct

CONNECTION_BYTES_PER_S_MIN = 8000
STREAM_BYTES_PER_S_MIN = 1000
STALL_S = 60.0
"""The most time that bytes can earn. A server also waits this long for a request to arrive, or for its
response to be read, before it requires any progress."""
QUEUE_FACTOR = 4
"""A message that may be queued behind others can be idle this many times as long as its connection."""
COUNTED_BYTES_MIN = 512
"""Smaller chunks are not counted, which keeps short calls cheap. A full TCP segment is larger."""


class TransferProgress(Struct, gc=False):
    """The time that moved bytes have earned. All times are in seconds, on the event loop's clock."""

    bytes_per_s_min: int
    moved_at: float = -math.inf
    earned_until: float = -math.inf
    """moved_at < earned_until <= moved_at + STALL_S, once bytes have moved."""

    def add(self, count: int, now: float) -> None:
        earned_until = max(self.earned_until, now) + count / self.bytes_per_s_min
        self.earned_until = min(earned_until, now + STALL_S)
        self.moved_at = now

    def stalls_at(self, idle_s: float) -> float:
        """Returns when the transfer is too slow, or has been idle for `idle_s`, unless more bytes move."""
        return min(self.earned_until, self.moved_at + idle_s)
