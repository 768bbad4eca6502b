"""Records how links, the leader, servers and gateways change, as this server sees them.

Every server runs it, with or without a leader. It samples states and writes only their changes, so a
flapping link costs at most one write per sample. It does not diagnose: `federation.status.collector` does
that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from msgspec import field

from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.federation import history as h
from proconsul.federation.status.coverage import EVERYWHERE, neighbours
from proconsul.federation.status.history.files import HistoryFile
from proconsul.federation.transport.links import GRACE_S, LinkMonitor
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork
from proconsul.server.routes import ServerRoutes

SAMPLE_S = 1.0
FORGET_S = 72 * 3600.0
"""How long a datacenter is kept that only the file knows. Gossip keeps failed servers for as long."""
MEMBERS_MAX = 16
"""The limit for the servers, and for the gateways of each datacenter."""
NAME_CHARS_MAX = 128
_OFFLINE_GAUGE = "consul.federation.offline"


class Saved(GoStruct, frozen=True):
    changes: list[h.Change] = field(default_factory=list)
    last_seen: dict[str, h.UnixSeconds] = field(default_factory=dict)


class Recorder:
    """One server's history."""

    def __init__(
        self,
        context: ServerContext,
        network: ServerNetwork,
        routes: ServerRoutes,
        monitor: LinkMonitor,
    ) -> None:
        self._context = context
        self._network = network
        self._routes = routes
        self._here = context.datacenter
        self._node = context.config.identity.node_name
        self._file = HistoryFile(context.config.state_dir, "events.json", Saved)
        self._clock = asyncio.get_running_loop().time
        self._changes: list[h.Change] = []
        self._states: dict[h.Track, tuple[str, str] | None] = {}
        """State and detail of the live tracks. None if it was not observed since the start."""
        self._monitor = monitor
        self._links = monitor.works
        self._unconfirmed: set[str] = set()
        """The datacenters of the file that neither gossip nor the state has named since the start."""
        self.last_seen = monitor.last_seen
        """When each neighbour last responded, in Unix seconds."""

    def report(self) -> h.ServerHistory:
        """Returns the history. Its promotions come from the replicated state."""
        promotions = [
            h.Change(
                row.at_ns / 1e9,
                row.primary,
                h.PRIMARY,
                row.previous,
                h.WORKS,
                "forced" if row.forced else "planned",
            )
            for row in self._context.membership.roles.history
        ]
        servers = self._network.gossip.lan_servers() or ()
        others = [
            server.node
            for server in servers
            if server.has(Capability.REPORTS) and self._is_alive(server)
        ]
        return h.ServerHistory(
            self._node,
            sorted(set(others) - {self._node}),
            self._changes,
            promotions,
            self.reporting(),
        )

    def reporting(self) -> dict[str, float]:
        """Returns `last_seen` for the datacenters whose reports our agents can get. A branch gets none."""
        return {} if self._context.is_branch else dict(self.last_seen)

    def datacenters(self) -> list[str]:
        """Returns the other datacenters. Those that have responded come first: gossip may invent others."""
        states = {state.datacenter for state in self._context.store.federation.all().value}
        known = states.union(self._network.router.datacenters())
        oldest_s = self._unix_s() - FORGET_S
        self._unconfirmed = {
            name for name in self._unconfirmed - known if self.last_seen.get(name, 0) > oldest_s
        }
        roles = self._context.membership.roles
        others = (known | self._unconfirmed) - {self._here} - roles.removed
        strangers = sorted(others - states - self.last_seen.keys())
        names = others.difference(strangers[h.STRANGERS_MAX :])
        ranked = sorted(names, key=lambda n: (n not in self.last_seen, n not in states, n))
        return h.within_limits(ranked, roles.branches)

    def silent(self) -> set[str]:
        """Returns the neighbours that have not answered the last ping."""
        return {name for name, works in self._links.items() if not works}

    def reaches(self, datacenter: str) -> bool:
        """Returns True if the datacenter has answered the last ping."""
        return self._links.get(datacenter, False)

    async def run(self) -> None:
        """Loads the file, and records until it is cancelled."""
        if not self._changes:
            await self._load()
        started = self._clock()
        async with TaskScope("links") as scope:
            while True:
                primary = self._context.config.identity.primary_datacenter
                roles = self._context.membership.roles
                allowed = EVERYWHERE.select(roles, self._here, primary, self.datacenters())
                names = neighbours(roles.topology, self._here, primary, allowed)
                self._monitor.update(scope, names)
                self._sample(names, is_starting=self._clock() - started < GRACE_S)
                self._publish_absences()
                await self._file.save(Saved(self._changes, self.last_seen))
                await asyncio.sleep(SAMPLE_S)

    async def _load(self) -> None:
        saved = await self._file.load() or Saved()
        self.last_seen.update(saved.last_seen)
        self._unconfirmed = set(saved.last_seen)
        latest = {change.track: change.state for change in saved.changes if change.kind != h.START}
        self._states = {track: None for track, state in latest.items() if state != h.REMOVED}
        start = h.Change(self._unix_s(), self._here, h.START, self._node, h.WORKS)
        self._changes = [*saved.changes, start]

    def _sample(self, datacenters: set[str], *, is_starting: bool) -> None:
        has_state = self._routes.heard_from_leader()
        found = dict(self._gateways(datacenters) if has_state else ())
        found.update(((self._here, h.LINK, name), works) for name, works in self._links.items())
        for server in (self._network.gossip.lan_servers() or ())[:MEMBERS_MAX]:
            found[self._here, h.SERVER, server.node] = self._is_alive(server)
        states = {
            track: (h.WORKS if works else self._failed_state(track), "")
            for track, works in found.items()
        }
        leader = self._routes.leader()
        leadership = (self._here, h.LEADER, "")
        if leader is None and (self._states.get(leadership) or not is_starting):
            states[leadership] = h.FAILS, ""
        elif leader is not None and leader.node:
            states[leadership] = h.WORKS, leader.node
        for track, state in self._states.items():
            is_pending = track == leadership or (track[1] == h.LINK and track[2] in datacenters)
            if not is_pending and has_state and (state or not is_starting):
                states.setdefault(track, (h.REMOVED, ""))
        self._record(states)

    def _failed_state(self, track: h.Track) -> str:
        """Returns `OFFLINE` for the links and gateways of an often-offline datacenter that is away."""
        place, kind, subject = track
        declared = self._context.membership.roles.reachability
        if kind == h.LINK:
            is_away = declared(place).often_offline or declared(subject).often_offline
        else:
            is_silent = place != self._here and not self.reaches(place)
            is_away = is_silent and declared(place).often_offline
        return h.OFFLINE if is_away else h.FAILS

    def _publish_absences(self) -> None:
        metrics = self._context.metrics
        metrics.forget_gauges((_OFFLINE_GAUGE,), with_labels=True)
        for name in self._context.membership.roles.often_offline - {self._here}:
            metrics.gauge(_OFFLINE_GAUGE, int(not self.reaches(name)), (("datacenter", name),))

    def _record(self, states: dict[h.Track, tuple[str, str]]) -> None:
        changed = {track: new for track, new in states.items() if self._states.get(track) != new}
        if not changed:
            return
        live = (self._states | changed).items()
        self._states = {track: state for track, state in live if state != (h.REMOVED, "")}
        added = [h.Change(self._unix_s(), *track, *state) for track, state in changed.items()]
        branches = self._context.membership.roles.branches - {self._here}
        self._changes = h.trim([*self._changes, *added], self._states, branches)
        self._file.is_outdated = True

    def _gateways(self, datacenters: set[str]) -> Iterator[tuple[h.Track, bool]]:
        """Yields ours from the catalog, and the others as their datacenters have published them."""
        store = self._context.store
        lists = {state.datacenter: state.mesh_gateways for state in store.federation.all().value}
        lists[self._here] = store.catalog.mesh_gateways().value
        for name in (self._here, *datacenters):
            for row in (lists.get(name) or ())[:MEMBERS_MAX]:
                subject = f"{row.node.node}/{row.service.id}"[:NAME_CHARS_MAX]
                track = name, h.GATEWAY, subject
                if track in self._states or not row.is_critical:  # new checks begin as critical
                    yield track, not row.is_critical

    def _is_alive(self, server: ServerMeta) -> bool:
        member = self._network.gossip.verified_lan.member(server.name)
        return member is not None and member.status.name == "ALIVE"

    def _unix_s(self) -> float:
        return round(self._context.unix_ns() / 1e9, 3)
