"""Selects the rows and the gaps of one datacenter's record that a reader asks for and may read.

The rule is that of a person's calls in the history: `acl:read`, which the endpoint checks, and
`service:read` on her identity. A token that may not read all services gets a gap that says so.
"""

import math
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from itertools import pairwise

from proconsul.diagnostics.sites.history.connections.retention import KeptPage
from proconsul.diagnostics.sites.history.connections.store import ConnectionStore
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis import connection_report as r
from proconsul.domain.diagnosis import connections as c
from proconsul.runtime.scheduler import checkpoint
from proconsul.util.address import host_port
from proconsul.util.clock import rfc3339
from proconsul.util.gocase import go_lower

SILENT_NS = int(2.5 * c.HEARTBEAT_S * c.SECOND_NS)
"""An entrance counts as silent when it has not delivered everything for this long."""


class ConnectionSelection:
    """One request to one server's store."""

    def __init__(
        self,
        store: ConnectionStore,
        datacenter: str,
        query: r.ConnectionQuery,
        authorizer: Authorizer,
        now_ns: int,
    ) -> None:
        self._store = store
        self._datacenter = datacenter
        self._query = query
        self._authorizer = authorizer
        self._now_ns = now_ns
        self._since_ns = max(query.since_s * c.SECOND_NS, now_ns - c.KEPT_DAYS * c.DAY_NS)
        # Without an end, no row is too new, since an entrance's clock may be ahead.
        self._until_ns = (query.until_s + 1) * c.SECOND_NS - 1 if query.until_s else math.inf
        self._gaps: list[r.ConnectionGap] = []

    def add_gap(
        self,
        reason: str,
        began_ns: int = 0,
        until_ns: float = math.inf,
        *,
        entrance: str = "",
        person: str = "",
        datacenter: str = "",
    ) -> None:
        """Adds the part of a gap that concerns the query. By default, it is the whole period."""
        is_of_another = self._query.person and person not in ("", self._query.person)
        if self._overlaps(began_ns, until_ns) and not is_of_another:
            began = _time(max(began_ns, self._since_ns))
            until = _time(min(until_ns, self._until_ns, max(self._now_ns, began_ns)))
            where = datacenter or self._datacenter
            self._gaps.append(r.ConnectionGap(began, until, where, reason, entrance, person))

    async def report(self, listed: Mapping[str, int]) -> r.ConnectionReport:
        """Returns the newest rows, and one more than the limit if there is one. Raises `DomainError`.

        `listed` has the datacenter's present entrances, each with the time of its enrolment.
        """
        for name in sorted(listed.keys() - self._store.logs.keys()):
            self.add_gap("the entrance has never reported", listed[name], entrance=name)
        if not self._authorizer.reads_all("service"):
            self.add_gap("the token sees only the identities for which it has service:read")
        connections = await self._connections()
        entrances = [self._entrance(log, listed) for log in self._store.logs.values()]
        return r.ConnectionReport(
            since=_time(self._since_ns),
            until=_time(min(self._until_ns, self._now_ns)),
            connections=tuple(connections),
            gaps=tuple(self._gaps),
            entrances=tuple(filter(None, entrances)),
        )

    async def _connections(self) -> list[r.ConnectionEntry]:
        """Reads pages from the newest on, until no other can have one of the wanted rows."""
        wanted = self._query.limit + 1
        found: list[r.ConnectionEntry] = []
        candidates = filter(self._may_match, list(self._store.pages.values()))
        for kept in sorted(candidates, key=lambda page: page.last_began_ns, reverse=True):
            if len(found) == wanted and _sortable(kept.last_began_ns + 1) < found[-1].id:
                break
            page = await self._store.read(kept.key)
            if len(page.rows) < kept.row_count:
                self.add_gap(
                    "some of the rows were in a damaged file, or are not kept any more",
                    min(kept.first_ns, page.opened_ns),
                    kept.last_ns,
                    entrance=page.entrance,
                    person=page.person,
                )
            found += self._entries(page)
            found.sort(key=lambda row: row.id, reverse=True)
            del found[wanted:]
            await checkpoint()
        return found

    def _may_match(self, page: KeptPage) -> bool:
        query = self._query
        last_ns = page.last_ns
        if page.has_open_rows:
            last_ns = max(last_ns, self._open_until_ns(page.key))
        return (
            query.person in ("", page.key.person)
            and self._overlaps(page.first_ns, last_ns)
            and (not query.before or _sortable(page.first_ns) < query.before)
        )

    def _entries(self, page: c.ConnectionPage) -> Iterator[r.ConnectionEntry]:
        open_until_ns = self._open_until_ns(page.key)
        is_running = open_until_ns == self._now_ns and not self._is_silent(page.entrance)
        for row in page.rows:
            host = f"{row.host}.{self._datacenter}" if row.is_local else row.host
            named = host_port((host, row.port))
            target = host_port((row.reached or host, row.port))
            if not (_is_named(target, self._query.target) or _is_named(named, self._query.target)):
                continue
            detour = row.reached and f"called as {host}"
            place = f"{self._datacenter}/{page.entrance}/{page.opened_ns}/{row.number:03}"
            row_id = f"{_sortable(row.began_ns)}/{place}"
            if (
                self._overlaps(row.began_ns, row.ended_ns or max(open_until_ns, row.began_ns))
                and (not self._query.before or row_id < self._query.before)
                and self._authorizer.service_read(row.identity)
            ):
                yield r.ConnectionEntry(
                    id=row_id,
                    datacenter=self._datacenter,
                    entrance=page.entrance,
                    person=page.person,
                    identity=row.identity,
                    key=row.key_fingerprint,
                    address=row.address,
                    target=target,
                    began=_time(row.began_ns),
                    ended=_time(row.ended_ns) if row.ended_ns else "",
                    end="ended" if row.ended_ns else "open" if is_running else "unknown",
                    outcome=row.outcome.value if row.outcome else "",
                    reason=", ".join(filter(None, (detour, row.reason))),
                    bytes_sent=row.sent_bytes if row.ended_ns else None,
                    bytes_received=row.received_bytes if row.ended_ns else None,
                )

    def _entrance(self, log: c.EntranceLog, listed: Mapping[str, int]) -> r.EntranceEntry | None:
        """Adds the gaps of an entrance. Returns None if it was last heard over a year ago."""
        name = log.name
        reported_ns = log.reported_ns
        if 0 < reported_ns < self._now_ns - c.KEPT_DAYS * c.DAY_NS:
            return None
        for earlier, later in pairwise(log.spools):
            began_ns = earlier.until_ns or earlier.began_ns
            reason = "the entrance has lost its spool, with any rows that it had not delivered"
            self.add_gap(reason, began_ns, max(began_ns, later.began_ns), entrance=name)
        if log.left_ns > reported_ns and name not in listed:
            reason = "the entrance was removed, and may not have delivered its last rows"
            self.add_gap(reason, reported_ns, log.left_ns, entrance=name)
        elif self._is_silent(name):
            reason = "the entrance is stopped, or has not delivered its rows yet"
            self.add_gap(reason, reported_ns, entrance=name)
        for row in log.dropped:
            reason = "the oldest rows were evicted at the record's size limit"
            if row.targets and self._authorizer.reads_all("service"):
                reason += f". Among their targets, these answered: {', '.join(row.targets)}"
            self.add_gap(reason, row.began_ns, row.until_ns, entrance=name, person=row.person)
        failed_logins = sum(
            logins.count
            for logins in log.failed_logins
            if self._overlaps(logins.day * c.DAY_NS, (logins.day + 1) * c.DAY_NS - 1)
        )
        reported = _time(reported_ns) if reported_ns else ""
        return r.EntranceEntry(self._datacenter, name, reported, failed_logins)

    def _open_until_ns(self, key: c.PageKey) -> int:
        """Returns until when a row without an end may have been open: the entrance's next start, or now."""
        runs_ns = self._log(key.entrance).runs_ns
        following = bisect_right(runs_ns, key.opened_ns)
        return runs_ns[following] if following < len(runs_ns) else self._now_ns

    def _is_silent(self, entrance: str) -> bool:
        return self._now_ns - self._log(entrance).reported_ns > SILENT_NS

    def _log(self, entrance: str) -> c.EntranceLog:
        return self._store.logs.get(entrance) or c.EntranceLog(entrance)

    def _overlaps(self, began_ns: int, until_ns: float) -> bool:
        return began_ns <= self._until_ns and until_ns >= self._since_ns


def _is_named(target: str, wanted: str) -> bool:
    """Returns True for `plc.factory1:502` and each of "", `plc`, `plc.factory1` and the whole target."""
    return not wanted or f"{go_lower(target)}:".startswith((f"{wanted}.", f"{wanted}:"))


def _sortable(unix_ns: int) -> str:
    return f"{unix_ns:019}"


def _time(unix_ns: float) -> str:
    return rfc3339(max(1, unix_ns // c.SECOND_NS)) or ""
