"""Finds and watches the servers with which this one shares no gossip (docs/design/branches.md).

These are the servers of branches, and in a branch those of all other datacenters. The membership record has
their names, gateways route by these names, and TLS verifies them. No server is asked to describe itself, so
a branch supplies no address, version or capability here. It states its capabilities when it replicates.

Pings on pooled connections replace the failure detector and the coordinates. Two idle branches send each
other nothing, except for the pings that rank a target of failover. For gossip within a branch, the primary
stores one random key, which all founders of that branch get.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from proconsul.cluster.identity import Identity
from proconsul.cluster.router import AREA_LISTED, Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.releases import BASELINE
from proconsul.domain.federation.membership import Membership
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc.client.liveness import QUIET_S
from proconsul.rpc.client.pings import PingTable
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext

NO_ADDRESS = ("0.0.0.0", 0)
SERVERS_MAX = 9
"""How many servers of one datacenter are used. Those that were enrolled last count."""
PING_TIMEOUT_S = 6.0
RETRY_S_MIN = 0.5


def listed_servers(record: Membership, identity: Identity) -> Iterator[ServerMeta]:
    """Yields the active servers of the datacenters that share no gossip with ours."""
    if not record.roles.confined:
        return
    nodes = defaultdict[str, dict[str, None]](dict)
    servers = filter(record.is_active, record.servers())
    for machine in sorted(servers, key=lambda row: (-row.enrolled_s, row.node)):
        if record.roles.separates(identity.datacenter, machine.datacenter):
            nodes[machine.datacenter][machine.node] = None
    for datacenter, names in nodes.items():
        for node in list(names)[:SERVERS_MAX]:
            yield ServerMeta(
                name=f"{node}.{datacenter}",
                node=node,
                datacenter=datacenter,
                address=NO_ADDRESS,
                build=identity.build,
                use_tls=True,
                is_proconsul=True,
                announced=BASELINE.capabilities,
                is_listed=True,
            )


@dataclass(slots=True)
class _Liveness:
    status: MemberStatus = MemberStatus.NONE
    round_trip_s: float | None = None


class ListedServers:
    """Keeps these servers in the router, and pings them. A spoke does not ping other spokes."""

    def __init__(self, context: ServerContext, router: Router, pings: PingTable) -> None:
        self._context = context
        self._router = router
        self._pings = pings
        self._routed: set[ServerMeta] = set()
        self._watched: dict[ServerMeta, _Liveness] = {}

    def statuses(self) -> dict[ServerMeta, MemberStatus]:
        """Returns the servers, but in a branch not those of other branches. `NONE` means not pinged yet."""
        return {server: liveness.status for server, liveness in self._watched.items()}

    def members(self) -> list[Member]:
        """Returns the same servers as `members -wan` shows them."""
        members = []
        for server, status in self.statuses().items():
            tags = {"role": "consul", "dc": server.datacenter, "vsn": "2", "build": "unknown"}
            if self._context.membership.roles.is_branch(server.datacenter):
                tags["branch"] = "1"
            members.append(Member(server.name, server.address, tags, status))
        return members

    def has_alive(self, datacenter: str) -> bool:
        """Returns True if a server of the datacenter responds to pings."""
        return any(
            server.datacenter == datacenter and liveness.status is MemberStatus.ALIVE
            for server, liveness in self._watched.items()
        )

    def round_trips_s(self) -> dict[str, list[float]]:
        """Returns the shortest recent round-trip time to each server, by datacenter."""
        found: dict[str, list[float]] = {}
        for server, liveness in self._watched.items():
            if liveness.round_trip_s is not None:
                found.setdefault(server.datacenter, []).append(liveness.round_trip_s)
        return found

    async def run(self) -> None:
        """Follows the record until it is cancelled."""
        context = self._context
        tasks: dict[ServerMeta, asyncio.Task[None]] = {}
        async with TaskScope("listed-servers") as scope:
            while True:
                record = context.membership.current
                servers = list(listed_servers(record, context.config.identity))
                self._route(servers)
                distant = context.distant
                pinged = [server for server in servers if server.datacenter not in distant]
                kept = {server: self._watched.get(server) for server in pinged}
                self._watched = {
                    server: kept.get(server) or _Liveness()
                    for server in servers
                    if not record.roles.are_branches(context.datacenter, server.datacenter)
                }
                for gone in tasks.keys() - kept.keys():
                    tasks.pop(gone).cancel()
                for server, liveness in self._watched.items():
                    if server in kept and server not in tasks:
                        tasks[server] = scope.spawn(server.name, self._watch(server, liveness))
                await context.membership.next_change(record)

    def _route(self, servers: list[ServerMeta]) -> None:
        for gone in self._routed.difference(servers):
            self._router.remove_server(AREA_LISTED, gone)
        added = [server for server in servers if server not in self._routed]
        self._context.rng.shuffle(added)  # This spreads the branches over the centre's servers.
        for server in added:
            self._router.add_server(AREA_LISTED, server)
        self._routed = set(servers)

    async def _watch(self, server: ServerMeta, liveness: _Liveness) -> None:
        to = server.destination
        backoff = Backoff(RETRY_S_MIN, QUIET_S)
        while True:
            if not await self._pings.responds([to], PING_TIMEOUT_S, QUIET_S):
                if backoff.failures:  # One failure may be only the end of an old connection.
                    liveness.status = MemberStatus.FAILED
                self._router.failed(server)
                await asyncio.sleep(backoff.fail())
                continue
            is_primary = server.datacenter == self._context.config.identity.primary_datacenter
            if is_primary and liveness.status is not MemberStatus.ALIVE:
                self._context.primary_appeared.fire()
            liveness.status = MemberStatus.ALIVE
            backoff.reset()
            liveness.round_trip_s = self._pings.round_trip_s(to) or liveness.round_trip_s
            await asyncio.sleep(max(QUIET_S - self._pings.silence_s(to), RETRY_S_MIN))
