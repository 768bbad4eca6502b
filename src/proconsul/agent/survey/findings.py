"""The states and problems that the reports share. Their values are public JSON."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Self

from proconsul.federation.reports import Probe, Record

DENIED = "missing-rights"
SILENT = "no-answer"
CANNOT_PROBE = "cannot-probe"
NO_SUCH_SERVER = "unknown-server"
NO_SUCH_DATACENTER = "unknown-datacenter"
"""The causes for which a question to a server fails."""


class State(StrEnum):
    """The health of a part of the federation, from the best case to the worst."""

    WORKS = "works"
    UNKNOWN = "unknown"
    DEGRADED = "degraded"
    FAILS = "fails"


class View(StrEnum):
    """Whether the data about a datacenter are its own and current."""

    LIVE = "live"
    PENDING = "pending"
    UNREACHABLE = "unreachable"
    DENIED = "denied"
    LIMITED = "limited"


class Problem(Record, frozen=True):
    cause: str
    reason: str
    remedy: str = ""
    hop: str = ""

    @classmethod
    def of(cls, probe: Probe) -> Self:
        """Returns the problem of a probe that has failed."""
        remedy = probe.remedy or "Run `proconsul federation status` on a server at both ends."
        return cls(probe.cause, probe.reason, remedy, probe.hop)

    @property
    def view(self) -> View:
        """The view of a datacenter that gave this problem instead of its report."""
        return {DENIED: View.DENIED, CANNOT_PROBE: View.LIMITED}.get(self.cause, View.UNREACHABLE)


def worst(states: Iterable[State]) -> State:
    """Returns the state of a whole, given those of its parts."""
    return max(set(states), key=list(State).index, default=State.WORKS)
