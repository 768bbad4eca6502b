"""What the leader knows about the stream of each peering. It is in memory only, and lost with leadership.

Times are nanoseconds since 1970, and 0 means never. Strings from a peer are made printable and short here.
"""

import time
from collections.abc import Collection
from copy import replace
from dataclasses import dataclass, field
from enum import StrEnum

from msgspec import Raw

from proconsul.domain.base import NIL, raw_time
from proconsul.domain.errors import DomainError
from proconsul.domain.peering import types as p
from proconsul.util.lru import store_newest
from proconsul.util.printable import printable

DETAIL_CHARS_MAX = 300
REFUSALS_MAX = 64
"""How many refused resources are remembered for each peering and direction."""


class StreamFault(StrEnum):
    """Why a stream has ended or cannot begin."""

    UNREACHABLE = "unreachable"
    """No address of the peer completed a TLS handshake. A gateway without a route looks the same."""
    NO_LOCAL_GATEWAY = "no-local-gateway"
    """The peer is unreachable, and the stream needs a mesh gateway of ours, but none is registered."""
    UNTRUSTED = "untrusted"
    """The acceptor's certificate does not match the roots that we have. Only a new token helps."""
    NO_LEADER = "no-leader"
    """The acceptor's servers respond, but none as the leader."""
    TOKEN_REFUSED = "token-refused"
    """The token was used already or replaced by a newer one, or its peering was deleted."""
    SECRET_REFUSED = "secret-refused"
    """The two sides have different stream secrets, as after a restore. Only a new token helps."""
    UNKNOWN_PEERING = "unknown-peering"
    """The acceptor has no such peering: it was deleted there while we were away, or a restore lost it."""
    NOT_DIALED = "not-dialed"
    """We are the acceptor of an established peering, and the dialer has not connected to this leader."""
    SILENT = "silent"
    """The peer has stopped sending heartbeats or reading."""
    PROTOCOL = "protocol"
    """One side has sent a message that the other does not accept, such as one that is too large."""
    CLOSED = "closed"
    """The peer or the network has closed the stream."""


class PeerError(DomainError):
    """A stream or an exchange of secrets has failed."""

    def __init__(self, cause: StreamFault, detail: str) -> None:
        super().__init__(sanitized(detail))
        self.cause = cause


@dataclass(frozen=True, slots=True)
class StreamFailure:
    cause: StreamFault
    detail: str
    at_ns: int
    count: int = 1
    """How often this cause has occurred in a row."""


@dataclass(slots=True)
class StreamRecord:
    """The stream of one peering. Only the modules of the stream change it."""

    is_connected: bool = False
    since_ns: int = 0
    """When the stream began, or when the outage did."""
    last_heartbeat_ns: int = 0
    last_receive_ns: int = 0
    last_send_ns: int = 0
    imported: Collection[str] = ()
    exported: Collection[str] = ()
    truncated: Collection[str] = ()
    """The exported services that do not fit into a message. The exporter keeps this up to date."""
    failure: StreamFailure | None = None
    """Why there is no stream. It is None while there is one, and before the first attempt."""
    refused_attempt: StreamFailure | None = None
    """The last caller that named this peering with a wrong token or secret. It is not authenticated."""
    refused_imports: dict[str, str] = field(default_factory=dict)
    """Our reason for each resource whose last version we have refused, by the name of the resource."""
    refused_exports: dict[str, str] = field(default_factory=dict)
    """The peer's reason for each resource whose last version it has refused."""

    def connect(self) -> None:
        self.is_connected = True
        self.since_ns = time.time_ns()
        self.failure = self.refused_attempt = None
        self.refused_imports = {}
        self.refused_exports = {}

    def fail(self, error: PeerError | None) -> None:
        """Notes that there is no stream. Without an error, it was ended on purpose."""
        if self.is_connected or not self.since_ns:
            self.is_connected = False
            self.since_ns = time.time_ns()
        self.failure = _next_failure(self.failure, error) if error else None

    def refuse_attempt(self, error: PeerError) -> None:
        self.refused_attempt = _next_failure(self.refused_attempt, error)


class StreamTracker:
    """The records of all streams. Each server has one tracker, which is empty unless it leads."""

    def __init__(self) -> None:
        self._records: dict[str, StreamRecord] = {}
        self._empty = StreamRecord()

    def status(self, peering_id: str) -> StreamRecord:
        """Returns the record of a peering for reading. It is empty if nothing is known."""
        return self._records.get(peering_id) or self._empty

    def record(self, peering_id: str) -> StreamRecord:
        """Returns the record for changing it. The ID must be that of a stored peering."""
        return self._records.setdefault(peering_id, StreamRecord())

    def keep_only(self, peering_ids: Collection[str]) -> None:
        self._records = {key: row for key, row in self._records.items() if key in peering_ids}

    def state(self, peering: p.Peering) -> str:
        """Returns the state that users see."""
        status = self.status(peering.id)
        if not peering.is_live or not (status.is_connected or status.failure):
            return peering.state
        return p.ACTIVE if status.is_connected else p.FAILING

    def shown(self, peering: p.Peering) -> p.Peering:
        """Returns the row as reads show it, with the derived state and the status of the stream."""
        status = self.status(peering.id)
        stream = p.StreamStatus(
            imported_services=sorted(status.imported) or None,
            exported_services=sorted(status.exported) or None,
            raw_last_heartbeat=_raw_time(status.last_heartbeat_ns),
            raw_last_receive=_raw_time(status.last_receive_ns),
            raw_last_send=_raw_time(status.last_send_ns),
        )
        return replace(peering, state=self.state(peering), stream_status=stream)


def note_outcome(refusals: dict[str, str], resource: str, reason: str | None) -> None:
    """Records why a resource was refused, or with None that it was accepted. The oldest entry is evicted."""
    refusals.pop(name := sanitized(resource), None)
    if reason is not None:
        store_newest(refusals, name, sanitized(reason), REFUSALS_MAX)


def sanitized(string: str) -> str:
    """Returns a peer's string shortened and without control characters."""
    return printable(string[:DETAIL_CHARS_MAX])


def _next_failure(last: StreamFailure | None, error: PeerError) -> StreamFailure:
    count = last.count + 1 if last and last.cause is error.cause else 1
    return StreamFailure(error.cause, str(error), time.time_ns(), count)


def _raw_time(unix_ns: int) -> Raw:
    return raw_time(unix_ns) if unix_ns else NIL
