"""Records how the peerings of this datacenter change, as this server sees them (ADR 33, ADR 46).

A peer decides how often its stream and its bundle change. So these changes have a file and limits of their
own, and cannot evict those of the federation. They contain no string that a peer has chosen.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterator

from proconsul.domain.diagnosis.causes import peering as causes
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.federation import history as h
from proconsul.domain.peering.types import TrustBundle
from proconsul.federation.status.history.files import HistoryFile
from proconsul.peering.status.facts import read_connection
from proconsul.peering.status.reporter import PeeringReporter, Streams
from proconsul.peering.status.streams import stream_problem
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes

SAMPLE_S = 2.0
DIGEST_CHARS = 12
_WAITING = {causes.TOKEN_UNUSED, causes.NOT_ESTABLISHED}

State = tuple[str, str]
"""The state and the detail of a track."""


class PeerRecorder:
    """One server's history of peerings. Followers ask the leader, so that all servers record the same."""

    def __init__(
        self, context: ServerContext, routes: ServerRoutes, reporter: PeeringReporter
    ) -> None:
        self._context = context
        self._routes = routes
        self._reporter = reporter
        self._file = HistoryFile(context.config.state_dir, "peers.json", list[h.Change])
        self._states: dict[h.Track, State | None] = {}
        """The live tracks. None if one was not observed since the start."""
        self.changes: list[h.Change] = []

    async def run(self) -> None:
        """Loads the file, and records until it is cancelled. It sleeps while there are no peerings."""
        if not self.changes:
            self.changes = await self._file.load() or []
            latest = {change.track: change.state for change in self.changes}
            self._states = {track: None for track, state in latest.items() if state != h.REMOVED}
        while True:
            _, peerings, watch = self._context.store.peerings.all()
            if not (peerings or self._states):
                await next_change([watch])
            if self._routes.heard_from_leader():
                self._record(dict(self._sample(await self._reporter.streams(is_quiet=True))))
                await self._file.save(self.changes)
            await asyncio.sleep(SAMPLE_S)

    def _sample(self, streams: Streams) -> Iterator[tuple[h.Track, State | None]]:
        """Yields None for a stream about which nothing is known."""
        store = self._context.store
        local = self._reporter.local_side()
        for peering in store.peerings.all().value:
            problem = stream_problem(
                local, read_connection(store, peering, streams.get(peering.id))
            )
            state: State | None = None if problem else (h.WORKS, "")
            if problem and problem.severity is Severity.CRITICAL:
                state = h.PENDING if problem.cause in _WAITING else h.FAILS, problem.cause.code
            yield (local.datacenter, h.PEER, peering.name), state
            if bundle := store.peerings.bundle(peering.name).value:
                yield (local.datacenter, h.BUNDLE, peering.name), (h.WORKS, digest_of(bundle))

    def _record(self, found: dict[h.Track, State | None]) -> None:
        changed = {
            track: state
            for track, state in found.items()
            if state and state != self._states.get(track)
        }
        changed |= dict.fromkeys(self._states.keys() - found.keys(), (h.REMOVED, ""))
        if changed:
            known = self._states | changed
            self._states = {track: state for track, state in known.items() if track in found}
            now_s = round(self._context.unix_ns() / 1e9, 3)
            added = [h.Change(now_s, *track, *state) for track, state in changed.items()]
            self.changes = h.trim([*self.changes, *added], self._states)
            self._file.is_outdated = True


def digest_of(bundle: TrustBundle) -> str:
    """Returns a short value that changes with the trust domain and the roots."""
    parts = bundle.trust_domain, *sorted(bundle.root_pems or ())
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:DIGEST_CHARS]
