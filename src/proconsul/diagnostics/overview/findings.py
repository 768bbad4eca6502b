"""The states and problems that the reports share. Their values are public JSON."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Self

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named, received_remedy
from proconsul.domain.diagnosis.causes import requests, routes
from proconsul.domain.diagnosis.findings import Finding, Severity, sentence
from proconsul.domain.federation.remedies import remedy_text
from proconsul.federation.status.reports import HEALTH, Probe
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


class Problem(ReportRecord, frozen=True):
    """The view of a finding in the matrix and in other overviews."""

    cause: str
    reason: str
    remedy: str = ""
    hop: str = ""
    part: str = ""
    suspects: tuple[str, ...] = ()
    fault: str = ""

    @classmethod
    def from_finding(cls, finding: Finding) -> Self:
        """Returns the view. The reason keeps its case, because it may begin with a name."""
        return cls(finding.cause.code, finding.reason, sentence(finding.advice))

    @classmethod
    def of(cls, probe: Probe) -> Self:
        """Returns the problem of a probe that has failed, in whole sentences."""
        remedy = probe.remedy or remedy_text(routes.ASK_BOTH_ENDS)
        reason = probe.reason
        # Errors of the network may begin with a name or an address, which must keep its case.
        if probe.hop == DialStage.DIAL.value or not reason.partition(" ")[0].isalpha():
            lead = "The check finds" if probe.part == HEALTH else "The connection fails"
            reason = f"{lead}: {reason}"
        return cls(
            cause=probe.cause,
            reason=sentence(reason),
            remedy=sentence(remedy),
            hop=probe.hop,
            part=probe.part,
            suspects=probe.suspects,
            fault=probe.fault,
        )

    def finding(self, datacenter: str = "") -> Finding:
        """Returns the finding of which this is a view, with the severity of its cause."""
        remedy = received_remedy(self.remedy.removesuffix("."))
        return cause_named(self.cause).found(self.reason, datacenter=datacenter, remedy=remedy)

    @property
    def view(self) -> Freshness:
        """The view of a datacenter that gave this problem instead of its report."""
        if self.cause == requests.DENIED.code:
            return Freshness.DENIED
        if self.cause == routes.OFFLINE.code:
            return Freshness.OFFLINE
        is_limited = self.cause == requests.CANNOT_PROBE.code
        return Freshness.LIMITED if is_limited else Freshness.UNREACHABLE


def worst(states: Iterable[State]) -> State:
    """Returns the state of a whole, given those of its parts."""
    return max(set(states), key=list(State).index, default=State.WORKS)
