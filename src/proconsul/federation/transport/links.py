"""One signal for each link: whether a neighbouring datacenter responds to this server.

The history and the status read it. Gateways get it as a `LinkReport`, since their own checks are rare.
Nothing is stored, and a suspicion closes no connection.

A server *suspects* a link if a ping is late while a relay responds, or while its connections take a detour.
It also does so after it has replaced a silent connection by dialling past its own gateways. The agents of
gateways learn of that by the blocking query `Internal.Links`, and shorten the interval of the link's checks.

Idle traffic grows with a site's servers, with its client agents that have remote upstreams, and with the
datacenters that it ranks for failover.

See docs/design/tunnels.md.
"""

import asyncio
import logging
import math
import zlib
from collections.abc import Collection
from copy import replace

from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.link_report import LinkReport, avoided_relays
from proconsul.domain.federation.topology import Topology
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.blocking import wait_s
from proconsul.rpc.client.liveness import QUIET_S
from proconsul.rpc.client.pings import URGENT_QUIET_S, PingTable
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import TokenBucket

log = logging.getLogger("proconsul.federation")

FAILING_INTERVAL_S = 3.0
PING_TIMEOUT_S = 3.0
POLL_S = 1.0
LEAD_S = 0.25
DIAL_LEAD_S = 2.0
"""A relay must respond this much earlier than a link under suspicion."""
GRACE_S = 15.0
"""For this long, a new link or a starting server may lack a route or a leader without a recorded failure."""
SUSPICION_S = 120.0
"""A suspicion outlasts its cause by this time, so that a flapping link changes the gateways only once."""
SUSPICIONS_PER_S = 1 / 15
SUSPICIONS_BURST = 8
"""The limit for new suspicions, apart from those of relays. More suggest that our gateway is overloaded."""
REPORT_WAIT_S = 600
"""How long a query for a relay's report blocks."""


