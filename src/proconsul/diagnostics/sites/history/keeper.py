"""The loops of the history. A leader records its own site, and the primary's leader records all sites.

A server that knows no leader records only the finding `no-leader`, because it cannot tell its own isolation
from other faults.

The finding `no-leader` is shown only for times that no leader has observed.

    event                    effect
    a restore                none, since the files are not in snapshots
    a primary on new disks   it gets the accounts, but lacks its own history and the causes of absences
    a promotion              the new primary gets the accounts, and the former one keeps its records
    a crash                  the time since the last reading is unknown, up to 30 minutes, and so are
                             15 s after the start
    a dead leader            the last 30 s of its record are missing until it returns; accounts fill the gap
    a clock jumps over 5 s   all periods end; skipped time is unknown, repeated time has the findings of
                             both passes, and the future is hidden
    a full disk              the history goes on in memory and on the other servers; a restart makes the
                             unsaved time unknown
    a site runs Consul       it is unknown, with the finding `site-unreported`
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Iterable, Iterator
from copy import replace
from typing import TYPE_CHECKING

from proconsul.diagnostics.sites.history.connections.copies import ConnectionCopies
from proconsul.diagnostics.sites.history.copies import HistoryCopies
from proconsul.diagnostics.sites.history.describing import drafts, is_small, redacted
from proconsul.diagnostics.sites.history.recording import Look, Recording, episodes_of
from proconsul.diagnostics.sites.history.store import HistoryStore
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.diagnosis import history as h
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.changes import ChangePool
from proconsul.domain.diagnosis.findings import Finding, Severity
from proconsul.domain.diagnosis.ordering import at_their_places
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.workers import compute

if TYPE_CHECKING:
    from proconsul.diagnostics.sites.collector import SiteCollector

LOOK_S = 5.0
COPY_S = 30.0
BATCH_S = 2.0
"""Changes are collected for this long, and then saved and announced together."""
QUICK_EVENTS_MAX = 4
"""Up to this many small events are described on the event loop. Other batches go to a thread."""
ACCOUNT_DELAY_S = LOOK_S + 1
"""A site's account ends with its last look, so the hub waits for the site's first look after the gap."""
ACCOUNT_ATTEMPTS_MAX = 5
CONTACTS_MAX = 16
"""How many silent neighbours a site records."""


class HistoryKeeper:
    """One server's history. Await `loaded` before using `store` or `copies`."""

    def __init__(self, parts: SiteParts, collector: Callable[[], Awaitable[SiteCollector]]) -> None:
        self._parts = parts
        self._context = parts.context
        self._collector = collector
        self._clock = asyncio.get_running_loop().time
        self.store = HistoryStore(parts.context.config.state_dir)
        self.copies = HistoryCopies(parts, self.store)
        self.connections = ConnectionCopies(parts.context, self.copies)
        self.loaded = SingleFlight.of_task(
            "history-files", self.store.load, parts.context.spawn, float("inf")
        )
        self._recording = Recording(self.store)
        self._gaps: dict[tuple[str, h.Period], int] = {}
        """The gaps whose accounts are missing, with the number of failed attempts."""
        self._changing = asyncio.Lock()
        """Guards the entries about changes on their way from the queue to their files."""

    async def run(self) -> None:
        """Records, copies and saves until it is cancelled."""
        await self.copies.refresh
        async with TaskScope("history") as scope:
            _ = scope.spawn("copies", self._copy())
            _ = scope.supervise("connections", self.connections.run)
            _ = scope.spawn("accounts", self._fetch_accounts())
            while True:
                looks = await self._look()
                for name in self._recording.record(looks, self.copies.now_s(), self._clock()):
                    self._note_gap(name)
                self.copies.recorded = self._recording.current
                await self.store.save()
                await self.store_changes()
                try:
                    await asyncio.sleep(LOOK_S)
                except asyncio.CancelledError:
                    await self.store.save(with_mark=True)
                    await self.store_changes()
                    raise

    def record_until(self, now_s: int) -> None:
        """Adds the time since the last look to the record, so that it is saved before it is shown."""
        self._recording.prolong(self._context.datacenter, now_s, self._clock())

    async def keep_changes(self) -> None:
        """Stores and announces this server's changes until it is cancelled, and then stores the last ones."""
        queue = self._context.changes
        try:
            while True:
                await queue.until_news()
                await asyncio.sleep(BATCH_S)
                queue.has_news = False
                await self.store_changes()
                await self.copies.announce_changes()
        except asyncio.CancelledError:
            await self.store_changes()
            raise

    async def store_changes(self) -> None:
        """Describes the queued changes, and saves them with those that were copied."""
        queue = self._context.changes
        async with self._changing:
            for name in list(queue.pending):
                events = queue.pending[name][:]
                entries = []
                is_quick = len(events) <= QUICK_EVENTS_MAX and all(map(is_small, events))
                for entry, secret in drafts(events) if is_quick else await compute(drafts, events):
                    entries.append(redacted(entry, secret, self._is_secret))
                    await checkpoint()
                self.store.changes.add(ChangePool(name, tuple(entries), queue.lost_ns.get(name, 0)))
                queue.remove(name, len(events))
            await self.store.changes.save()

    def _is_secret(self, text: str) -> bool:
        return self._parts.tokens.peek(text)[1] is not None

    async def _look(self) -> dict[str, Look]:
        """Returns the present state of each site that this server records. A follower records none."""
        context = self._context
        here = context.datacenter
        if self._parts.routes.leader() is None:
            node = context.config.identity.node_name
            finding = routes.NO_LEADER.found(f"the server {node} knows no leader", node=node)
            return {
                here: Look([replace(row, is_leaderless=True) for row in episodes_of([finding])])
            }
        if not context.is_leader:
            return {}
        sites = await (await self._collector()).current(
            all_sites=context.config.identity.is_primary
        )
        found = await compute(at_their_places, {name: site[0] for name, site in sites.items()})
        if not context.is_leader:  # It may have been isolated, and have found all sites silent.
            return {}
        return {
            name: self._look_at(name, found[name], report)._replace(
                is_hidden=report is None and bool(findings) and not found[name]
            )
            for name, (findings, report) in sites.items()
        }

    def _look_at(self, name: str, findings: Iterable[Finding], report: SiteReport | None) -> Look:
        episodes = episodes_of(findings)
        if report is None:
            return Look(episodes)
        if report.leader:
            episodes.append(_event(h.LEADER, f"{report.leader} is the leader", report.leader))
        heard_s = int(self._parts.recorder.last_seen.get(name, 0))
        if name == self._context.datacenter:
            episodes += self._own_events()
            heard_s = self.copies.now_s()
        return Look(episodes, heard_s, report.default_allow)

    def _own_events(self) -> Iterator[h.Episode]:
        """Yields an event for each silent neighbour, and for the trust bundle of each peer.

        The primary needs no events for silent sites, because it records their findings.
        """
        context = self._context
        if not context.config.identity.is_primary:
            silent = self._parts.recorder.silent() - context.membership.roles.often_offline
            for name in sorted(silent)[:CONTACTS_MAX]:
                event = _event(h.NO_CONTACT, f"{context.datacenter} gets no response from {name}")
                yield replace(event, kind="site", name=name)
        for peering in context.store.peerings.all().value:
            if bundle := context.store.peerings.bundle(peering.name).value:
                content = ascii((bundle.trust_domain, sorted(bundle.root_pems or ())))
                digest = hashlib.sha256(content.encode()).hexdigest()[:12]
                reason = f"the peer {peering.name} has the trust bundle {digest}"
                yield replace(
                    _event(h.TRUST_BUNDLE, reason, digest), kind="peer", name=peering.name
                )

    def _note_gap(self, name: str) -> None:
        """Remembers the time before a site's new observed period, so that the site is asked about it."""
        if name != self._context.datacenter:
            ((began_s, _),) = self._recording.current[name].observed
            for gap in h.gaps(self.store.read(name).observed, 0, began_s)[-1:]:
                self._gaps[name, gap] = 0

    async def _fetch_accounts(self) -> None:
        """Asks one site at a time, since all of them have a gap after a restart of the hub."""
        while True:
            gaps = list(self._gaps.items())
            await asyncio.sleep(ACCOUNT_DELAY_S)
            for (name, gap), attempts in gaps:
                is_done = await self.copies.fetch_account(name, gap)
                self._gaps[name, gap] = attempts + 1
                if is_done or attempts + 1 >= ACCOUNT_ATTEMPTS_MAX:
                    del self._gaps[name, gap]

    async def _copy(self) -> None:
        while True:
            await asyncio.sleep(COPY_S)
            await self.copies.refresh
            await self.store.forget_former_sites(self._parts.known_sites())


def _event(code: str, reason: str, node: str = "") -> h.Episode:
    return h.Episode(code, Severity.NOTE, node, reason=reason)
