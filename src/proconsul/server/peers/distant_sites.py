"""What a spoke's server does instead of watching all other spokes (docs/design/gossip.md).

It limits WAN gossip to a few neighbours. It thus measures no round trips to the rest, and asks a relay for
them, through which all calls between spokes pass.

The other background work between distant datacenters is reduced, too:

- The interval of push/pull is a minute for every eight members, so its bandwidth is constant.
- All attempts to join them share one rate, which falls to about one a minute.
- Their servers are neither pinged nor shuffled. A silent one is probed only until a minute after the last
  call to it.
- A spoke does not announce the digest of the roles in the WAN, since each new tag makes all servers verify
  the sender.

Gossip only with the relays would be simpler. But a relay's server would probe each of 100 spokes every eight
minutes, and nobody would confirm its suspicions. Spokes cannot do without gossip as branches do, because
Consul's servers and the rotation of gossip keys need it. Invented members can take a neighbour's place, but
gossip only hints.

A spoke has coordinates only of the servers that it probes, so `rtt -wan` belongs at a relay. A relay of
Consul supplies no round-trip times. A spoke's `members -wan` shows the servers of branches with the status
`none`. Failover to the nearest datacenter still watches all others.
"""

import asyncio
import statistics
from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.pool import GossipPool
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

FIRST_S = 20.0
INTERVAL_S_MIN = 120.0
INTERVAL_S_PER_SITE = 1.0
"""The relay's response grows with the sites, so the interval does too."""


class DistantSites:
    """Both loops send nothing unless this datacenter is one of several spokes."""

    def __init__(self, context: ServerContext, wan: GossipPool | None) -> None:
        self._context = context
        self._wan = wan
        self._relay = ""
        self._from_relay_ms: dict[str, int] = {}

    def round_trips_s(self, measured: Mapping[str, list[float]]) -> dict[str, list[float]]:
        """Returns the time to each other spoke: our `measured` one to the relay, plus the relay's."""
        if self._relay not in measured:
            return {}
        first_s = statistics.median(measured[self._relay])
        names = self._context.distant.intersection(self._from_relay_ms)
        return {name: [first_s + self._from_relay_ms[name] / 1000] for name in names}

    async def limit_gossip(self) -> None:
        """Reports the other spokes to the WAN pool, until it is cancelled."""
        membership = self._context.membership
        reported = frozenset[str]()
        while True:
            record = membership.current
            if self._wan is not None and (distant := self._context.distant) != reported:
                await self._wan.set_distant(partial(_is_in, distant) if distant else None)
                reported = distant
            await membership.next_change(record)

    async def follow_round_trips(self) -> None:
        """Keeps the relay's measurements current, until it is cancelled."""
        while True:
            sites = len(self._from_relay_ms)
            knows_all = self._relay and self._context.distant.issubset(self._from_relay_ms)
            shortest_s = INTERVAL_S_MIN if knows_all else FIRST_S
            await asyncio.sleep(max(shortest_s, sites * INTERVAL_S_PER_SITE))
            if self._context.distant:
                await self._fetch_round_trips()

    async def _fetch_round_trips(self) -> None:
        context = self._context
        for relay in context.membership.roles.topology.relays:
            request = DCSpecificRequest(datacenter=relay, allow_stale=True)
            with suppress(ProconsulError, TimeoutError):
                times = await context.call_datacenter(methods.INTERNAL_ROUND_TRIPS, relay, request)
                if times.measured_ms:
                    self._relay = relay
                    self._from_relay_ms = times.measured_ms
                    return


def _is_in(datacenters: frozenset[str], member: str) -> bool:
    return member.rpartition(".")[2] in datacenters
