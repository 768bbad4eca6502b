"""`Federation.FindingHistory`: selects from the histories what one token asks for and may read.

Permissions are evaluated at the time of reading. Nothing is cached for a token.

An entry names at most one service or peer, and a hidden one keeps only its cause and its time. Any other
reason needs the permission to read all services of its site, unless its cause is a `PlainCause`.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from copy import replace
from functools import partial

from proconsul.diagnostics.sites.history.change_reading import change_entries
from proconsul.diagnostics.sites.history.keeper import HistoryKeeper
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis import history as h
from proconsul.domain.diagnosis.catalog import cause_in_site
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.changes import ChangePool
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.runtime.workers import compute
from proconsul.util.clock import parse_moment, rfc3339
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

FRESH_S = 45
"""A history describes the present if it was extended within this time. An idle site is heard every 20 s."""
FUTURE_S = 60
"""Times that are further in the future were recorded by a wrong clock, and are not shown."""
JOIN_S = 60
"""How long a new site may need for its first connection."""
_UNCONNECTED = *routes.SILENCES, routes.SITE_SILENT.code


async def read_history(
    parts: SiteParts, keeper: HistoryKeeper, request: h.HistoryRequest, authorizer: Authorizer
) -> h.HistoryReport:
    """Returns the report. Raises `NoPathToDatacenterError` if we keep no history of the named site."""
    context = parts.context
    await keeper.store_changes()
    await keeper.copies.refresh
    store = keeper.store
    names = {context.datacenter}
    if not context.is_branch:
        names.update(store.settled)
    if context.config.identity.is_primary:
        names.update(parts.recorder.datacenters())
    if request.site and request.site not in names:
        raise NoPathToDatacenterError
    now_s = keeper.copies.now_s()
    if not request.kind:
        keeper.record_until(now_s)
    period = _requested_period(parts, store.settled.values(), request, now_s)
    requested = [request.site] if request.site else sorted(names)
    sites = []
    for name in () if request.kind else requested:
        history = without_joining(store.read(name))
        of_site = await _site_authorizer(parts, request.token, authorizer, history)
        episodes = [*_joined(history), *_promotions(parts, name)]
        if not (of_site and of_site.reads_all("service")):
            episodes = [*map(_without_listed_services, episodes)]
        episodes = visible(episodes, partial(_may_read, authorizer, of_site), request.service)
        recorded_s = _recorded_until(store.current.get(name), now_s)
        sites.append(await compute(entries_of, history, episodes, period, recorded_s, now_s))
    if sites:
        await store.save_for_reader()
    primary = context.config.identity.primary_datacenter
    since, until = map(_time, period)
    report = h.HistoryReport(context.datacenter, primary, since, until, tuple(sites))
    if request.site not in ("", context.datacenter):
        return report
    pools = list(store.changes.pools.values())
    return await compute(_with_changes, report, pools, request, authorizer, now_s)


def _with_changes(
    report: h.HistoryReport,
    pools: Sequence[ChangePool],
    request: h.HistoryRequest,
    authorizer: Authorizer,
    now_s: int,
) -> h.HistoryReport:
    """Adds who did what. Without `until`, no entry is too new, since another server's clock may be ahead."""
    since_ns = parse_moment(request.since, now_s) * 10**9
    until_s = parse_moment(request.until, now_s) or math.inf
    service = go_lower(request.service)
    selected = (
        row
        for pool in pools
        for row in pool.changes
        if since_ns <= row.at_ns and row.at_ns // 10**9 <= until_s
        if request.kind in ("", row.kind) and service in ("", go_lower(row.name))
    )
    dropped_ns = max((pool.dropped_until_ns for pool in pools), default=0)
    return replace(
        report,
        changes=change_entries(selected, authorizer),
        changes_dropped_until=_time(dropped_ns // 10**9) if dropped_ns > since_ns else "",
        changes_need_acl_read=not authorizer.acl_read(),
    )


def _requested_period(
    parts: SiteParts, histories: Iterable[h.SiteHistory], request: h.HistoryRequest, now_s: int
) -> h.Period:
    """Returns the period of the report. By default, it lasts from the earliest episode until now."""
    until_s = min(now_s, parse_moment(request.until, now_s) or now_s)
    firsts = [episode for history in histories for episode in history.episodes[:1]]
    firsts += _promotions(parts, parts.context.datacenter)
    earliest_s = min((episode.began_s for episode in firsts), default=now_s)
    return min(until_s, parse_moment(request.since, now_s) or earliest_s), until_s


def without_joining(history: h.SiteHistory) -> h.SiteHistory:
    """Returns the history from the moment at which a new site was first connected.

    The hub lists a site some seconds before its gateway has a tunnel, which is no outage. That time becomes
    unknown, even if the site's own account covers it, so that it never looks healthy. A join that takes
    longer than `JOIN_S`, or has not ended yet, stays a finding.
    """
    if history.complete_from_s or len(history.observed) >= h.PERIODS_MAX:  # The beginning is lost.
        return history
    beginnings = [row.began_s for row in history.episodes[:1]]
    beginnings += (began_s for began_s, _ in history.observed[:1])
    deadline_s = min(beginnings, default=0) + JOIN_S
    joining = [
        row
        for row in history.episodes
        if row.cause in _UNCONNECTED and not row.is_open and row.until_s <= deadline_s
    ]
    if not joining:
        return history
    episodes = tuple(row for row in history.episodes if row not in joining)
    return replace(history, episodes=episodes, complete_from_s=max(row.until_s for row in joining))


def _recorded_until(current: h.SiteHistory | None, now_s: int) -> int:
    """Returns the time up to which a site is being recorded, or 0 if nobody records it."""
    if current is None:
        return 0
    ends = [*(until_s for _, until_s in current.observed), *(e.until_s for e in current.episodes)]
    until_s = max(ends, default=0)
    return until_s if abs(now_s - until_s) <= FRESH_S else 0


def _joined(history: h.SiteHistory) -> Iterator[h.Episode]:
    """Joins a site's account with the same finding that we have observed just before or after it."""
    if not any(row.is_account for row in history.episodes):
        yield from history.episodes
        return
    observed: dict[object, list[int]] = {}
    for row in history.episodes:
        if not row.is_account:
            observed.setdefault(row.key, []).append(row.began_s)
    for row in h.join_episodes(replace(row, is_account=False) for row in history.episodes):
        is_observed = any(row.began_s <= at_s <= row.until_s for at_s in observed.get(row.key, ()))
        yield replace(row, is_account=not is_observed)


def _promotions(parts: SiteParts, site: str) -> Iterator[h.Episode]:
    """Yields the promotions to show at a site. They are in the replicated state, so all sites have them."""
    context = parts.context
    for row in context.membership.roles.history:
        if site in (row.primary, context.datacenter):
            manner = "forced" if row.forced else "planned"
            reason = f"{row.primary} replaced {row.previous} as the primary ({manner})"
            at_s = row.at_ns // 10**9
            yield h.Episode(
                h.PROMOTION, Severity.NOTE, reason=reason, began_s=at_s, until_s=at_s, is_open=False
            )


async def _site_authorizer(
    parts: SiteParts, token: str, authorizer: Authorizer, history: h.SiteHistory
) -> Authorizer | None:
    """Returns the token's permissions as the site would decide them, or None if unknown or not needed."""
    if history.name == parts.context.datacenter:
        return authorizer
    if any(row.kind == "service" or _may_list_services(row) for row in history.episodes):
        with suppress(ProconsulError):
            return await parts.tokens.resolve_in(
                history.name, token, default_allow=history.default_allow
            )
    return None


def _may_read(authorizer: Authorizer, of_site: Authorizer | None, episode: h.Episode) -> bool:
    if episode.kind == "service":
        return of_site is not None and of_site.service_read(episode.name)
    return episode.kind != "peer" or authorizer.peering_read()


def _may_list_services(episode: h.Episode) -> bool:
    """Returns True if the reason may name other services than the subject, which `_may_read` checks."""
    if episode.kind == "service" or episode.cause in h.EVENTS:
        return False
    return cause_in_site(episode.cause, episode.kind).may_name_services


def _without_listed_services(episode: h.Episode) -> h.Episode:
    if not _may_list_services(episode):
        return episode
    subject = f"the peer {episode.name}" if episode.kind == "peer" else episode.node or "the site"
    reason = f"it concerns {subject}, and only a token that reads all services sees more"
    return replace(episode, reason=reason)


def visible(
    episodes: Sequence[h.Episode], may_read: Callable[[h.Episode], bool], service: str
) -> list[h.Episode]:
    """Returns the episodes without the names that the reader may not see.

    A hidden finding keeps its cause and its time, so that the site does not look healthy. But it never
    matches `service`, because the reader could then guess its name. A request for a service also gets the
    site's faults that concern no service or peer, since a till is also down while its shop has no power.
    """
    shown = []
    for row in episodes:
        is_readable = may_read(row)
        is_named = is_readable and row.kind == "service" and go_lower(row.name) == go_lower(service)
        is_fault_of_site = not row.kind and row.severity.is_fault
        if service and not (is_named or is_fault_of_site):
            continue
        if is_readable:
            shown.append(row)
        elif row.cause != h.TRUST_BUNDLE:
            reason = f"it concerns a {row.kind} that the token may not read"
            shown.append(replace(row, node="", name="", reason=reason))
    return shown


def entries_of(
    history: h.SiteHistory,
    episodes: Sequence[h.Episode],
    period: h.Period,
    recorded_s: int,
    now_s: int,
) -> h.SiteEntries:
    """Returns the entries that overlap the period, and the times in it that are unknown.

    `recorded_s` is the time up to which the site is being recorded, or 0 if nobody records it. What held at
    that time counts as holding until now. The episode of a server without a leader is shown only for times
    that no leader has observed, because that server may merely have been isolated.
    """
    known = h.known_periods(history)
    if any(until_s == recorded_s for _, until_s in known):
        known = sorted([*known, (recorded_s, now_s)])
    unobserved = h.gaps(known, 0, now_s + FUTURE_S)
    parts = (
        part
        for row in episodes
        if row.began_s <= now_s + FUTURE_S
        for part in (h.clipped(row, unobserved) if row.is_leaderless else [row])
    )
    entries = []
    for row in sorted(parts, key=lambda row: row.began_s):
        is_ongoing = row.is_open and 0 < recorded_s <= row.until_s
        until_s = max(now_s, row.began_s) if is_ongoing else row.until_s
        if row.began_s <= period[1] and until_s >= period[0]:
            entries.append(_entry(row, until_s, is_ongoing=is_ongoing))
    unknown = (h.UnknownPeriod(*map(_time, gap)) for gap in h.gaps(known, *period))
    return h.SiteEntries(history.name, tuple(unknown), tuple(entries))


def _entry(episode: h.Episode, until_s: int, *, is_ongoing: bool) -> h.HistoryEntry:
    end = "unknown" if episode.is_open else "ended"
    return h.HistoryEntry(
        cause=episode.cause,
        severity=episode.severity,
        node=episode.node,
        kind=episode.kind,
        name=episode.name,
        reason=episode.reason,
        began=_time(episode.began_s),
        until=_time(until_s),
        end="ongoing" if is_ongoing else end,
        is_account=episode.is_account,
        is_summary=episode.is_summary,
    )


def _time(unix_s: int) -> str:
    return rfc3339(max(1, unix_s)) or ""
