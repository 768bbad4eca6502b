"""Tells a slow transfer from one that has stalled, so that no message needs a limit for its total time.

Bytes that move earn time, as with the minimum data rate of Apache's mod_reqtimeout. A connection earns one
second for each `CONNECTION_BYTES_PER_S_MIN`, a stream for each `STREAM_BYTES_PER_S_MIN`, and neither can save
more than `STALL_S`. A message outlasts its deadline only while both have time left. For a call of 15 s:

    the peer sends        the call
    nothing               fails after 15 s
    2 kB a second         fails after 15 s
    100 kB a second       continues until it is complete
    1 MB, then nothing    fails 15 s after the last byte

The higher rate applies to the whole connection, because concurrent messages share a link. The rate for each
stream keeps a hostile peer from holding many streams open with the bytes of one.

On a busy connection to another datacenter, a call may be queued for four times its timeout. Servers apply the
same rates to the requests that they receive and the responses that they send. Reports and probes keep a limit
for their total time.
"""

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
        """Credits the time that `count` bytes have earned."""
        earned_until = max(self.earned_until, now) + count / self.bytes_per_s_min
        self.earned_until = min(earned_until, now + STALL_S)
        self.moved_at = now

    def stalls_at(self, idle_s: float) -> float:
        """Returns when the transfer is too slow, or has been idle for `idle_s`, unless more bytes move."""
        return min(self.earned_until, self.moved_at + idle_s)
