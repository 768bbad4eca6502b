"""The response of `GET /v1/internal/peering-status`, which is also a part of `federation status`.

Commands, agents and servers may differ in version, so a new field needs a default. Times are in RFC 3339.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Self

from msgspec import field

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named, received_remedy
from proconsul.domain.diagnosis.causes import peering
from proconsul.domain.diagnosis.findings import Finding, Severity
from proconsul.domain.federation.remedies import Remedy

WORKS, DEGRADED, UNKNOWN, FAILS = HEALTHS = "works", "degraded", "unknown", "fails"
"""From the best case to the worst. `degraded` is a warning about something that may be intended."""
_HEALTH_OF = {Severity.CRITICAL: FAILS, Severity.UNKNOWN: UNKNOWN, Severity.WARNING: DEGRADED}
_SEVERITY_OF = {health: severity for severity, health in _HEALTH_OF.items()}
NAMES_SHOWN_MAX = 5


class PeerProblem(ReportRecord, frozen=True):
    """The view of a finding. `reason` and `remedy` are clauses without a final full stop."""

    cause: str
    part: str
    health: str
    reason: str
    remedy: str
    steps: Remedy = ()

    @classmethod
    def of(cls, finding: Finding) -> Self:
        """Returns the view."""
        return cls(
            cause=finding.cause.code,
            part=finding.cause.component.value,
            health=_HEALTH_OF.get(finding.severity, DEGRADED),
            reason=finding.reason,
            remedy=finding.advice,
            steps=finding.remedy,
        )

    def finding(self, datacenter: str = "", peer: str = "") -> Finding:
        """Returns the finding of which this is a view."""
        return cause_named(self.cause, peering).found(
            self.reason,
            datacenter=datacenter,
            peer=peer,
            remedy=received_remedy(self.remedy, self.steps),
            severity=_SEVERITY_OF.get(self.health),
        )


class PeerRow(ReportRecord, frozen=True):
    """One peering. Its problems are in order: a cause comes before its consequences."""

    name: str
    health: str
    role: str
    """`dialer` or `acceptor`."""
    connected: bool
    since: str | None = None
    """When the stream or its outage began, as far as the present leader knows."""
    last_heartbeat: str | None = None
    addresses: tuple[str, ...] = ()
    trust_domain: str = ""
    imported: tuple[str, ...] = ()
    exported: tuple[str, ...] = ()
    bad_chains: dict[str, str] = field(default_factory=dict)
    """The exported services whose discovery chain cannot be offered to a peer, with the reason."""
    problems: tuple[PeerProblem, ...] = ()
    datacenter: str = ""
    """The datacenter of ours that has the peering."""

    @property
    def title(self) -> str:
        return f"Peer {self.name} of {self.datacenter}"


class PeeringReport(ReportRecord, frozen=True):
    peers: tuple[PeerRow, ...] = ()
    problems: tuple[PeerProblem, ...] = ()
    """The problems that belong to none of the peers."""

    def findings(self) -> Iterator[Finding]:
        """Yields the findings of all problems."""
        for peer in self.peers:
            yield from (problem.finding(peer.datacenter, peer.name) for problem in peer.problems)
        yield from (problem.finding() for problem in self.problems)

    def faults(self) -> Iterator[PeerProblem]:
        """Yields the problems that are more than warnings."""
        of_peers = (problem for peer in self.peers for problem in peer.problems)
        return (problem for problem in (*self.problems, *of_peers) if problem.health != DEGRADED)


def worst_health(problems: Iterable[PeerProblem]) -> str:
    return max((problem.health for problem in problems), key=HEALTHS.index, default=WORKS)


def listed(names: Sequence[str]) -> str:
    """Returns the first few names for a sentence."""
    rest = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {rest} more" if rest > 0 else "")


def quoted(string: str) -> str:
    """Marks a string that the peer has chosen. It loses its backticks, which mark our commands."""
    return ascii(string.replace("`", "'"))
