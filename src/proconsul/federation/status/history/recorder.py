"""Drives the link monitor, and remembers across restarts when each other datacenter last responded.

Every server runs it, with or without a leader. It does not diagnose, and `diagnostics.sites.history`
keeps the findings over time.
"""

from msgspec import field

from proconsul.domain.base import GoStruct
from proconsul.domain.federation import history as h
from proconsul.federation.status.coverage import EVERYWHERE, neighbours
from proconsul.federation.status.history.files import HistoryFile
from proconsul.federation.transport.links import LinkMonitor
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork

FILE = "events.json"
SAMPLE_S = 1.0
FORGET_S = 72 * 3600.0
"""How long a datacenter is kept that only the file knows. Gossip keeps failed servers for as long."""
_OFFLINE_GAUGE = "consul.federation.offline"


class Saved(GoStruct, frozen=True, omit_defaults=True):
    """The content of `FILE`."""

    last_seen: dict[str, h.UnixSeconds] = field(default_factory=dict)
    changes: tuple[()] = ()
    """Events of an earlier timeline that were not converted make the file unreadable, so it is kept."""


class Recorder:
    """One server's knowledge of which datacenters exist and respond."""

    def __init__(
        self,
        context: ServerContext,
        network: ServerNetwork,
        monitor: LinkMonitor,
    ) -> None:
        self._context = context
        self._network = network
        self._here = context.datacenter
        self._file = HistoryFile(context.config.state_dir, FILE, Saved)
        self._saved_links: dict[str, bool] | None = None
        """The state of the links when the file was last written. None before it is loaded."""
        self._monitor = monitor
        self._links = monitor.works
        self._unconfirmed: set[str] = set()
        """The datacenters of the file that neither gossip nor the state has named since the start."""
        self.last_seen = monitor.last_seen
        """When each neighbour last responded, in Unix seconds."""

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
        """Loads the file, and watches the links until it is cancelled."""
        if self._saved_links is None:
            await self._load()
        async with TaskScope("links") as scope:
            while True:
                primary = self._context.config.identity.primary_datacenter
                roles = self._context.membership.roles
                allowed = EVERYWHERE.select(roles, self._here, primary, self.datacenters())
                names = neighbours(roles.topology, self._here, primary, allowed)
                self._monitor.update(scope, names)
                self._publish_absences()
                if self._links != self._saved_links:
                    self._saved_links = dict(self._links)
                    self._file.is_outdated = True
                await self._file.save(Saved(self.last_seen))
                await next_poll(SAMPLE_S)

    async def _load(self) -> None:
        saved = await self._file.load() or Saved()
        self.last_seen.update(saved.last_seen)
        self._unconfirmed = set(saved.last_seen)
        self._saved_links = {}

    def _publish_absences(self) -> None:
        metrics = self._context.metrics
        metrics.forget_gauges((_OFFLINE_GAUGE,), with_labels=True)
        for name in self._context.membership.roles.often_offline - {self._here}:
            metrics.gauge(_OFFLINE_GAUGE, int(not self.reaches(name)), (("datacenter", name),))

    def _unix_s(self) -> float:
        return round(self._context.unix_ns() / 1e9, 3)
