"""Finds out whether this datacenter's gateways reach each other datacenter directly or by a relay.

Envoy chooses the route. A server only observes it, for its metrics, and because its long-lived
connections would otherwise stay on a detour for ever.

A connection keeps its route, so probes are rare. A short detour can end before the next one, so a connection
that has replaced a broken one is renewed once more. A route without an alternative is not probed.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from proconsul.domain.federation.gateway_banner import (
    BANNER_NODE,
    BANNER_PREFIX,
    ONWARD_PROTOCOL,
    RELAY_PREFIX,
    ROUTE_NODE,
)
from proconsul.domain.federation.server_names import server_name
from proconsul.domain.federation.topology import Topology
from proconsul.federation.transport.locator import GatewayLocator, GatewaySource
from proconsul.net.gateway_probes import read_banner
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import TokenBucket

log = logging.getLogger("proconsul.federation")

INTERVAL_S = 2.0
"""A route is probed after a new connection, and at this interval while it is a detour or broken."""
SPOKE_INTERVAL_S = 20.0
"""The same for a route from or to a spoke."""
TIMEOUT_S = 3.0
BYPASS_ENDS_PER_S = 1 / 30
"""A busy primary also causes bypasses. Ending one needs new handshakes, which would cause the next."""
BYPASS_ENDS_BURST = 3


async def next_hop(
    gateway: Address, datacenter: str, domain: str, topology: Topology, deadline: float
) -> str:
    """Returns how a local gateway reaches `datacenter` now: that name if directly, the last relay, or "".

    Each of up to three probes gets as much time as is now left until `deadline`.
    """
    clock = asyncio.get_running_loop().time
    timeout_s = deadline - clock()

    async def read(node: str, protocol: str) -> str:
        with suppress(ProconsulError, OSError, ValueError):
            name = server_name(datacenter, domain, node)
            return await read_banner(gateway, name, clock() + timeout_s, protocol)
        return ""

    return parse_hop(await trace_route(read), datacenter, topology)


async def trace_route(read: Callable[[str, str], Awaitable[str]]) -> str:
    """Returns the response to `ROUTE_NODE` of a route's last relay, or of the destination if it has none.

    Envoy does not check its last route, so this returns "" unless the destination responds, too.
    `read(node, protocol)` returns the response to a name in the destination, or "".
    """
    first = await read(ROUTE_NODE, "")
    if not _banner_text(first).startswith(RELAY_PREFIX):
        return first
    onward = await read(ROUTE_NODE, ONWARD_PROTOCOL)
    if _banner_text(onward).startswith(BANNER_PREFIX):
        return first
    return onward if onward and await read(BANNER_NODE, "") else ""


def _banner_text(response: str) -> str:
    return response.rpartition("\r\nserver: ")[2].partition("\r\n")[0]


def parse_hop(banner: str, datacenter: str, topology: Topology) -> str:
    """Returns the datacenter that has sent this response to the `ROUTE_NODE` of `datacenter`, or ""."""
    text = _banner_text(banner)
    if text.startswith(BANNER_PREFIX):
        return datacenter
    return relay if (relay := text.removeprefix(RELAY_PREFIX)) in topology.relays else ""


class RouteMonitor:
    """`retire(datacenter)` moves waiting reads, and further calls and packets, to new connections."""

    def __init__(
        self, context: ServerContext, locator: GatewayLocator, retire: Callable[[str], None]
    ) -> None:
        self._context = context
        self._locator = locator
        self._retire = retire
        self._bypass_ends = TokenBucket(BYPASS_ENDS_PER_S, BYPASS_ENDS_BURST)
        self._hops: dict[tuple[str, Address], str] = {}
        """The last result of `next_hop`, by destination and local gateway."""
        self._settling: set[str] = set()
        """Destinations that have lost their relays or respond again. Envoy gets one interval to follow."""
        self._detours: dict[str, bool] = {}
        self._relays: tuple[str, ...] = ()
        self._probed_at: dict[str, float] = {}

    async def run(self) -> None:
        """Probes once relays were named, until it is cancelled."""
        membership = self._context.membership
        while True:
            while not (topology := membership.current.roles.topology).version:
                await membership.next_change(membership.current)
            bypasses = map(self._end_bypass, sorted(self._locator.bypassed))
            await run_concurrently("routes", [self._probe(topology), *bypasses])
            await next_poll(INTERVAL_S)

    async def _probe(self, topology: Topology) -> None:
        context = self._context
        here = self._context.datacenter
        names = {state.datacenter for state in context.store.federation.all().value} - {here}
        redialled = self._locator.redialled & names
        self._locator.redialled.clear()
        self._locator.dialled |= redialled
        due = self._take_due(names, topology)
        routes = [
            (name, gateway.address)
            for name in sorted(due.union(name for name, _ in self._hops) & names)
            if topology.next_hops(here, name) != (name,)
            for gateway in self._locator.known(name)
            if gateway.source is GatewaySource.CATALOG
        ]
        # Without a choice, the route is known. It is probed only if it has replaced another.
        only_hop = {
            name: hops[0] for name in due if len(hops := topology.next_hops(here, name)) == 1
        }
        assumed = {(name, at): only_hop[name] for name, at in routes if name in only_hop}
        self._hops = assumed | self._hops
        pairs = [
            (name, at)
            for name, at in routes
            if name in due and not (name in only_hop and self._hops[name, at] == only_hop[name])
        ]
        domain = context.config.identity.domain
        deadline = asyncio.get_running_loop().time() + TIMEOUT_S
        probes = (
            next_hop(
                gateway=gateway,
                datacenter=name,
                domain=domain,
                topology=topology,
                deadline=deadline,
            )
            for name, gateway in pairs
        )
        found = dict(zip(pairs, await run_concurrently("routes", probes), strict=True))
        before = self._hops
        self._hops = {route: before[route] for route in routes if route in before} | found
        moved = {
            name for (name, at), hop in self._hops.items() if hop and hop != before.get((name, at))
        }
        for name in moved | self._settling:
            self._retire(name)
        dropped = {
            name for name, at in before.keys() - self._hops.keys() if before[name, at] != name
        }
        # A detour can end before a probe has seen it, and Envoy's checks lag, so one can even begin after
        # the repair. So no connection from the time of an outage is trusted to have the probed route.
        repaired = {
            name
            for (name, at), hop in found.items()
            if hop and (name in redialled or before.get((name, at)) == "")
        }
        self._settling = dropped | repaired
        self._detours = {name: self._detours[name] for name in names & self._detours.keys()}
        self._probed_at = {name: self._probed_at[name] for name in names & self._probed_at.keys()}
        context.metrics.forget_gauges(("consul.federation.detour",), with_labels=True)
        self._report(topology)

    def _take_due(self, names: set[str], topology: Topology) -> set[str]:
        """Returns the destinations to probe now. A connection keeps its route, so most need no probe."""
        here = self._context.datacenter
        now = asyncio.get_running_loop().time()
        due = self._locator.dialled.copy()  # Gossip's thread adds to it.
        self._locator.dialled -= due
        if topology.relays != self._relays and here not in topology.spokes:
            due |= names.difference(topology.spokes)
        self._relays = topology.relays
        distant = self._context.distant
        for (name, _), hop in self._hops.items():
            is_settled = hop in topology.next_hops(here, name)[:1] if hop else name in distant
            pause_s = SPOKE_INTERVAL_S if {here, name}.intersection(topology.spokes) else 0
            if not is_settled and now >= self._probed_at.get(name, 0) + pause_s:
                due.add(name)
        self._probed_at.update(dict.fromkeys(due, now))
        return due

    async def _end_bypass(self, name: str) -> None:
        """While our gateways had no route, this server may have dialled a relay's gateway itself."""
        locator = self._locator
        now = asyncio.get_running_loop().time()
        ours = [row for row in locator.known(name) if row.source is GatewaySource.CATALOG]
        # A direct dial may succeed on a link that drops large packets, so a detour ends the bypass, too.
        if ours and (locator.in_normal_state or self._detours.get(name)):
            gateway = ours[int(now / INTERVAL_S) % len(ours)]
            sni = server_name(name, self._context.config.identity.domain, BANNER_NODE)
            with suppress(ProconsulError, OSError, ValueError):
                banner = await read_banner(gateway.address, sni, now + TIMEOUT_S)
                if banner and (self._detours.get(name) or self._bypass_ends.take(now)):
                    locator.end_bypass(name)
                    locator.worked(gateway, name)
                    self._retire(name)

    def _report(self, topology: Topology) -> None:
        """A detour is any route but the first choice, so a spoke's first relay does not count."""
        here = self._context.datacenter
        relays = dict.fromkeys(self._detours, "")
        for (name, _), hop in self._hops.items():
            relays[name] = (
                hop if hop in topology.next_hops(here, name)[1:] else relays.get(name, "")
            )
        locator = self._locator
        broken = (name for (name, _), hop in self._hops.items() if not hop)
        locator.detoured.clear()
        locator.detoured.update(filter(relays.get, relays), locator.bypassed.intersection(broken))
        for name, relay in relays.items():
            if relay and not self._detours.get(name):
                log.warning("calls take a detour: datacenter=%s relay=%s", name, relay)
            self._detours[name] = bool(relay)
            self._context.metrics.gauge(
                "consul.federation.detour", int(bool(relay)), (("datacenter", name),)
            )
