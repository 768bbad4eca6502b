"""The response of `GET /v1/internal/peering-status`, which is also a part of `federation status`.

Commands, agents and servers may differ in version, so a new field needs a default. Times are in RFC 3339.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum

from msgspec import field

from proconsul.domain.base import ReportRecord
from proconsul.domain.federation.remedies import Remedy, remedy_text

WORKS, DEGRADED, UNKNOWN, FAILS = HEALTHS = "works", "degraded", "unknown", "fails"
"""From the best case to the worst. `degraded` is a warning about something that may be intended."""
STREAM = "stream"
BUNDLE = "bundle"
SERVICES = "services"
"""The parts of a peering that a problem may concern."""
NAMES_SHOWN_MAX = 5


class PeerProblem(ReportRecord, frozen=True):
    """`reason` and `remedy` are clauses without a final full stop."""

    cause: str
    part: str
    health: str
    reason: str
    remedy: str
    steps: Remedy = ()


class Finding(StrEnum):
    """The values are the causes in reports. docs/how-to/runbooks/broken-peering.md explains each."""

    part: str
    health: str

    def __new__(cls, cause: str, part: str, health: str = FAILS) -> Finding:
        member = str.__new__(cls, cause)
        member._value_ = cause
        member.part = part
        member.health = health
        return member

    UNCHECKED = "not-checked", STREAM, UNKNOWN
    CONNECTING = "connecting", STREAM, UNKNOWN
    DELETING = "deleting", STREAM, DEGRADED
    TERMINATED = "terminated", STREAM
    UNKNOWN_STATE = "unknown-state", STREAM
    TOKEN_UNUSED = "token-unused", STREAM
    TOKEN_REFUSED = "token-refused", STREAM
    NOT_ESTABLISHED = "not-established", STREAM
    SECRET_REFUSED = "secret-refused", STREAM
    UNKNOWN_AT_PEER = "unknown-at-peer", STREAM
    UNTRUSTED = "peer-untrusted", STREAM
    NO_STREAM_GATEWAY = "no-gateway-for-stream", STREAM
    NO_ADDRESS = "no-address", STREAM
    UNREACHABLE = "peer-unreachable", STREAM
    NOT_DIALED = "not-dialed", STREAM
    NO_PEER_LEADER = "no-peer-leader", STREAM
    STREAM_BROKEN = "stream-broken", STREAM

    BUNDLE_MISSING = "bundle-missing", BUNDLE
    BUNDLE_EXPIRED = "bundle-expired", BUNDLE
    BUNDLE_REFUSED = "bundle-refused", BUNDLE
    ROOTS_NOT_SENT = "roots-not-sent", BUNDLE

    NO_GATEWAY = "no-gateway", SERVICES
    NO_PEER_GATEWAY = "no-peer-gateway", SERVICES
    NOT_IMPORTED = "not-exported-by-peer", SERVICES
    BAD_CHAIN = "chain-not-exportable", SERVICES
    IMPORT_REFUSED = "import-refused", SERVICES
    EXPORT_REFUSED = "export-refused", SERVICES
    EXPORT_TRUNCATED = "export-truncated", SERVICES
    ADDRESS_REFUSED = "address-refused", SERVICES
    ADDRESS_SHARED = "address-shared", SERVICES, DEGRADED
    ONLY_DISCOVERY = "no-mesh-endpoints", SERVICES, DEGRADED
    NOT_EXPORTED = "not-exported", SERVICES, DEGRADED
    NO_INTENTION = "no-intention", SERVICES, DEGRADED
    UNKNOWN_PEER = "unknown-peer", SERVICES, DEGRADED
    SAME_IDENTITY = "same-identity", SERVICES, DEGRADED

    def problem(self, reason: str, remedy: Remedy) -> PeerProblem:
        return PeerProblem(self.value, self.part, self.health, reason, remedy_text(remedy), remedy)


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
