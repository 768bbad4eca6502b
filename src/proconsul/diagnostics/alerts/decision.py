"""Decides which problems are open, and what a receiver has not heard yet. It has no I/O and no clock.

    the problem                                       becomes
    was seen for a minute in total                    open
    is not open, and was absent for a minute          forgotten
    is open, and was absent for its quiet time        ended
    is open, and is hidden by another or by silence   nothing else, since nobody saw it end

The quiet time is a minute. It grows fourfold, up to an hour, whenever the problem opens again within an hour
of its end. A device that fails for two minutes in every five thus gives three messages, and then stays open.

There is no queue. A receiver gets the difference between the open problems and those that it last accepted.
"""

import math
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from proconsul.diagnostics.alerts.problems import ObservedProblems, ProblemKey
from proconsul.domain.diagnosis.findings import Finding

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
SITE_PROBLEMS_MAX = 2000
"""Limits the memory for a site that keeps inventing names. Its further problems wait for a free place."""

type Problems = Mapping[ProblemKey, Finding]


class Tracked(NamedTuple):
    """What is remembered of one problem. The times are seconds of observation."""

    finding: Finding
    """The latest evidence."""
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
    """The problems after the look at `looked_at`. A new leader begins with none, and so repeats them."""

    looked_at: float
    tracked: Mapping[ProblemKey, Tracked] = {}

    @property
    def open(self) -> Problems:
        return {key: row.finding for key, row in self.tracked.items() if row.is_open}


class AlertDifference(NamedTuple):
    """The news for one receiver."""

    begun: Problems
    ended: Problems
    still_open: int
    """How many problems it already knows."""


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
    counts = Counter(key.site for key in tracked)
    for key, finding in seen.problems.items():
        if key not in tracked and counts[key.site] < SITE_PROBLEMS_MAX:
            counts[key.site] += 1
            tracked[key] = Tracked(finding)
    return AlertState(now, tracked | _changes(tracked))


def difference(open_now: Problems, delivered: Problems) -> AlertDifference | None:
    """Returns what to send to a receiver that last accepted `delivered`, or None if it is up to date."""
    begun = {key: row for key, row in open_now.items() if key not in delivered}
    ended = {key: row for key, row in delivered.items() if key not in open_now}
    return AlertDifference(begun, ended, len(open_now) - len(begun)) if begun or ended else None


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
