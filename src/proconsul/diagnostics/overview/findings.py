"""The states and problems that the reports share. Their values are public JSON."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Self

from proconsul.domain.base import ReportRecord
from proconsul.federation.status.reports import Probe
from proconsul.rpc.dialer import DialStage

DENIED = "missing-rights"
SILENT = "no-answer"
CANNOT_PROBE = "cannot-probe"
NO_SUCH_SERVER = "unknown-server"
NO_SUCH_DATACENTER = "unknown-datacenter"
"""The causes for which a request to a server fails."""


class State(StrEnum):
    """The health of a part of the federation, from the best case to the worst."""

    WORKS = "works"
    UNKNOWN = "unknown"
    DEGRADED = "degraded"
    FAILS = "fails"


class Freshness(StrEnum):
    """Whether the data about a datacenter are its own and current."""

    LIVE = "live"
    PENDING = "pending"
    UNREACHABLE = "unreachable"
    DENIED = "denied"
    LIMITED = "limited"


class Problem(ReportRecord, frozen=True):
    cause: str
    reason: str
    remedy: str = ""
    hop: str = ""
    part: str = ""
    suspects: tuple[str, ...] = ()
    fault: str = ""

    @classmethod
    def from_text(cls, cause: str, reason: str, remedy: str) -> Self:
        """Returns a problem in whole sentences."""
        return cls(cause, _sentence(reason), _sentence(remedy))

    @classmethod
    def of(cls, probe: Probe) -> Self:
        """Returns the problem of a probe that has failed, in whole sentences."""
        remedy = probe.remedy or "Run `proconsul federation status` on a server at both ends."
        reason = probe.reason
        # Errors of the network may begin with a name or an address, which must keep its case.
        if probe.hop == DialStage.DIAL.value or not reason.partition(" ")[0].isalpha():
            reason = f"The connection fails: {reason}"
        return cls(
            probe.cause,
            _sentence(reason),
            _sentence(remedy),
            probe.hop,
            probe.part,
            probe.suspects,
            probe.fault,
        )

    @property
    def view(self) -> Freshness:
        """The view of a datacenter that gave this problem instead of its report."""
        return {DENIED: Freshness.DENIED, CANNOT_PROBE: Freshness.LIMITED}.get(
            self.cause, Freshness.UNREACHABLE
        )


def _sentence(text: str) -> str:
    return text[0].upper() + text[1:] + ("" if text.endswith((".", "?")) else ".")


def worst(states: Iterable[State]) -> State:
    """Returns the state of a whole, given those of its parts."""
    return max(set(states), key=list(State).index, default=State.WORKS)
