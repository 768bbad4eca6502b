"""Decides when a leader may delete something that has expired, although its clock may be wrong.

It is not for access: whatever the wall clock shows as expired is refused immediately.

A deletion needs both the wall clock and the monotonic clock. This holds for replaced roots, cross-signed
certificates, the previous key of a handover, tokens and invitations:

    the leader                          it deletes
    has seen its clock jump forward     as if there had been no jump, for the lifetime of the item
    is new, or has restored a snapshot  nothing for three hours, or for the item's lifetime if that is shorter
    has a date before 2025              nothing. After the correction, it counts as new

Nothing is stored, so the next leader does not know of a jump. Caches and streams learn of a token's expiry
from its deletion. So the leader rewrites each expired token that it keeps, and again if its clock is
corrected. If the state refuses that batch, the leader deletes the tokens.

See docs/design/certificates.md.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from proconsul.domain.root_renewal import PROBATION_S, ClockJump, LeaderClock
from proconsul.pki.ca import PLAUSIBLE_FROM

PLAUSIBLE_FROM_NS = int(PLAUSIBLE_FROM.timestamp()) * 10**9
JUMP_S_MIN = 10.0
JUMPS_MAX = 64


class ExpiryClock:
    """Compares the wall clock with the loop's. Each leader routine creates its own when it begins."""

    def __init__(self, unix_ns: Callable[[], int]) -> None:
        self._unix_ns = unix_ns
        self._monotonic = asyncio.get_running_loop().time
        self._began = self._monotonic()
        self._now_ns = unix_ns()
        self._offset_s = self._now_ns / 1e9 - self._began
        self._jumps = deque[tuple[float, float]](maxlen=JUMPS_MAX)
        """For each forward jump, the loop's time when it was noticed, and the offset before it."""

    def read(self) -> int:
        """Returns the wall clock in Unix nanoseconds. Call it in each round, before `has_ended`."""
        now = self._monotonic()
        before_ns, self._now_ns = self._now_ns, self._unix_ns()
        offset_s = self._now_ns / 1e9 - now
        if min(before_ns, self._now_ns) < PLAUSIBLE_FROM_NS:
            self._began = now
        elif offset_s > self._offset_s + JUMP_S_MIN:
            self._jumps.append((now, self._offset_s))
        self._offset_s = offset_s
        return self._now_ns

    def history(self) -> LeaderClock:
        """Reads the wall clock, and returns it with what this leader has seen of it."""
        now_s = self.read() / 1e9
        now = self._monotonic()
        jumps = (
            ClockJump(now - noticed, self._offset_s - offset_s) for noticed, offset_s in self._jumps
        )
        return LeaderClock(now_s, now - self._began, tuple(jumps))

    def has_ended(self, ends_ns: int, lifetime_ns: int) -> bool:
        """Returns True if a period that ends at this Unix time is over, even without the recent jumps.

        A jump is recent for `lifetime_ns`. By then, each such period from before it has really ended.
        """
        now = self._monotonic()
        lifetime_s = lifetime_ns / 1e9
        if self._now_ns < ends_ns or now - self._began < min(lifetime_s, PROBATION_S):
            return False
        recent = (offset_s for noticed, offset_s in self._jumps if now - noticed < lifetime_s)
        return all(now + offset_s >= ends_ns / 1e9 for offset_s in recent)
