"""Limits how often something happens: requests, and log lines that peers cause or loops repeat."""

import math
from collections.abc import Hashable
from typing import NamedTuple

LINES = 10
PERIOD_S = 10.0
REPEAT_AFTER_S = 30.0
DOUBLINGS_MAX = 7
"""So a lasting fault is logged about once an hour."""
QUIET_S = 600.0
"""A message that has not occurred for this long counts as a new fault."""
MESSAGES_MAX = 256


class Throttle:
    """Allows `lines` lines in each `PERIOD_S`, and counts those that were omitted."""

    def __init__(self, lines: int = LINES) -> None:
        self._lines_max = lines
        self._began = -PERIOD_S
        self._lines = 0
        self._suppressed = 0

    def take(self, now: float) -> int | None:
        """Returns how many lines were omitted since the last one; None if this one must be omitted, too.

        `now` is in seconds on the monotonic clock.
        """
        if now - self._began >= PERIOD_S:
            self._began = now
            self._lines = 0
        if self._lines >= self._lines_max:
            self._suppressed += 1
            return None
        self._lines += 1
        suppressed, self._suppressed = self._suppressed, 0
        return suppressed


class _Repetition(NamedTuple):
    logged_at: float
    seen_at: float
    doublings: int
    omitted: int = 0


class LogDeduplicator:
    """Allows the same message again after `REPEAT_AFTER_S`, and doubles that pause while it recurs.

    Loops retry much more often, and a line every 30 s would write over 50 MB a day to a journaling disk.
    """

    def __init__(self, messages_max: int = MESSAGES_MAX) -> None:
        self._messages_max = messages_max
        self._logged: dict[Hashable, _Repetition] = {}

    def should_log(self, what: str, now: float) -> bool:
        """Returns True if `what` has not been logged for a while, and records it as logged now.

        `what` must include the cause. Otherwise a lasting fault hides another one for an hour.
        """
        return self.take(what, now) is not None

    def take(self, what: Hashable, now: float, recovered_at: float = -math.inf) -> int | None:
        """Returns how often `what` was omitted since it was last logged; None if it must be omitted again.

        A fault that was last logged before `recovered_at` counts as a new one, which has the shortest pause.
        """
        last = self._logged.get(what)
        doublings = 0
        if last:
            has_lasted = now - last.seen_at < QUIET_S and recovered_at < last.logged_at
            if now - last.logged_at < REPEAT_AFTER_S * 2 ** (last.doublings if has_lasted else 0):
                self._logged[what] = last._replace(seen_at=now, omitted=last.omitted + 1)
                return None
            doublings = min(last.doublings + 1, DOUBLINGS_MAX) if has_lasted else 0
        if not last and len(self._logged) >= self._messages_max:
            self._logged.clear()  # clients may choose names in the messages
        self._logged[what] = _Repetition(now, now, doublings)
        return last.omitted if last else 0


class TokenBucket:
    """A token bucket: allows `rate` events per second and bursts of `burst`, like golang.org/x/time/rate.

    A negative rate means no limit.
    """

    def __init__(self, rate: float, burst: int) -> None:
        self.rate = rate
        self.burst = burst
        self._left = float(burst)
        self._at = 0.0

    def take(self, now: float, count: int = 1) -> bool:
        """Counts events, all or none. Returns False if there are too many.

        `now` is in seconds on the monotonic clock.
        """
        if self.rate < 0:
            return True
        filled = self._left + (now - self._at) * self.rate
        self._left = min(float(self.burst), filled)
        self._at = now
        if self._left < count:
            return False
        self._left -= count
        return True

    def overdraw(self, now: float, count: int) -> None:
        """Counts events that have happened already. `take` fails until the bucket has made up for them."""
        if not self.take(now, count):
            self._left -= count
