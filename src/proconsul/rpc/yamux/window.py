"""Sizes the receive window of a stream by the bandwidth-delay product, as TCP's auto-tuning does.

A fixed window of 256 KB allows only that much in each round trip. A large fixed window would fill the buffers
of a slow link, and all other streams would wait behind them. The window is therefore a multiple of what the
application has read in one round trip (Fisk and Feng, "Dynamic Right-Sizing in TCP"). The sender sees only
ordinary window updates, which every implementation of yamux accepts.
"""

from msgspec import Struct

WINDOW_BYTES_MAX = 16 << 20
"""This allows 100 MB/s at a round-trip time of 160 ms."""
GAIN = 4
"""TCP's slow start may almost triple its rate in each round trip, and the window has to stay ahead of it."""


class ReadRate(Struct):
    """The bytes that were read from a stream in the current round trip and in the previous one."""

    began_at: float = 0.0
    current: int = 0
    previous: int = 0

    def add(self, count: int, now: float, round_trip_s: float) -> None:
        if (elapsed_s := now - self.began_at) >= round_trip_s:
            self.previous = self.current if elapsed_s < 2 * round_trip_s else 0
            self.began_at = now
            self.current = 0
        self.current += count

    @property
    def window(self) -> int:
        """The window that does not limit this rate, in bytes."""
        return min(WINDOW_BYTES_MAX, GAIN * max(self.current, self.previous))
