"""The record of connections: who has reached which device through an SSH entrance, and when.

An entrance numbers each person's connections in pages. A page is the unit in which servers store, copy and
evict them. Parts of a page may arrive repeatedly and in any order, and merge to the same rows. Times are
Unix nanoseconds. There is no I/O here, and Consul has none of these types.

See docs/design/diagnosis.md.
"""

from collections.abc import Iterable
from copy import replace
from enum import StrEnum
from typing import NamedTuple

from proconsul.domain.acl.people import NAME
from proconsul.domain.base import GoStruct
from proconsul.domain.errors import DomainError
from proconsul.domain.options import WriteRequest

SECOND_NS = 10**9
DAY_NS = 86_400 * SECOND_NS
KEPT_DAYS = 366
PAGE_ROWS_MAX = 256
PAGE_S_MAX = 7 * 86_400
"""An entrance begins a new page after this time, so that old rows can expire."""
PAGES_PER_MESSAGE = 16
FIELD_CHARS_MAX = 256
HEARTBEAT_S = 30.0
"""An entrance without news reports this often, so that its silence is known to be a gap."""
RUNS_MAX = 200
SPOOLS_MAX = 100
DROPPED_TARGETS_MAX = 32
_NUMBER_MAX = (1 << 63) - 1


class ConnectionOutcome(StrEnum):
    """Envoy sends no acceptance, so a call that the called side denies has `NO_ANSWER`."""

    REFUSED = "refused"
    """The entrance has turned the request down, such as for its name or its port."""
    FAILED = "failed"
    """The entrance has reached no proxy of the target."""
    ANSWERED = "answered"
    """At least one byte has come back."""
    NO_ANSWER = "no answer"


class RecordedConnection(GoStruct, frozen=True):
    """One row of a page."""

    number: int
    """Its position in the page. `0 <= number < PAGE_ROWS_MAX`, and an entrance skips none."""
    identity: str
    key_fingerprint: str
    address: str
    host: str
    """`SERVICE.DATACENTER` or `SERVICE`, or the client's own text if that is no name in the mesh."""
    port: int
    began_ns: int
    is_local: bool = False
    """True if `host` is a service in the entrance's datacenter, which it does not name."""
    outcome: ConnectionOutcome | None = None
    """Until the end, it is either None or `ANSWERED`."""
    ended_ns: int = 0
    """0 until the end is known. The reason and the bytes are set together with it."""
    reason: str = ""
    sent_bytes: int = 0
    received_bytes: int = 0
    reached: str = ""
    """The `SERVICE.DATACENTER` to which a redirect, a split or a failover has led instead of `host`."""

    def advanced_by(self, other: RecordedConnection) -> RecordedConnection:
        """Returns the row with what another version adds. A start, an answer and an end never change."""
        if self.ended_ns:
            return self
        return replace(
            self,
            outcome=self.outcome or other.outcome,
            reached=self.reached or other.reached,
            ended_ns=other.ended_ns,
            reason=other.reason,
            sent_bytes=other.sent_bytes,
            received_bytes=other.received_bytes,
        )


class PageKey(NamedTuple):
    entrance: str
    person: str
    opened_ns: int
    """When the entrance began the page. It rises with each page, even if the clock goes back."""


class ConnectionPage(GoStruct, frozen=True):
    """Consecutive connections of one person through one process of an entrance, or some of them."""

    person: str
    opened_ns: int
    rows: tuple[RecordedConnection, ...] = ()
    entrance: str = ""
    """The machine's name. The server that receives the page sets it, from the token."""

    @property
    def key(self) -> PageKey:
        return PageKey(self.entrance, self.person, self.opened_ns)

    def merged(self, *parts: ConnectionPage) -> ConnectionPage:
        """Returns the page with the rows of further parts, in the order of their numbers."""
        rows: dict[int, RecordedConnection] = {}
        for row in (row for part in (self, *parts) for row in part.rows):
            rows[row.number] = rows[row.number].advanced_by(row) if row.number in rows else row
        return replace(self, rows=tuple(row for _, row in sorted(rows.items())))

    def check(self) -> None:
        """Raises `DomainError` unless an entrance can have written it. The person becomes a file's name."""
        if not NAME.fullmatch(self.person):
            raise DomainError("a page of connections must name a person")
        _check_numbers(self.opened_ns)
        for row in self.rows:
            _check_numbers(row.port, row.began_ns, row.ended_ns, row.sent_bytes, row.received_bytes)
            if not 0 <= row.number < PAGE_ROWS_MAX:
                raise DomainError(f"a page of connections has at most {PAGE_ROWS_MAX} rows")
            fields = row.identity, row.key_fingerprint, row.address, row.host, row.reason
            if max(map(len, (*fields, row.reached))) > FIELD_CHARS_MAX:
                raise DomainError(f"a connection's field has at most {FIELD_CHARS_MAX} characters")


class FailedLogins(GoStruct, frozen=True):
    day: int
    """The number of days since 1970, in UTC."""
    count: int
    """The total of that day so far, so that a repeated delivery counts nothing twice."""


