"""Counts what happened to the calls of a trial, and compares that with the promises, without I/O.

An event states only facts, such as when a process stopped. No event has a tolerance of its own.
All times are seconds of the monotonic clock.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field

from tests.e2e.calls.plan import PATHS, TWINS, service_of

RECOVERY_S = 15.0
"""New calls work this long after an accident."""
CHANGE_S = 10.0
"""A denial or a maintenance holds for the calls that start this much later."""
COUNTERS = ("lost", "cut", "repeated", "misdirected")


@dataclass(slots=True)
class Call:
    """One request, or one message on a long-lived connection."""

    number: int
    path: str
    protocol: str
    kind: str
    started: float
    ended: float = math.inf
    delay_s: float = 0.0
    """How long the application takes."""
    connected_to: str = ""
    """The instance that has responded earlier on the same long-lived connection."""
    instance: str = ""
    """The instance that responded."""
    error: str = ""


@dataclass(frozen=True, slots=True)
class Stop:
    """A process or a link has stopped, which was on these paths, or on those to one instance."""

    at: float
    paths: Collection[str] = PATHS
    instance: str = ""

    def explains(self, call: Call) -> bool:
        on_path = call.path in self.paths and self.instance in ("", call.connected_to)
        return on_path and call.ended >= self.at


@dataclass(slots=True)
class Facts:
    began: float = math.inf
    accident: float | None = None
    """The time of the failure, or of the verdict of an application's check. None for planned work."""
    detection_s: float = 0.0
    """How much later its check reported a frozen proxy. The promise counts from then."""
    stops: list[Stop] = field(default_factory=list)
    withdrawn: dict[str, float] = field(default_factory=dict)
    """Since when an instance should get no new calls."""
    forbidden: dict[str, float] = field(default_factory=dict)
    """Since when the caller of a path is denied."""
    redirected: float = math.inf
    """Since when the configuration sends calls to the twin of their service."""


@dataclass(frozen=True, slots=True)
class Fault:
    counter: str
    call: Call
    breaks_promise: bool


def find_faults(calls: Sequence[Call], ledger: str, facts: Facts) -> Iterator[Fault]:
    """Yields the faults of the calls that had not ended when the event began."""
    arrivals = defaultdict(list)
    for line in ledger.splitlines():
        number, instance, service = line.split()
        arrivals[int(number)].append((instance, service))
    for call in calls:
        if call.ended < facts.began:
            continue
        assert call.error or arrivals[call.number], f"the ledger lacks {call}"
        if len(arrivals[call.number]) > 1:
            yield Fault("repeated", call, True)
        if any(_is_misdirected(call, *arrival, facts) for arrival in arrivals[call.number]):
            yield Fault("misdirected", call, True)
        if not call.error or call.path in facts.forbidden:
            continue
        if call.connected_to:
            yield Fault("cut", call, not any(stop.explains(call) for stop in facts.stops))
        else:
            allowed_s = facts.detection_s + RECOVERY_S
            excused = facts.accident is not None and call.started <= facts.accident + allowed_s
            yield Fault("lost", call, not excused)


def failing_s(faults: Sequence[Fault], facts: Facts) -> float:
    """Returns the time until the last lost call started, from the accident or else from the first one."""
    starts = [fault.call.started for fault in faults if fault.counter == "lost"]
    if not starts:
        return 0.0
    return max(0.0, max(starts) - (min(starts) if facts.accident is None else facts.accident))


def _is_misdirected(call: Call, instance: str, service: str, facts: Facts) -> bool:
    wanted = service_of(call.path, call.protocol)
    is_target = service == TWINS.get(wanted) or (wanted, service) == ("api", "ext-api")
    if service != wanted and not (is_target and call.ended >= facts.redirected):
        return True
    since = facts.forbidden.get(call.path, math.inf)
    if not call.connected_to:
        since = min(since, facts.withdrawn.get(instance, math.inf))
    return call.started > since + CHANGE_S
