"""The findings of each site over time, and the rules that combine and limit them (docs/design/diagnosis.md).

A history says when a site was observed, and which findings it had. All other times are unknown. Times are
whole Unix seconds. There is no I/O here, and Consul has none of these types.

Remedies are not kept, because they become wrong. A period ends with the site's last packet, and not when its
silence is noticed. A site's own account does not know the callers in other sites, so it may have
`service-unhealthy` where the primary would have `service-down`.
"""

import heapq
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from copy import replace

from proconsul.domain.base import GoStruct, ReportRecord
from proconsul.domain.diagnosis.changes import ChangeEntry, ChangePool
from proconsul.domain.diagnosis.connections import ConnectionExchange
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.options import QueryOptions, WriteRequest

EPISODES_MAX = 300
"""The limit for each of a site's pools (`Episode.pool`). It is ten findings a day for 30 days."""
PERIODS_MAX = 600
"""The limit for a site's observed periods. The oldest ones become unknown."""
REASON_CHARS_MAX = 300

# Events are not findings, but explain them. They have the severity `note`.
LEADER = "leader"
NO_CONTACT = "no-contact"
PROMOTION = "promotion"
TRUST_BUNDLE = "trust-bundle"
EVENTS = LEADER, NO_CONTACT, PROMOTION, TRUST_BUNDLE

type Period = tuple[int, int]


class Episode(GoStruct, frozen=True):
    """A finding or an event, and the time during which it was observed."""

    cause: str
    severity: Severity
    node: str = ""
    kind: str = ""
    """With `name`, the subject as in `FindingRow`. It decides who may read the episode."""
    name: str = ""
    reason: str = ""
    """What was observed at its beginning. It may list services if its cause says so."""
    began_s: int = 0
    until_s: int = 0
    """The last time at which it held. `began_s <= until_s`."""
    is_open: bool = True
    """True unless somebody saw it end at `until_s`."""
    is_account: bool = False
    """True if the site has reported it afterwards, for a time in which we did not observe the site."""
    is_summary: bool = False
    """True if it stands for several episodes of its subject, between which the subject may have worked."""
    is_leaderless: bool = False
    """True if a server without a leader has recorded it. That server may only have been isolated."""

    @property
    def key(self) -> tuple[object, ...]:
        """Episodes with the same key are the same finding."""
        subject = self.cause, self.severity, self.node, self.kind, self.name
        return *subject, self.is_account, self.is_leaderless

    @property
    def pool(self) -> str:
        """The group of episodes with which it shares the limit `EPISODES_MAX`."""
        return "account" if self.is_account else self.kind

    @property
    def subject(self) -> tuple[str, str]:
        """The service, peer or site that it concerns, or else its cause."""
        return self.kind, self.name or self.cause


class SiteHistory(GoStruct, frozen=True):
    """The history of one site, or a part of it. Both lists are sorted by their beginnings."""

    name: str
    observed: tuple[Period, ...] = ()
    """The periods in which the site reported. They do not overlap."""
    episodes: tuple[Episode, ...] = ()
    complete_from_s: int = 0
    """Episodes before this time were evicted, so that the site no longer counts as observed there."""
    default_allow: bool = False
    """The latest default ACL policy of the site. Only the current part of a history has it."""


class HistoryCopyRequest(GoStruct, frozen=True):
    """The request of `Status.History`, with which servers copy histories."""

    epoch: int = 0
    version: int = 0
    """With `epoch`, the values of the last response. Only histories that have changed since are sent."""
    account_since_s: int | None = None
    """If set, it asks only for the site's account of itself from this time on."""
    change_version: int = 0
    """Like `version`, for the entries about changes."""
    announces_changes: bool = False
    """If True, it asks for nothing. The sender has new entries, which the receiver then copies."""
    connections: ConnectionExchange | None = None
    """If set, the request is only about the record of connections."""


class HistoryCopy(GoStruct, frozen=True):
    """The response of `Status.History`."""

    now_s: int = 0
    epoch: int = 0
    """A random number that changes when the server starts, and with it the meaning of `version`."""
    version: int = 0
    has_more: bool = False
    sites: tuple[SiteHistory, ...] = ()
    current: tuple[SiteHistory, ...] = ()
    """The parts that this server is still extending."""
    change_version: int = 0
    changes: tuple[ChangePool, ...] = ()
    connections: ConnectionExchange | None = None


class HistoryRequest(QueryOptions, frozen=True):
    """Asks a server of our own datacenter. Empty fields select everything."""

    site: str = ""
    service: str = ""
    since: str = ""
    until: str = ""
    """With `since`, a time in RFC 3339, or a duration before the server's present time."""
    kind: str = ""
    """If set, it asks only for the primary's entries about changes to objects of this kind."""


class DialReport(WriteRequest, frozen=True):
    """The request of `Federation.ReportDial`. Nothing checks that the call is made, or where it goes."""

    datacenter: str = ""
    service: str = ""
    target: str = ""
    outcome: str = ""
    """A `CallOutcome`, or "" if the client has reported none."""


