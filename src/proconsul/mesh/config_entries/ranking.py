"""The leader routine that ranks the other datacenters for `service-failover` entries (docs/design/calls.md).

It reads their round trips from the table of pings, and stores the ranking in Raft when it changes. So
all servers give the same order, and blocking queries notice a change. Without such entries it does nothing.

It ranks by the windowed minimum of the round trips, with hysteresis. Without a leader, the order stays.
"""

import asyncio
import logging
import math

from proconsul.cluster.router import Router
from proconsul.domain.catalog.nearest import RANKING, WINDOW, Neighbor, rank
from proconsul.domain.federation.states import exposed
from proconsul.domain.mesh.config_entries.kinds import SERVICE_RESOLVER, ServiceResolverConfigEntry
from proconsul.domain.mesh.config_entries.service_failover import (
    NEAREST,
    ServiceFailoverConfigEntry,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.client.liveness import QUIET_S
from proconsul.rpc.client.pings import URGENT_QUIET_S, PingTable
from proconsul.rpc.routing.outages import PROBED_MAX
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.polling import poll_delay_s
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem

log = logging.getLogger("proconsul.failover")

INTERVAL_S = 2.0
PING_TIMEOUT_S = 3.0
"""Leaves time for a new connection through two gateways to another continent."""


class Ranking:
    """Measures, stores and serves the ranking of this datacenter."""

    def __init__(self, context: ServerContext, router: Router, pings: PingTable) -> None:
        self._context = context
        self._router = router
        self._pings = pings

    async def get(self, _request: DCSpecificRequest, _call: Call) -> list[Neighbor]:
        """Needs no permission, like the coordinates of datacenters."""
        return self._stored()

    async def run(self) -> None:
        """Keeps the ranking current until it is cancelled."""
        clock = asyncio.get_running_loop().time
        samples: dict[str, list[int | None]] = {}
        while True:
            next_round = clock() + poll_delay_s(INTERVAL_S)
            stored = self._context.store.config_entries
            _, entries, watch = stored.all_of_type(ServiceFailoverConfigEntry)
            is_needed = any(entry.mode == NEAREST for entry in entries)
            names = self._datacenters() if is_needed else []
            reachable = [row.datacenter for row in self._stored() if row.reachable]
            urgent = reachable[:1] if len(reachable) > 1 else []
            measured = await run_concurrently(
                "ranking",
                (self._round_trip_ms(n, URGENT_QUIET_S if n in urgent else QUIET_S) for n in names),
            )
            samples = {
                name: [*samples.get(name, ()), sample][-WINDOW:]
                for name, sample in zip(names, measured, strict=True)
            }
            await self._store(samples)
            if not is_needed:
                await next_change([watch])
            await asyncio.sleep(next_round - clock())

    def _stored(self) -> list[Neighbor]:
        return self._context.store.metadata.get(RANKING).value or []

    def _datacenters(self) -> list[str]:
        """Returns the datacenters to probe. The ranked ones come first, since gossip may invent others.

        A restarted server knows federation states before it has rejoined the WAN pool.
        """
        context = self._context
        known = self._router.datacenters()
        ranked = [neighbor.datacenter for neighbor in self._stored()]
        kept = [
            name for name in ranked if name in known or context.store.federation.get(name).value
        ]
        names = dict.fromkeys([*kept, *known])
        skipped = {context.datacenter, *self._unused_branches()}
        return [name for name in names if name not in skipped][:PROBED_MAX]

    def _unused_branches(self) -> set[str]:
        """Returns the branches that have no granted name, and that no resolver's failover names."""
        roles = self._context.membership.roles
        unused = set(roles.branches).difference(roles.granted_names)
        if not unused:
            return unused
        for entry in self._context.store.config_entries.all(SERVICE_RESOLVER).value:
            if isinstance(entry, ServiceResolverConfigEntry):
                for failover in (entry.failover or {}).values():
                    unused -= {target.datacenter for target in failover.alternatives()}
        return unused

    async def _round_trip_ms(self, datacenter: str, quiet_s: float) -> int | None:
        """Returns the shortest round trip to a server there, or None if none responds."""
        pings = self._pings
        servers = [server.destination for server in self._router.servers(datacenter)]
        if not await pings.responds(servers, PING_TIMEOUT_S, quiet_s):
            return None
        known_s = [s for s in map(pings.round_trip_s, servers) if s is not None]
        return max(math.ceil(min(known_s, default=PING_TIMEOUT_S) * 1000), 1)

    async def _store(self, samples: dict[str, list[int | None]]) -> None:
        context = self._context
        previous = self._stored()
        states = context.store.federation.all().value
        behind = {state.datacenter for state in states if exposed(state.mesh_gateways or ())}
        ranking = rank(previous, samples, context.datacenter, behind)
        if ranking != previous:
            await context.update_record(RANKING, lambda _: ranking or None)
            log.info(
                "the order of failover has changed: nearest=%s unreachable=%s",
                ",".join(f"{n.datacenter}:{n.round_trip_ms}ms" for n in ranking if n.reachable),
                ",".join(n.datacenter for n in ranking if not n.reachable),
            )


def datacenter_ranking(context: ServerContext, router: Router, pings: PingTable) -> Subsystem:
    """`Internal.NearestDatacenters`, and the routine behind it."""
    ranking = Ranking(context, router, pings)
    return Subsystem(
        [Endpoint(methods.INTERNAL_NEAREST_DATACENTERS, Cost.POINT, ranking.get)],
        leader_routines={"datacenter-ranking": ranking.run},
    )