class LinkMonitor:
    """Watches the links to the neighbouring datacenters.

    `detoured` and `bypassed` are live views of the datacenters to which our servers take a detour, and of
    those that they have dialled past our own gateways.
    """

    def __init__(
        self,
        context: ServerContext,
        pings: PingTable,
        routes: ServerRoutes,
        detoured: Collection[str],
        bypassed: Collection[str] = (),
    ) -> None:
        self._context = context
        self._pings = pings
        self._routes = routes
        self._detoured = detoured
        self._bypassed = bypassed
        self._clock = asyncio.get_running_loop().time
        self._watches: dict[str, asyncio.Task[None]] = {}
        self._suspected_at: dict[str, float] = {}
        self._new_suspicions = TokenBucket(SUSPICIONS_PER_S, SUSPICIONS_BURST)
        self._relay_reports: dict[str, LinkReport] = {}
        """The last report of each relay."""
        self._report = _with_index(LinkReport())
        self._changed = Signal()
        self.works: dict[str, bool] = {}
        """The verdict on each neighbour. A new one has none until it responds, or for `GRACE_S`."""
        self.last_seen: dict[str, float] = {}
        """When each neighbour last responded, in Unix seconds."""

    def update(self, scope: TaskScope, neighbours: set[str]) -> None:
        """Watches exactly these datacenters in `scope`, and renews the report. Call it every second."""
        for name in neighbours:
            if name not in self._watches or self._watches[name].done():
                self._watches[name] = scope.spawn(name, self._watch(name))
        for name in self._watches.keys() - neighbours:
            self._watches.pop(name).cancel()
            self.works.pop(name, None)
        for name in self.last_seen.keys() - neighbours:
            del self.last_seen[name]
        self._publish()
        self._check_relayed_connections()

    def _check_relayed_connections(self) -> None:
        """Checks our connections to datacenters beyond the relays, while a link on their route is suspected.

        They are otherwise pinged rarely. A write that is sent on a broken one cannot be repeated.
        """
        reports = self._report, *self._relay_reports.values()
        suspected = {name for report in reports for name in report.suspected}
        if suspected:
            self._pings.check_silent(
                lambda name: (
                    name not in self._watches
                    and not suspected.isdisjoint((name, *self._next_hops(name)))
                )
            )

    async def report(self, request: DCSpecificRequest, call: Call) -> LinkReport:
        """`Internal.Links`, a blocking query. Like the coordinates, it needs no permission."""
        context = self._context
        deadline = self._clock() + wait_s(
            request.max_query_time_ns, context.blocking_limits, context.rng
        )
        while True:
            report = self._report
            if call.branch:
                report = _with_index(LinkReport(unreachable=report.unreachable))
            is_new = report.index != request.min_query_index
            if is_new or not await self._changed.wait(deadline - self._clock()):
                return report

    async def follow_relays(self) -> None:
        """Keeps the relays' reports current while we have a choice among them, until it is cancelled."""
        membership = self._context.membership
        while True:
            topology = membership.current.roles.topology
            has_choice = (
                len(topology.relays) > 1 and self._context.datacenter not in topology.relays
            )
            async with TaskScope("relays") as scope:
                for relay in topology.relays if has_choice and topology.spokes else ():
                    _ = scope.spawn(relay, self._follow_relay(relay))
                while _choices(membership.current.roles.topology) == _choices(topology):
                    await membership.next_change(membership.current)
            self._relay_reports.clear()

    async def _follow_relay(self, relay: str) -> None:
        first = DCSpecificRequest(
            datacenter=relay, allow_stale=True, max_query_time_ns=REPORT_WAIT_S * 10**9
        )
        report = LinkReport()
        while True:
            request = replace(first, min_query_index=report.index)
            pause_s = POLL_S
            try:
                report = await self._context.call_datacenter(methods.INTERNAL_LINKS, relay, request)
            except (ProconsulError, TimeoutError) as error:
                log.debug("failed to read a relay's links: relay=%s error=%s", relay, error)
                report = LinkReport()
                pause_s = _retry_s(error)
            self._relay_reports[relay] = report
            self._publish()
            await asyncio.sleep(pause_s)

    async def _watch(self, name: str) -> None:
        started = self._clock()
        while True:
            quiet_s = 0 if self._routes.outages.error(name) else self._quiet_s(name)
            servers = self._routes.servers(name)
            works = await self._pings.is_prompt(servers, quiet_s) or await self._examine(name)
            if self._is_masked(name):
                self._suspect(name)
                self._publish()
            is_verdict = works or name in self.works or self._clock() - started > GRACE_S
            if is_verdict and works != self.works.get(name):
                self.works[name] = works
                self._publish()
            if works:
                silence_s = min(self._silence_s(name), quiet_s)
                self.last_seen[name] = round(self._context.unix_ns() / 1e9 - silence_s, 3)
                await next_poll(POLL_S)
            else:
                is_normal = self._context.membership.roles.reachability(name).often_offline
                await asyncio.sleep(QUIET_S / 2 if is_normal else FAILING_INTERVAL_S)

    def _is_masked(self, name: str) -> bool:
        """Returns True if a bypass has replaced a silent connection, so that pings miss a broken link."""
        return (
            name in self._bypassed
            and len(self._next_hops(name)) > 1
            and any(map(self._pings.is_replacement, self._routes.servers(name)))
        )

    def _next_hops(self, name: str) -> tuple[str, ...]:
        return self._context.membership.roles.topology.next_hops(self._context.datacenter, name)

    def _quiet_s(self, name: str) -> float:
        """The link between two relays decides whether they report, so it is as urgent as a detour."""
        relays = self._context.membership.roles.topology.relays
        return URGENT_QUIET_S if len(relays) > 1 or len(self._next_hops(name)) > 1 else QUIET_S

    def _silence_s(self, name: str) -> float:
        return min(map(self._pings.silence_s, self._routes.servers(name)), default=0.0)

    async def _examine(self, name: str) -> bool:
        """Returns True if any of several servers responds to a call."""
        deadline = self._clock() + PING_TIMEOUT_S
        async with TaskScope("examine") as scope:
            if name in self._suspected_at:
                self._suspect(name)
            else:
                for relay in self._next_hops(name)[1:]:
                    _ = scope.spawn(relay, self._compare(name, relay))
            if await self._pings.call_any(self._routes.servers(name), PING_TIMEOUT_S):
                return True
            await scope.join(max(deadline - self._clock(), 0))  # The call may have been refused.
        return False

    async def _compare(self, name: str, relay: str) -> None:
        """Suspects a link only if a relay responds meanwhile. Our own overload delays both alike."""
        started = self._clock()
        servers = self._routes.servers(relay)
        if await self._pings.responds(servers, PING_TIMEOUT_S):
            # Without a connection, the link first needs the time for a handshake.
            needs_dial = self._silence_s(name) == math.inf
            await asyncio.sleep(DIAL_LEAD_S if needs_dial else LEAD_S)
            if self._silence_s(name) > self._clock() - started:
                self._suspect(name)
                self._publish()

    def _suspect(self, name: str) -> None:
        now = self._clock()
        is_relay = name in self._context.membership.roles.topology.relays
        if name in self._suspected_at or is_relay or self._new_suspicions.take(now):
            self._suspected_at[name] = now

    def _publish(self) -> None:
        now = self._clock()
        for name in sorted(self._watches.keys() & self._detoured):
            self._suspect(name)
        self._suspected_at = {
            name: at for name, at in self._suspected_at.items() if now - at < SUSPICION_S
        }
        reports = {
            name: frozenset(report.unreachable)
            for name, report in self._relay_reports.items()
            if self.works.get(name)
        }
        report = _with_index(
            LinkReport(
                suspected=tuple(sorted(self._suspected_at)),
                unreachable=self._lost_as_relay(),
                avoided=avoided_relays(dict(sorted(reports.items()))) or None,
            )
        )
        if report != self._report:
            self._report = report
            self._changed.fire()

    def _lost_as_relay(self) -> tuple[str, ...]:
        """While we reach all other relays directly, our own detours lead wherever they do."""
        relays = self._context.membership.roles.topology.relays
        silent = {name for name, works in self.works.items() if not works}
        if self._context.datacenter in relays and {*silent, *self._detoured}.intersection(relays):
            lost = {name for name in self._watches if not self.works.get(name)}
            return tuple(sorted(lost.difference(relays)))
        return ()


def link_reports(monitor: LinkMonitor) -> Subsystem:
    """`Internal.Links`, and the loop that reads it from the relays."""
    return Subsystem(
        [Endpoint(methods.INTERNAL_LINKS, Cost.POINT, monitor.report)],
        loops={"relays-links": monitor.follow_relays},
    )


def _retry_s(error: Exception) -> float:
    """A relay may deny the report to a new branch until it has learnt of that branch."""
    return QUIET_S if isinstance(error, PermissionDeniedError) else FAILING_INTERVAL_S


def _choices(topology: Topology) -> tuple[tuple[str, ...], bool]:
    return topology.relays, bool(topology.spokes)


def _with_index(report: LinkReport) -> LinkReport:
    return replace(report, index=2 + zlib.crc32(repr(report).encode()))