class HistoryEntry(ReportRecord, frozen=True):
    """An episode as a reader sees it. Times are in RFC 3339."""

    cause: str
    severity: Severity
    node: str
    kind: str
    name: str
    reason: str
    began: str
    until: str
    end: str
    """`ended` or `ongoing`, or `unknown` if the observation stopped at `until`."""
    is_account: bool = False
    is_summary: bool = False

    @property
    def is_state(self) -> bool:
        """True for an event that a site always has, so that only its changes matter."""
        return self.cause in (LEADER, TRUST_BUNDLE)

    @property
    def is_instant(self) -> bool:
        """True for an event without a duration."""
        return self.cause == PROMOTION


class UnknownPeriod(ReportRecord, frozen=True):
    began: str
    until: str


class SiteEntries(ReportRecord, frozen=True):
    name: str
    unknown: tuple[UnknownPeriod, ...]
    """The times in which nobody observed the site. Its entries there only say why."""
    entries: tuple[HistoryEntry, ...]


class HistoryReport(ReportRecord, frozen=True):
    """The response of `GET /v1/internal/federation/history`. The sites are sorted by name."""

    datacenter: str
    primary_datacenter: str
    since: str
    until: str
    sites: tuple[SiteEntries, ...]
    changes: tuple[ChangeEntry, ...] = ()
    """Who did what in `datacenter`, the oldest first."""
    changes_dropped_until: str = ""
    """If set, some changes of the period up to this time are no longer kept."""
    changes_need_acl_read: bool = False
    """True if the token lacks `acl:read`. It does not reveal whether any entry was left out."""
    routine_changes_hidden: int = 0
    """How many routine changes were left out on request."""

    def selected(self, person: str, *, hides_routine: bool) -> HistoryReport:
        """Returns the report with fewer changes. That of a person has only hers, and no findings."""
        # Every other author is a phrase with spaces, which no person's name has.
        rows = [row for row in self.changes if person in ("", row.author)]
        shown = tuple(row for row in rows if not (hides_routine and row.is_routine))
        return replace(
            self,
            sites=() if person else self.sites,
            changes=shown,
            routine_changes_hidden=len(rows) - len(shown),
        )


def merge(first: SiteHistory, *others: SiteHistory) -> SiteHistory:
    """Returns everything that these histories of one site know. Merging a part again changes nothing."""
    parts = first, *others
    periods: list[Period] = []
    for began_s, until_s in sorted(period for part in parts for period in part.observed):
        if periods and began_s <= periods[-1][1]:
            periods[-1] = periods[-1][0], max(periods[-1][1], until_s)
        elif began_s < until_s:
            periods.append((began_s, until_s))
    episodes = join_episodes(episode for part in parts for episode in part.episodes)
    complete_from_s = max(part.complete_from_s for part in parts)
    return SiteHistory(first.name, tuple(periods), episodes, complete_from_s)


def join_episodes(episodes: Iterable[Episode]) -> tuple[Episode, ...]:
    """Returns the episodes in order, with one for those of the same key that touch or overlap."""
    joined: list[Episode] = []
    latest: dict[tuple[object, ...], int] = {}
    for episode in sorted(
        episodes, key=lambda row: (row.began_s, row.key, not row.reason, row.reason)
    ):
        position = latest.get(episode.key)
        if position is None or joined[position].until_s < episode.began_s:
            latest[episode.key] = len(joined)
            joined.append(episode)
        else:
            joined[position] = _spanning(joined[position], episode)
    return tuple(joined)


def _spanning(earlier: Episode, later: Episode) -> Episode:
    """Returns one episode that covers both. If they end at the same time, an observed end is preferred."""
    last = max(earlier, later, key=lambda row: (row.until_s, not row.is_open))
    return replace(
        earlier,
        reason=earlier.reason or later.reason,
        until_s=last.until_s,
        is_open=last.is_open,
        is_summary=earlier.is_summary or later.is_summary,
    )


def trim(history: SiteHistory) -> SiteHistory:
    """Returns the history within its limits, without making a faulty time look healthy.

    A service that flaps must not evict the rest. So each pool has its own limit, and a full pool takes the
    capacity from the subject with the most episodes. Its two oldest become one summary, which covers both.
    An episode is dropped only if every subject has just one. The time up to its end then becomes unknown.

        a full pool has                      result
        till 299 times, and scanner once     the two oldest of till become one; scanner stays
        300 services, once each              the oldest is dropped, and `complete_from_s` is its end
    """
    pools: dict[str, list[Episode]] = {}
    for episode in history.episodes:
        pools.setdefault(episode.pool, []).append(episode)
    kept: list[Episode] = []
    dropped: list[Episode] = []
    for pool in pools.values():
        rows = _summarised(pool)
        if len(rows) > EPISODES_MAX:
            rows.sort(key=lambda row: row.until_s)
        dropped += rows[:-EPISODES_MAX]
        kept += rows[-EPISODES_MAX:]
    # A branch must not erase what we have observed, so its account makes only its own time unknown.
    ends = (row.until_s for row in dropped if not row.is_account)
    observed = _without(history.observed, [(e.began_s, e.until_s) for e in dropped if e.is_account])
    return SiteHistory(
        history.name,
        observed[-PERIODS_MAX:],
        join_episodes(kept),
        max([history.complete_from_s, *ends]),
    )


