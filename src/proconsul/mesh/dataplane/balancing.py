"""Spreads the xDS streams of proxies without agents over the servers.

consul-dataplane changes servers when a stream ends with `RESOURCE_EXHAUSTED`. As in Consul, a server keeps
its share of all proxies plus 10%. Unlike Consul, it refuses no new proxy for that reason: after a crash the
share is too small until gossip notices, and some proxies can reach only one server.
While read replicas offer reads, the share of each voter is zero (docs/design/reads.md).

Dataplanes still learn of all ready servers, so that they can fall back. One may therefore try several voters
before it reaches a replica.
"""

import asyncio
import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from fractions import Fraction
from itertools import islice
from typing import NamedTuple

from proconsul.cluster.server_meta import ServerMeta
from proconsul.mesh.envoy.errors import ProxyShedError
from proconsul.runtime.polling import next_poll, poll_delay_s
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext

INTERVAL_S = 1.0
UNUSED_INTERVAL_S = 5.0
"""Until the first dataplane comes, which on most servers is never, only a gauge needs the rounds."""
MARGIN = Fraction(11, 10)
SHED_MAX = 10
"""The most streams that are shed in one interval. Another server has to compute each of them."""
SETTLE_S = 15.0
"""A younger stream is neither counted nor shed, so that gossip first notices if a server has failed."""
MOVING_S = 10.0
"""A proxy that was shed is refused for this long. Envoy retries sooner than its dataplane changes servers."""
PINNED_S = 600.0
"""A proxy that still returns after that may stay for this long."""
STALE_S = 15.0
"""A server that has not heard from a leader for this long sheds all streams, since it misses changes."""
_NO_LEADER = "this server does not follow a leader, please try another"

type Shed = Callable[[str], None]


class _Stream(NamedTuple):
    proxy: Hashable
    began: float


class Balancer:
    """Knows the ready servers of this datacenter, and the streams of this one."""

    def __init__(
        self, context: ServerContext, ready_servers: Callable[[], list[ServerMeta]]
    ) -> None:
        self._context = context
        self._ready_servers = ready_servers
        self._clock = asyncio.get_running_loop().time
        self._streams: dict[Shed, _Stream] = {}
        self._shed_at: dict[Hashable, float] = {}
        self._last_contact = self._clock()
        self._is_used = asyncio.Event()
        self.servers = ready_servers()
        self.servers_changed = Signal()

    def admit(self, proxy: Hashable) -> None:
        """Raises `ProxyShedError` for a new stream that belongs on another server."""
        if self._clock() - self._shed_at.get(proxy, -math.inf) < MOVING_S:
            raise ProxyShedError("this server has just shed this proxy, please try another")
        if not self._follows_leader():  # Envoy may have newer intentions than this server
            raise ProxyShedError(_NO_LEADER)

    @contextmanager
    def serving(self, proxy: Hashable, shed: Shed) -> Iterator[None]:
        """Counts an authorized stream. `shed(reason)` must end it, and is called at most once."""
        self.note_use()
        self._streams[shed] = _Stream(proxy, self._clock())
        try:
            yield
        finally:
            self._streams.pop(shed, None)

    async def run(self) -> None:
        """Follows the servers and sheds streams, until it is cancelled."""
        while True:
            self._balance(self._clock())
            if self._is_used.is_set():
                await next_poll(INTERVAL_S)
            else:
                await wait_for_event(self._is_used, poll_delay_s(UNUSED_INTERVAL_S))

    def note_use(self) -> None:
        """Keeps `servers` current from now on."""
        if not self._is_used.is_set():
            self._is_used.set()
            self._follow_servers(self._clock())

    def _follows_leader(self) -> bool:
        return self._context.contact()[0] and not self._context.stall.is_behind

    def _follow_servers(self, now: float) -> None:
        """A server that leaves sheds all streams, while it still answers the DNS queries of their pods."""
        if (servers := self._ready_servers()) == self.servers:
            return
        gone = {server.id for server in self.servers} - {server.id for server in servers}
        self.servers = servers
        self.servers_changed.fire()
        if servers and self._context.config.identity.node_id in gone:
            self._end(list(self._streams), "this server is leaving, please try another", now)

    def _share(self) -> int:
        """Returns how many proxies this server should keep."""
        context = self._context
        replicas = [server.id for server in self.servers if server.offers_reads]
        if replicas and context.config.identity.node_id not in replicas:
            return 0
        sharing = len(replicas) or len(self.servers) or 1
        return math.ceil(context.store.catalog.count_proxies() * MARGIN / sharing)

    def _balance(self, now: float) -> None:
        self._follow_servers(now)
        context = self._context
        share = self._share()
        context.metrics.gauge("consul.xds.server.idealStreamsMax", share)
        self._shed_at = {proxy: at for proxy, at in self._shed_at.items() if now - at < PINNED_S}
        if self._follows_leader():
            self._last_contact = now
        if now - self._last_contact > STALE_S:
            self._shed_at.clear()
            self._shed(SHED_MAX, _NO_LEADER, now)
        elif len(self.servers) > 1 and context.config.performance.enable_xds_load_balancing:
            settled = {row.proxy for row in self._streams.values() if now - row.began >= SETTLE_S}
            excess = max(len(settled) - share, 0)
            self._shed(excess, "this server has too many xDS streams open, please try another", now)

    def _shed(self, count: int, reason: str, now: float) -> None:
        movable = (
            shed
            for shed, stream in self._streams.items()
            if now - stream.began >= SETTLE_S and stream.proxy not in self._shed_at
        )
        self._end(list(islice(movable, min(count, SHED_MAX))), reason, now)

    def _end(self, streams: list[Shed], reason: str, now: float) -> None:
        for shed in streams:
            self._shed_at[self._streams.pop(shed).proxy] = now
            self._context.metrics.incr("consul.xds.server.streamDrained")
            shed(reason)