class ConnectionDelivery(GoStruct, frozen=True):
    """What an entrance sends to its servers."""

    spool_ns: int
    """When its spool was created. Another value means that the rows in the former spool are lost."""
    run_ns: int
    """When its process started. The connections of earlier pages are no longer open."""
    pages: tuple[ConnectionPage, ...] = ()
    failed_logins: tuple[FailedLogins, ...] = ()
    is_complete: bool = False
    """True if no further rows wait in its spool."""

    def check(self) -> None:
        """Raises `DomainError` unless an entrance can have sent it."""
        if len(self.pages) > PAGES_PER_MESSAGE:
            raise DomainError(f"a delivery has at most {PAGES_PER_MESSAGE} pages of connections")
        _check_numbers(self.spool_ns, self.run_ns)
        for logins in self.failed_logins:
            _check_numbers(logins.day, logins.count)
        for page in self.pages:
            page.check()


class DeliveryRequest(WriteRequest, frozen=True):
    """The request of `Entrance.Record`."""

    delivery: ConnectionDelivery = ConnectionDelivery(0, 0)


class SpoolPeriod(GoStruct, frozen=True):
    """The time for which the servers have got all rows of one spool."""

    began_ns: int
    until_ns: int


class DroppedRows(GoStruct, frozen=True):
    """Stands for the pages of one person that were evicted."""

    person: str
    opened_ns: int
    """Her pages that were opened up to this time are not kept, on any server."""
    began_ns: int
    until_ns: int
    targets: tuple[str, ...] = ()
    """Some of the hosts that have answered, so that a flood does not hide what she has reached."""

    def merged(self, other: DroppedRows) -> DroppedRows:
        return DroppedRows(
            self.person,
            max(self.opened_ns, other.opened_ns),
            min(self.began_ns, other.began_ns),
            max(self.until_ns, other.until_ns),
            tuple(sorted({*self.targets, *other.targets})[:DROPPED_TARGETS_MAX]),
        )


class EntranceLog(GoStruct, frozen=True):
    """What the servers know about one entrance besides its pages, or a part of that."""

    name: str
    runs_ns: tuple[int, ...] = ()
    """The starts of its process, in order."""
    spools: tuple[SpoolPeriod, ...] = ()
    """In the order of their ends. Rows may be missing between them, and after the last."""
    failed_logins: tuple[FailedLogins, ...] = ()
    dropped: tuple[DroppedRows, ...] = ()
    left_ns: int = 0
    """When a server noticed that the machine is no entrance any more. It counts only after `reported_ns`."""

    @property
    def reported_ns(self) -> int:
        """The time of its last complete delivery, or 0."""
        return self.spools[-1].until_ns if self.spools else 0

    def merged(self, *others: EntranceLog) -> EntranceLog:
        """Returns all that the parts know, within the limits. Merging a part again changes nothing."""
        parts = self, *others
        runs_ns = sorted({run_ns for part in parts for run_ns in part.runs_ns})
        # Of the periods with the same beginning, the dictionary keeps the longest.
        periods = sorted((row for part in parts for row in part.spools), key=_end)
        spools = sorted({row.began_ns: row for row in periods}.values(), key=_end)
        dropped: dict[str, DroppedRows] = {}
        for row in (row for part in parts for row in part.dropped):
            dropped[row.person] = dropped.get(row.person, row).merged(row)
        return EntranceLog(
            self.name,
            tuple(runs_ns[-RUNS_MAX:]),
            tuple(spools[-SPOOLS_MAX:]),
            latest_logins(row for part in parts for row in part.failed_logins),
            tuple(row for _, row in sorted(dropped.items())),
            max(part.left_ns for part in parts),
        )


class PageDigest(GoStruct, frozen=True):
    """Two servers have the same rows of a page if its digests are equal."""

    key: PageKey
    digest: int


class ConnectionExchange(GoStruct, frozen=True):
    """The part of `Status.History` with which servers copy the record. It is request and response.

    to                   the request has          the response has
    pass on a delivery   `logs`, `pages`          nothing, once they are on disk
    learn the news       `version`                `logs`, `digests`, `version`, `has_more`
    fetch pages          `wanted`                 `pages`
    """

    version: int | None = None
    has_more: bool = False
    logs: tuple[EntranceLog, ...] = ()
    digests: tuple[PageDigest, ...] = ()
    wanted: tuple[PageKey, ...] = ()
    pages: tuple[ConnectionPage, ...] = ()


def latest_logins(counts: Iterable[FailedLogins]) -> tuple[FailedLogins, ...]:
    """Returns the highest count of each of the latest `KEPT_DAYS` days, in order."""
    highest = {row.day: row for row in sorted(counts, key=lambda row: (row.day, row.count))}
    return tuple(highest.values())[-KEPT_DAYS:]


def _end(period: SpoolPeriod) -> tuple[int, int]:
    return period.until_ns, period.began_ns


def _check_numbers(*numbers: int) -> None:
    if not all(0 <= number <= _NUMBER_MAX for number in numbers):
        raise DomainError("a time or a count of a connection is out of range")
