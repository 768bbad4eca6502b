"""The response of `GET /v1/internal/peering-status`, which is also a part of `federation status`.

Commands, agents and servers may differ in version, so a new field needs a default. Times are in RFC 3339.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import replace

from msgspec import field, json

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named, received_finding, received_remedy
from proconsul.domain.diagnosis.causes import peering
from proconsul.domain.diagnosis.findings import Finding, FindingRow, Severity
from proconsul.domain.federation.states import ServerReport
from proconsul.domain.golang.json import to_json

WORKS, DEGRADED, UNKNOWN, FAILS = HEALTHS = "works", "degraded", "unknown", "fails"
"""From the best case to the worst. `degraded` is a warning about something that may be intended."""
_HEALTH_OF = {Severity.CRITICAL: FAILS, Severity.UNKNOWN: UNKNOWN, Severity.WARNING: DEGRADED}
NAMES_SHOWN_MAX = 5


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
    problems: tuple[FindingRow, ...] = ()
    datacenter: str = ""
    """The datacenter of ours that has the peering."""

    @property
    def title(self) -> str:
        return f"Peer {self.name} of {self.datacenter}"

    def findings(self) -> list[Finding]:
        """Returns the findings of its problems."""
        found = (received_finding(row, self.datacenter, peering) for row in self.problems)
        return [replace(finding, peer=self.name) for finding in found]


class PeeringReport(ReportRecord, frozen=True):
    peers: tuple[PeerRow, ...] = ()
    problems: tuple[FindingRow, ...] = ()
    """The problems that belong to none of the peers."""

    def findings(self) -> Iterator[Finding]:
        """Yields the findings of all problems."""
        for peer in self.peers:
            yield from peer.findings()
        for row in self.problems:
            yield received_finding(row, area=peering)

    def encoded(self) -> ServerReport:
        """Returns the response of an RPC."""
        return ServerReport(to_json(self).decode())

    @classmethod
    def decoded(cls, response: ServerReport) -> PeeringReport:
        """Returns the report of an RPC, whose unknown steps keep their text. Raises `msgspec.DecodeError`."""
        report = json.decode(response.document, type=PeeringReport)
        return report.mapped(lambda row: row.with_steps(received_remedy(row.remedy, row.steps)))

    def mapped(self, change: Callable[[FindingRow], FindingRow]) -> PeeringReport:
        """Returns the report with each of its problems changed."""
        peers = (replace(peer, problems=tuple(map(change, peer.problems))) for peer in self.peers)
        return PeeringReport(tuple(peers), tuple(map(change, self.problems)))


def health_of(problem: FindingRow) -> str:
    """Returns the health of a peering that has only this problem."""
    severity = problem.severity or cause_named(problem.cause, peering).severity
    return _HEALTH_OF.get(severity, DEGRADED)


def worst_health(problems: Iterable[FindingRow]) -> str:
    return max(map(health_of, problems), key=HEALTHS.index, default=WORKS)


def listed(names: Sequence[str]) -> str:
    """Returns the first few names for a sentence."""
    rest = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {rest} more" if rest > 0 else "")


def quoted(string: str) -> str:
    """Marks a string that the peer has chosen. It loses its backticks, which mark our commands."""
    return ascii(string.replace("`", "'"))
