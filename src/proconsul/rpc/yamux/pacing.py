"""Limits the bulk data that a session has in flight, so that short messages do not wait behind them.

The windows of yamux begin at 256 KB for each stream, which is two seconds of a link with 1 Mbit/s. TCP does
not help, because those bytes wait in sockets and gateways. So the sender follows each chunk with a ping, and
takes the reply as an acknowledgement. Every implementation of yamux answers pings. The limit follows the
queueing delay as in FAST TCP (Wei et al., 2006), and the empty path is measured again as in BBR's ProbeRTT.

The limit is the amount that the link delivers in one empty round trip plus the allowed delay. At 1 Mbit/s and
80 ms, that is 125 kB/s * (0.08 s + 0.25 s), or 41 kB. A short call then waits 0.25 s behind bulk data.

The caller asks for pacing by a bit in its pings. Streams take turns, and writes of up to 4 KiB pass them. The
first 256 KiB of a connection are not paced, since its rate is still unknown. `TCP_NOTSENT_LOWAT` would not
do, because the queue is in a gateway.
"""

import math
from collections import deque
from typing import NamedTuple

from proconsul.rpc.yamux.window import WINDOW_BYTES_MAX
from proconsul.wire.yamux import INITIAL_WINDOW

QUEUE_S = 0.25
"""The delay that bulk data may add."""
QUEUE_ROUND_TRIPS = 2
"""A distant link gets this delay instead, so that the limit stays ahead of TCP's slow start."""
CHUNK_BYTES_MIN = 8 << 10
CHUNKS_PER_LIMIT = 16
LIMIT_BYTES_MIN = 2 * CHUNK_BYTES_MIN
BASE_AGE_S_MAX = 10.0
"""After this time, the queue is drained once, because routes and other traffic change the round trip."""


class _Ping(NamedTuple):
    number: int
    sent_at: float
    chunk_bytes: int
    in_flight_bytes: int
    """The bytes that were ahead of the ping, including its chunk."""


class Pacer:
    """The bulk data of one session that the peer has not acknowledged. It does no I/O."""

    def __init__(self) -> None:
        self._pings: deque[_Ping] = deque()
        self.in_flight_bytes = 0
        self._limit_bytes: float = INITIAL_WINDOW
        self._base_s = math.inf
        """The round-trip time without a queue of ours."""
        self._base_at = -math.inf

    def needs_base(self, now: float) -> bool:
        """True if the empty round trip has to be measured again, by a ping while no data is in flight."""
        return now > self._base_at + BASE_AGE_S_MAX

    def next_chunk_bytes(self, now: float) -> int:
        """Returns the size of the chunk that may be sent now, or 0."""
        in_flight = self.in_flight_bytes
        if in_flight >= self._limit_bytes or (in_flight and self.needs_base(now)):
            return 0
        return max(CHUNK_BYTES_MIN, int(self._limit_bytes) // CHUNKS_PER_LIMIT)

    def sent(self, number: int, chunk_bytes: int, now: float) -> None:
        """Notes a ping, and the size of the chunk that it follows."""
        self.in_flight_bytes += chunk_bytes
        self._pings.append(_Ping(number, now, chunk_bytes, self.in_flight_bytes))
        if not self.in_flight_bytes:
            self._base_at = now

    def acknowledge(self, number: int, now: float) -> int:
        """Handles the reply to a ping. Returns the bytes that it acknowledges.

        A reply also acknowledges all earlier pings, because Consul may reorder or drop its replies.
        """
        before = self.in_flight_bytes
        while self._pings and self._pings[0].number <= number:
            ping = self._pings.popleft()
            self.in_flight_bytes -= ping.chunk_bytes
            self._adjust(ping.in_flight_bytes, now - ping.sent_at)
        return before - self.in_flight_bytes

    def _adjust(self, in_flight_bytes: int, round_trip_s: float) -> None:
        if not in_flight_bytes:
            self._base_s = round_trip_s
            return
        self._base_s = min(self._base_s, round_trip_s)
        target_s = self._base_s + max(QUEUE_S, QUEUE_ROUND_TRIPS * self._base_s)
        limit = in_flight_bytes * target_s / round_trip_s if round_trip_s else math.inf
        if round_trip_s <= target_s:  # The sender may just have had little to send.
            limit = max(limit, self._limit_bytes)
        self._limit_bytes = min(max(limit, LIMIT_BYTES_MIN), WINDOW_BYTES_MAX)
