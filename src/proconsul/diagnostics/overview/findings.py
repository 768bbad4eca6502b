"""The states and problems that the reports share. Their values are public JSON."""

from collections.abc import Iterable
from copy import replace
from enum import StrEnum

from proconsul.domain.diagnosis.causes import requests, routes
from proconsul.domain.diagnosis.findings import FindingRow, Severity, sentence
from proconsul.federation.status.probed_route import FoundBy, ProbeFinding
from proconsul.rpc.dialer import DialStage


class State(StrEnum):
    """The health of a part of the federation, from the best case to the worst."""

    OFFLINE = "offline"
    """An often-offline datacenter is away, which does not make the whole any worse."""
    WORKS = "works"
    UNKNOWN = "unknown"
    DEGRADED = "degraded"
    FAILS = "fails"

    @classmethod
    def of(cls, severity: Severity) -> State:
        """Returns the state of a part whose worst finding has this severity."""
        return next(state for state in reversed(cls) if state.severity is severity)

    @property
    def severity(self) -> Severity:
        return {
            State.OFFLINE: Severity.NOTE,
            State.WORKS: Severity.NOTE,
            State.UNKNOWN: Severity.UNKNOWN,
            State.DEGRADED: Severity.WARNING,
            State.FAILS: Severity.CRITICAL,
        }[self]


class Freshness(StrEnum):
    """Whether the data about a datacenter are its own and current."""

    LIVE = "live"
    PENDING = "pending"
    UNREACHABLE = "unreachable"
    OFFLINE = "offline"
    DENIED = "denied"
    LIMITED = "limited"

    @classmethod
    def after(cls, problem: FindingRow) -> Freshness:
        """Returns the view of a datacenter that gave this problem instead of its report."""
        return {
            requests.DENIED.code: cls.DENIED,
            routes.OFFLINE.code: cls.OFFLINE,
            requests.CANNOT_PROBE.code: cls.LIMITED,
        }.get(problem.cause, cls.UNREACHABLE)


def problem_of(row: ProbeFinding) -> FindingRow:
    """Returns a finding of a server's report, with its reason as a whole sentence."""
    reason = row.reason
    # Errors of the network may begin with a name or an address, which must keep its case.
    if row.hop == DialStage.DIAL.value or not reason.partition(" ")[0].isalpha():
        lead = "The check finds" if row.found_by is FoundBy.HEALTH else "The connection fails"
        reason = f"{lead}: {reason}"
    return replace(
        FindingRow.of(row.finding()),
        reason=sentence(reason),
        hop=row.hop,
        part=row.part,
        suspects=row.suspects,
    )


def worst(states: Iterable[State]) -> State:
    """Returns the state of a whole, given those of its parts."""
    return max(set(states), key=list(State).index, default=State.WORKS)
