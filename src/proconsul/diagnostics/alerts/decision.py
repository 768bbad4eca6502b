"""Decides which problems are open. It has no I/O and no clock.

    the problem                                       becomes
    was seen for a minute in total                    open
    is not open, and was absent for a minute          forgotten
    is open, and was absent for its quiet time        ended
    is open, and is hidden by another or by silence   nothing else, since nobody saw it end
    was announced by an earlier leader                open

The quiet time is a minute. It grows fourfold, up to an hour, whenever the problem opens again within an hour
of its end. A device that fails for two minutes in every five thus gives three messages, and then stays open.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from proconsul.diagnostics.alerts.problems import ObservedProblems, ProblemKey
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.site_report import MEMBER_LIMITS

HOLD_S = 60.0
"""How long a problem lasts before it opens, and the first quiet time."""
FLAPPING_S = 3600.0
"""The longest quiet time, and how long an ended problem is remembered."""
QUIET_FACTOR = 4
GATHER_S = 20.0
"""Checks notice one fault at different times, such as a dead switch with 200 devices. Problems that are due
within this time of each other share a message."""
LOOK_GAP_S_MAX = 20.0
"""A longer pause between two looks counts only this much, since nobody has observed it."""
SITE_PROBLEMS_MAX = sum(MEMBER_LIMITS[:3]) + MEMBER_LIMITS.down
"""As many as one report can show. It limits the memory for a site that keeps inventing names, whose further
problems wait until an open one ends."""

type Problems = Mapping[ProblemKey, Finding]


class Tracked(NamedTuple):
    """What is remembered of one problem. The times are seconds of observation."""

    finding: Finding | None
    """The latest evidence. It is None for an earlier leader's problem that we have not seen."""
    is_open: bool = False
    present_s: float = 0.0
    """The time for which it was seen since it last ended."""
    absent_s: float = 0.0
    """The time since it was last seen."""
    quiet_s: float = 0.0
    """The absence that ends it. It is 0 until the problem first opens."""

    @property
    def due_in_s(self) -> float:
        """When it opens or ends, if the next looks find the same as the last one."""
        if self.is_open:
            return self.quiet_s - self.absent_s if self.absent_s else math.inf
        return math.inf if self.absent_s else HOLD_S - self.present_s


class AlertState(NamedTuple):
    """The problems after the look at `looked_at`."""

    looked_at: float
    tracked: Mapping[ProblemKey, Tracked] = {}
    eased: frozenset[ProblemKey] = frozenset()
    """Those that the look has found as mere warnings or notes."""

    @property
    def open(self) -> Problems:
        """The open problems that this leader has seen for a minute. Its first looks may be outdated."""
        rows = ((key, row) for key, row in self.tracked.items() if row.present_s >= HOLD_S)
        return {key: row.finding for key, row in rows if row.is_open and row.finding}

    def is_open(self, key: ProblemKey) -> bool:
        return key in self.tracked and self.tracked[key].is_open


class AlertDifference(NamedTuple):
    """The news for one receiver."""

    begun: Problems
    ended: Mapping[ProblemKey, str]
    """The labels under which they were announced."""
    still_open: int
    """How many problems it already knows."""
    eased: frozenset[ProblemKey] = frozenset()
    """The ended problems whose findings last, but are no longer critical."""


def inherit(state: AlertState, keys: Iterable[ProblemKey]) -> AlertState:
    """Returns the state in which the problems of an earlier leader are open, until they are seen to end."""
    opened = {key: Tracked(None, True, quiet_s=HOLD_S) for key in keys if not state.is_open(key)}
    return state._replace(tracked={**state.tracked, **opened})


def advance(state: AlertState, seen: ObservedProblems, now: float) -> AlertState:
    """Returns the state after a look at the sites. `now` is in monotonic seconds."""
    elapsed_s = min(now - state.looked_at, LOOK_GAP_S_MAX)
    tracked = {}
    for key, row in state.tracked.items():
        if finding := seen.problems.get(key):
            tracked[key] = _present(row, finding, elapsed_s)
        elif row.is_open and seen.may_last(key):
            tracked[key] = row._replace(absent_s=0.0)
        elif later := _absent(row, elapsed_s):
            tracked[key] = later
    new = {key: Tracked(row) for key, row in seen.problems.items() if key not in tracked}
    tracked = _within_limit(tracked, new)
    return AlertState(now, tracked | _changes(tracked), seen.eased)


def _within_limit(
    tracked: Mapping[ProblemKey, Tracked], new: Mapping[ProblemKey, Tracked]
) -> dict[ProblemKey, Tracked]:
    """Adds the new problems. A site at its limit first forgets those that have gone."""
    wanted = Counter(key.site for key in (*tracked, *new))
    kept = {
        key: row
        for key, row in tracked.items()
        if row.is_open or not row.absent_s or wanted[key.site] <= SITE_PROBLEMS_MAX
    }
    counts = Counter(key.site for key in kept)
    for key, row in new.items():
        if counts[key.site] < SITE_PROBLEMS_MAX:
            counts[key.site] += 1
            kept[key] = row
    return kept


def _present(row: Tracked, finding: Finding, elapsed_s: float) -> Tracked:
    """Counts only the time between two looks that have both seen the problem."""
    present_s = row.present_s + (0.0 if row.absent_s else elapsed_s)
    return row._replace(finding=finding, present_s=present_s, absent_s=0.0)


def _absent(row: Tracked, elapsed_s: float) -> Tracked | None:
    """Returns None once the problem is forgotten."""
    row = row._replace(absent_s=row.absent_s + elapsed_s)
    if row.is_open or row.absent_s <= HOLD_S:
        return row
    is_remembered = row.quiet_s and row.absent_s <= row.quiet_s + FLAPPING_S
    return row._replace(present_s=0.0) if is_remembered else None


def _changes(tracked: Mapping[ProblemKey, Tracked]) -> dict[ProblemKey, Tracked]:
    """Returns the problems that open or end now. They wait up to `GATHER_S` for those nearly due."""
    due_in_s = {key: row.due_in_s for key, row in tracked.items()}
    is_overdue = any(seconds <= -GATHER_S for seconds in due_in_s.values())
    if not is_overdue and any(0 < seconds <= GATHER_S for seconds in due_in_s.values()):
        return {}
    return {key: _changed(row) for key, row in tracked.items() if due_in_s[key] <= 0}


def _changed(row: Tracked) -> Tracked:
    if row.is_open:
        return row._replace(is_open=False, present_s=0.0)
    return row._replace(is_open=True, quiet_s=min(row.quiet_s * QUIET_FACTOR, FLAPPING_S) or HOLD_S)
