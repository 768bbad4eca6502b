"""Decides when a root is replaced: that of the agents, of the mesh, or of a branch.

It does no I/O, and does not say how a root is replaced. Times are Unix seconds.

A root is due when half of its configured lifetime is left. Only the leader's own clock can make it due, and
only after the leader has run for three hours. That clock may be wrong, so the other sites are asked for
theirs. The less they confirm, the longer the leader waits. For a lifetime of ten years:

    the other sites                      time left    jumps are ignored for    an expired root
    a full member agrees                 5 years      3 hours                  is replaced
    a branch agrees, or there is none    5 years      30 days                  stays
    none agrees                          4.5 years    30 days                  stays
    only full members that disagree      30 days      30 days                  stays
    there are servers of Consul          30 days      30 days                  stays

The first three rows leave more than the four years for which a site may be off. A branch may be hostile, so
it moves a rotation by at most the half year between two rows. An expired root cannot cross-sign its
successor, and more likely means a wrong clock. A leader that has just seen it expire still replaces it.

A new root has its whole lifetime left at the time of its creation, and more at any earlier time. A clock that
jumps back and forth therefore causes at most one rotation.

A root's ID adds up to 30 days, so that sites rotate on different days. Once a root is due, the leader asks
each full member and at most 16 branches for their time, once an hour. A site whose leaders never last three
hours renews no root, and gets the warning. It also keeps its replaced roots, unless a server was revoked.

A leader that starts with a date in the last 45% of a root's life rotates it: its TLS connections fail, so no
site can contradict it. That costs no call, because every root is valid from 1970.

See docs/design/certificates.md.
"""

import zlib
from collections.abc import Collection
from enum import Enum, auto
from typing import NamedTuple

HOUR_S = 3600.0
DAY_S = 24 * HOUR_S
PROBATION_S = 3 * HOUR_S
"""A new leader cannot tell a wrong clock from a long absence. It believes its clock after this time, so that
a site that is switched off every night still replaces and deletes its old roots."""
JUMP_MEMORY_S = 30 * DAY_S
AGREEMENT_S = HOUR_S
"""Two clocks agree on the date if they differ by at most this."""
WARN_BEFORE_S = 365 * DAY_S

# Shares of the lifetime.
DUE_SHARE = 0.5
ALONE_SHARE = 0.45
WARN_SHARE = 0.4
LAST_SHARE = 1 / 120
STAGGER_SHARE = 1 / 120
PROBATION_SHARE = 1 / 20


class DateEvidence(Enum):
    """What speaks for or against a rotation by the leader's clock. Each is a row of the table."""

    MEMBER_AGREES = auto()
    BRANCH_AGREES = auto()
    NO_OTHER_SITE = auto()
    NONE_AGREES = auto()
    MEMBERS_DISAGREE = auto()
    HAS_CONSUL = auto()


_SHARE_LEFT = {
    DateEvidence.MEMBER_AGREES: DUE_SHARE,
    DateEvidence.BRANCH_AGREES: DUE_SHARE,
    DateEvidence.NO_OTHER_SITE: DUE_SHARE,
    DateEvidence.NONE_AGREES: ALONE_SHARE,
    DateEvidence.MEMBERS_DISAGREE: LAST_SHARE,
    DateEvidence.HAS_CONSUL: LAST_SHARE,
}


class RootLife(NamedTuple):
    """A root in use. Ours are valid from 1970, so `lifetime_s` is the configured one."""

    id: str
    ends_s: float
    lifetime_s: float

    @property
    def stagger_s(self) -> float:
        """A delay that follows from the ID, so that sites of the same age rotate on different days."""
        return zlib.crc32(self.id.encode()) / 2**32 * STAGGER_SHARE * self.lifetime_s

    @property
    def probation_s(self) -> float:
        """How long a leader runs before it replaces this root. It is shorter for one that lasts hours."""
        return min(PROBATION_S, PROBATION_SHARE * self.lifetime_s)

    def needs_warning(self, now_s: float) -> bool:
        """Returns True in the last year. A short-lived root is renewed before it gets the warning."""
        return self.ends_s - now_s < min(WARN_BEFORE_S, WARN_SHARE * self.lifetime_s)


class ClockJump(NamedTuple):
    """A forward jump of the wall clock, `age_s` ago. The clock is `ahead_s` ahead of its earlier course."""

    age_s: float
    ahead_s: float


class LeaderClock(NamedTuple):
    """The wall clock of a leader that has run for `led_s`, and the jumps that it has seen meanwhile."""

    now_s: float
    led_s: float
    jumps: tuple[ClockJump, ...] = ()

    def without_jumps(self, memory_s: float) -> float:
        """Returns the time as if the clock had not jumped forward in the last `memory_s`."""
        recent = (jump.ahead_s for jump in self.jumps if jump.age_s < memory_s)
        return self.now_s - max([0.0, *recent])


def evidence_of(members_s: Collection[float], branches_s: Collection[float]) -> DateEvidence:
    """Evaluates by how much the clocks of the sites that have responded differ from ours."""
    if any(abs(difference_s) <= AGREEMENT_S for difference_s in members_s):
        return DateEvidence.MEMBER_AGREES
    if members_s:
        return DateEvidence.MEMBERS_DISAGREE
    if any(abs(difference_s) <= AGREEMENT_S for difference_s in branches_s):
        return DateEvidence.BRANCH_AGREES
    return DateEvidence.NONE_AGREES


def is_due(root: RootLife, clock: LeaderClock, evidence: DateEvidence) -> bool:
    """Returns True if the leader has to replace the root now. `MEMBER_AGREES` gives the earliest time."""
    if clock.led_s < root.probation_s:
        return False
    is_confirmed = evidence is DateEvidence.MEMBER_AGREES
    # A leader that has seen the root expire within the last day still replaces it.
    expired_for_s = clock.now_s - root.ends_s
    if not is_confirmed and expired_for_s >= min(clock.led_s, DAY_S):
        return False
    left_s = root.ends_s - clock.without_jumps(root.probation_s if is_confirmed else JUMP_MEMORY_S)
    staggered_s = DUE_SHARE * root.lifetime_s - root.stagger_s
    return left_s <= min(staggered_s, _SHARE_LEFT[evidence] * root.lifetime_s)