def _summarised(pool: Sequence[Episode]) -> list[Episode]:
    """Combines episodes until the pool is within its limit, or each subject has only one."""
    subjects: dict[tuple[str, str], deque[Episode]] = {}
    for episode in pool:
        subjects.setdefault(episode.subject, deque()).append(episode)
    # A sorted list is a heap. Its first item is the subject with the most episodes.
    heap = sorted((-len(rows), order, rows) for order, rows in enumerate(subjects.values()))
    for _ in range(len(pool) - max(EPISODES_MAX, len(subjects))):
        _, order, rows = heap[0]
        first = rows.popleft()
        worst = min(first, rows[0], key=lambda row: row.severity.rank)
        summary = replace(worst, began_s=first.began_s, is_summary=True)
        rows[0] = _spanning(_spanning(summary, first), rows[0])
        heapq.heapreplace(heap, (-len(rows), order, rows))
    return [row for rows in subjects.values() for row in rows]


def _without(observed: tuple[Period, ...], unknown: Sequence[Period]) -> tuple[Period, ...]:
    """Returns the observed periods minus the unknown ones."""
    if not (observed and unknown):
        return observed
    whole = observed[0][0], observed[-1][1]
    return tuple(gaps(sorted([*gaps(observed, *whole), *unknown]), *whole))


def gaps(periods: Sequence[Period], since_s: int, until_s: int) -> list[Period]:
    """Returns the parts of the time from `since_s` to `until_s` that the sorted periods do not cover."""
    found = []
    for began_s, ended_s in (*periods, (until_s, until_s)):
        if since_s < min(began_s, until_s):
            found.append((since_s, min(began_s, until_s)))
        since_s = max(since_s, ended_s)
    return found


def known_periods(history: SiteHistory) -> list[Period]:
    """Returns the observed periods whose episodes are all kept."""
    floor_s = history.complete_from_s
    return [(max(began, floor_s), until) for began, until in history.observed if until > floor_s]


def clipped(episode: Episode, periods: Iterable[Period]) -> Iterator[Episode]:
    """Yields the parts of an episode that lie in the periods."""
    for began_s, until_s in periods:
        if episode.began_s < until_s and episode.until_s > began_s:
            yield replace(
                episode,
                began_s=max(began_s, episode.began_s),
                until_s=min(until_s, episode.until_s),
                is_open=episode.is_open or episode.until_s > until_s,
            )


def accepted_account(account: SiteHistory, gap: Period, ahead_s: int) -> SiteHistory:
    """Returns the part of a site's own account that may fill a gap in our observation.

    The site may lie, and its clock may be wrong. So its times are corrected by `ahead_s`, the lead of its
    clock, and then cut to the gap. If we did not observe it from 02:00 to 03:00, and it claims that its till
    was down from 01:00 to 02:30, we keep 02:00 to 02:30. Our own episodes in the gap stay as they are.
    """
    observed = [
        (max(gap[0], began_s - ahead_s), min(gap[1], until_s - ahead_s))
        for began_s, until_s in known_periods(account)
    ]
    shifted = (
        replace(row, began_s=row.began_s - ahead_s, until_s=row.until_s - ahead_s, is_account=True)
        for row in account.episodes
        if row.began_s <= row.until_s
    )
    episodes = tuple(part for row in shifted for part in clipped(row, [gap]))
    periods = tuple(period for period in observed if period[0] < period[1])
    return merge(SiteHistory(account.name, periods, episodes))


def without_blind_times(account: SiteHistory, ours: SiteHistory, gap: Period) -> SiteHistory:
    """Returns an accepted account that makes no time look healthy in which the site may have missed a fault.

    Suppose that we found a shop unreachable from 02:00 to 02:10, crashed, and found the same from 02:15 on.
    The shop knows nothing of that fault, so its account cannot show that it was absent in between, or
    when it began. It then counts as an observation only while our own episodes show a fault, and after we
    have seen the last one end.
    """
    faults = [
        row
        for row in ours.episodes
        if row.severity.is_fault and not (row.kind or row.is_account) and row.began_s <= gap[1]
        if row.until_s > gap[0] or (row.is_open and row.until_s == gap[0])
    ]
    noticed = {(row.cause, row.node) for row in account.episodes}
    critical = {(row.cause, row.node) for row in faults if row.severity is Severity.CRITICAL}
    if critical <= noticed:
        return account
    last = max(faults, key=lambda row: (row.until_s, row.is_open))
    until_s = gap[1] if last.is_open else last.until_s
    blind = gaps([(row.began_s, row.until_s) for row in faults], gap[0], until_s)
    return replace(account, observed=_without(account.observed, blind))
