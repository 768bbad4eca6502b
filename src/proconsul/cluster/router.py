"""Chooses the server for each call.

Follows Consul's `agent/router`. There is a `ServerList` (Consul's Manager) for each area and datacenter,
and its first server gets the calls. A server that fails moves to the end. From time to time the order is
shuffled, so that clients are spread over all servers. The interval grows with the cluster.

Read replicas come after the voters in that order. Stale reads use a separate ranking of them.
"""

import asyncio
import logging
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from itertools import islice
from typing import Any

from proconsul.cluster.server_meta import SERVERS_MAX, ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.compat.servers import ServerSet
from proconsul.domain.errors import DomainError
from proconsul.domain.port_forms import write_for_consul
from proconsul.domain.requirements import requirements
from proconsul.rpc.client.liveness import QUIET_S
from proconsul.rpc.client.pings import PingTable
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination
from proconsul.util.clock import Rng
from proconsul.util.errors import RemoteError

log = logging.getLogger("proconsul.router")

AREA_LAN = "lan"
AREA_WAN = "wan"
AREA_LISTED = "listed"
"""The servers that only the membership record names, since branches share no gossip."""
AREA_HINTS = "hints"
"""On a server: all that gossip claims. It gives a call somebody to dial in a datacenter of which no server is
verified yet, and makes no datacenter known (docs/design/gossip.md)."""

REUSE_S_MIN = 120.0
"""A client uses the same server for at least this time, and up to half as long again."""
REUSE_JITTER_FRACTION = 2
NEW_CONNECTIONS_PER_S_PER_SERVER = 64
"""When all clients change servers, no server may get more new connections than this."""

type PingServer = Callable[[ServerMeta], Awaitable[bool]]


class ServerList:
    """The servers of one datacenter in one area, in the order in which they are tried."""

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        self._servers: OrderedDict[str, ServerMeta] = OrderedDict()
        self._names: dict[tuple[str, tuple[str, int]], str] = {}
        """The names by ID and address. The ID alone does not suffice, since a copied machine has the same."""
        self._replica_ranks: dict[str, float] = {}
        """A random rank for each read replica, by name. It is infinite while the replica is not usable."""
        self.offline = True
        """True if no server is known, or if none responded during the last shuffle."""

    def __len__(self) -> int:
        return len(self._servers)

    def add(self, server: ServerMeta) -> None:
        """Adds a server. Replaces an entry with the same name, or with the same ID and address."""
        former = self._names.get((server.id, server.address), server.name)
        if former != server.name:
            self.remove(former)
        self._forget_place(server.name)
        self._servers[server.name] = server
        if server.id:
            self._names[server.id, server.address] = server.name
        self.offline = False
        if not server.non_voter:
            self._replica_ranks.pop(server.name, None)
        elif server.name in self._replica_ranks or len(self._replica_ranks) < SERVERS_MAX:
            if not server.offers_reads:
                self._replica_ranks[server.name] = math.inf
            elif self._replica_ranks.get(server.name, math.inf) == math.inf:
                self._replica_ranks[server.name] = self._rng.uniform(0, 1)
        for name in self._replica_ranks:
            self._servers.move_to_end(name)

    def remove(self, name: str) -> None:
        """Removes a server."""
        self._forget_place(name)
        self._servers.pop(name, None)
        self._replica_ranks.pop(name, None)

    def _forget_place(self, name: str) -> None:
        if (known := self._servers.get(name)) is not None:
            self._names.pop((known.id, known.address), None)

    def fail(self, name: str) -> None:
        """Moves a server to the end if it is the one in use."""
        if len(self._servers) > 1 and next(iter(self._servers)) == name:
            self._servers.move_to_end(name)
            log.debug("cycled away from server: server=%s", name)

    def first(self) -> ServerMeta | None:
        """Returns the server to use; None if none is known."""
        return next(iter(self._servers.values()), None)

    def read_replica(self) -> ServerMeta | None:
        """Returns the read replica to use; None if none is usable."""
        ranks = self._replica_ranks
        name = min(ranks, key=ranks.__getitem__, default="")
        return self._servers[name] if ranks.get(name, math.inf) < math.inf else None

    def avoid_replica(self, name: str) -> None:
        """Stops reading from a replica until the next shuffle, or until it renews its offer."""
        if name in self._replica_ranks:
            self._replica_ranks[name] = math.inf

    async def _retry_replicas(self, ping: PingServer) -> None:
        """Pings the failed replicas, and uses those again that respond."""
        failed = [
            self._servers[name] for name, rank in self._replica_ranks.items() if rank == math.inf
        ]
        for server in failed:
            if (
                server.offers_reads
                and await ping(server)
                and self._servers.get(server.name) is server
            ):
                self.add(server)

    def all(self) -> list[ServerMeta]:
        """Returns up to `SERVERS_MAX` servers, the one in use first. Others move up when these fail."""
        return list(islice(self._servers.values(), SERVERS_MAX))

    async def rebalance(self, ping: PingServer) -> None:
        """Shuffles the order, and puts a server first that responds."""
        await self._retry_replicas(ping)
        order = self.all()
        self._rng.shuffle(order)
        order.sort(key=lambda server: server.non_voter)
        leader: ServerMeta | None = None
        for server in order:
            if await ping(server):
                leader = server
                break
        self.offline = leader is None
        if leader is None:
            log.debug("No healthy servers during rebalance, aborting")
            return
        # Members may have changed during the pings.
        if leader.name not in self._servers:
            return
        place = order.index(leader)
        for server in reversed(order[place:] + order[:place]):
            if server.name in self._servers:
                self._servers.move_to_end(server.name, last=False)
        log.debug(
            "Rebalanced servers, new active server: number_of_servers=%d active_server=%s",
            len(self._servers), leader.name,
        )  # fmt: skip


def rebalance_interval_s(servers: int, nodes: int, rng: Rng) -> float:
    """Returns the seconds until the next shuffle, for a cluster with so many servers and nodes.

    At least 120 to 180 s, and so long that no server gets more than 64 new connections per second.
    """
    longest = nodes / max(1, servers * NEW_CONNECTIONS_PER_S_PER_SERVER)
    return max(longest, REUSE_S_MIN + rng.uniform(0, REUSE_S_MIN / REUSE_JITTER_FRACTION))


def _median(values: list[float]) -> float:
    ranked = sorted(values)
    middle = len(values) // 2
    return (ranked[middle] + ranked[~middle]) / 2


class Router:
    """The known servers by area and datacenter. Serf's events keep them current."""

    def __init__(self, local_datacenter: str, rng: Rng) -> None:
        self._local_datacenter = local_datacenter
        self._rng = rng
        self._areas: dict[str, dict[str, ServerList]] = {}
        self.changes = 0
        """Grows whenever a server is added, changed or removed."""

    def add_area(self, area: str, servers: Iterable[ServerMeta] = ()) -> None:
        """Adds an area (LAN or WAN) and its known servers."""
        self._areas.setdefault(area, {})
        for server in servers:
            self.add_server(area, server)

    def add_server(self, area: str, server: ServerMeta) -> None:
        """Adds a server that joined, or changes a known one."""
        lists = self._areas.setdefault(area, {})
        if server.datacenter not in lists:
            lists[server.datacenter] = ServerList(self._rng)
        lists[server.datacenter].add(server)
        self.changes += 1

    def server_set(self, datacenter: str) -> ServerSet:
        """Returns the capabilities of the servers that gossip knows there, in Raft or not."""
        servers = self.servers(datacenter)
        return ServerSet(datacenter, [server.replica for server in servers if not server.is_listed])

    def check_write(self, datacenter: str, request: object, via: ServerMeta | None = None) -> None:
        """Raises `DomainError` if a server there would drop a part of a write that it forwards or commits.

        If the next hop `via` announces all that the write needs, it makes the remaining checks itself.
        """
        if not (found := requirements(request)):
            return
        if via and via.announced and all(via.has(needs) for _, needs in found):
            return
        if problem := self.server_set(datacenter).unstorable(found):
            raise DomainError(problem.reason)

    def adapt_write(self, datacenter: str, request: Any) -> Any:
        """Returns a write in the form that all servers there accept; the same object if it has that form.

        Any of them may forward it to a leader of Consul. A leader of ours accepts Consul's form, too.
        """
        if (adapted := write_for_consul(request)) is request:
            return request
        return request if all(row.is_proconsul for row in self.servers(datacenter)) else adapted

    def check_local_write(self, datacenter: str, via: ServerMeta | None = None) -> None:
        """Raises `DomainError` if a server could pass a write that is meant for a secondary to the primary.

        Consul does that with deletions of `exported-services`.
        """
        needed = Capability.RECORDS
        servers = ServerSet(via.datacenter, [via.replica]) if via else self.server_set(datacenter)
        if problem := servers.refusal(needed, "has exported-services only in the primary"):
            raise DomainError(f"nothing was written to {datacenter}, because {problem}")

    def remove_server(self, area: str, server: ServerMeta) -> None:
        """Removes a server that left."""
        lists = self._areas.get(area, {})
        if (servers := lists.get(server.datacenter)) is not None:
            servers.remove(server.name)
            self.changes += 1
            if not servers:
                del lists[server.datacenter]

    def fail_server(self, area: str, server: ServerMeta) -> None:
        """Prefers other servers to this one, because it is suspected or a call to it failed."""
        if (servers := self._areas.get(area, {}).get(server.datacenter)) is not None:
            servers.fail(server.name)

    def failed(self, server: ServerMeta) -> None:
        """Does the same as `fail_server` in every area."""
        for area in self._areas:
            self.fail_server(area, server)

    def find_route(self, datacenter: str) -> ServerMeta | None:
        """Returns the server for calls to `datacenter`, an unhealthy one if there is no other."""
        # While a list is offline, Consul returns no server until the next shuffle, minutes later. An
        # attempt costs little, and shows immediately that the server is reachable again.
        for servers in sorted(self._lists(datacenter), key=lambda candidate: candidate.offline):
            if (server := servers.first()) is not None:
                return server
        return None

    def read_replica(self) -> ServerMeta | None:
        """Returns the local read replica for stale reads; None if they should take the ordinary route."""
        servers = self._areas.get(AREA_LAN, {}).get(self._local_datacenter)
        return servers.read_replica() if servers else None

    def read_failed(self, replica: ServerMeta, error: Exception, *, is_local: bool) -> None:
        """Avoids a read replica, unless it has only passed on the error of another datacenter."""
        if is_local or not isinstance(error, RemoteError):
            for servers in self._known_lists(replica.datacenter):
                servers.avoid_replica(replica.name)

    def servers(self, datacenter: str) -> list[ServerMeta]:
        """Returns the servers of a datacenter in the order to try them, up to `SERVERS_MAX` per area."""
        found: dict[str, ServerMeta] = {}
        for servers in self._lists(datacenter):
            for server in servers.all():
                found.setdefault(server.node, server)
        return list(found.values())

    def candidates(self, datacenter: str) -> list[ServerMeta]:
        """Returns `servers`, followed by those that only gossip names. Decide nothing by the latter."""
        found = {server.node: server for server in self.servers(datacenter)}
        for servers in self._hinted_lists(datacenter):
            for server in servers.all():
                found.setdefault(server.node, server)
        return list(found.values())

    def server_at(self, datacenter: str, address: tuple[str, int]) -> ServerMeta | None:
        """Returns the server with that RPC address."""
        for server in self.servers(datacenter):
            if server.address == address:
                return server
        return None

    def consul_version(self, to: Destination) -> str:
        """Returns the version of a server of Consul, and "" for one of ours or an unknown one."""
        server = self.server_at(to.datacenter, to.address)
        return "" if server is None or server.is_proconsul else server.build

    def has_datacenter(self, datacenter: str) -> bool:
        """Returns True if any server of the datacenter is known."""
        return bool(self._known_lists(datacenter))

    def datacenters(self) -> list[str]:
        """Returns the names of all datacenters with a known server, sorted."""
        return sorted({name for lists in self._known_areas() for name in lists})

    def datacenters_by_distance(self, round_trips_s: Mapping[str, list[float]]) -> list[str]:
        """Returns the datacenters, sorted by the median of the round-trip times that are known for each.

        Our own is first. Those with an unknown distance are last, sorted by name.
        """
        distances = {name: _median(times) for name, times in round_trips_s.items()}
        distances[self._local_datacenter] = -1.0
        measured = sorted(distances, key=lambda name: (distances[name], name))
        others = [name for name in self.datacenters() if name not in distances]
        return [name for name in measured if self.has_datacenter(name)] + others

    async def rebalance(self, ping: PingServer, skipped: Collection[str] = ()) -> None:
        """Shuffles the lists of the gossip pools, except those of the `skipped` datacenters."""
        for lists in (self._areas.get(AREA_LAN, {}), self._areas.get(AREA_WAN, {})):
            for servers in [lists[name] for name in lists if name not in skipped]:
                await servers.rebalance(ping)
                await asyncio.sleep(0)  # pings may fail without suspending

    async def rebalance_forever(
        self,
        pool: ConnectionPool,
        ping_s: float,
        nodes: Callable[[], int],
        skipped: Callable[[], Collection[str]] = tuple,
    ) -> None:
        """Shuffles at intervals that suit a cluster of `nodes()` nodes, until it is cancelled."""

        def ping(server: ServerMeta) -> Awaitable[bool]:
            if server.datacenter != self._local_datacenter:
                return PingTable(pool).responds([server.destination], ping_s, QUIET_S)
            return pool.ping(server.destination, asyncio.get_running_loop().time() + ping_s)

        while True:
            servers = len(self.servers(self._local_datacenter))
            await asyncio.sleep(rebalance_interval_s(servers, nodes(), self._rng))
            await self.rebalance(ping, skipped())

    def _lists(self, datacenter: str) -> list[ServerList]:
        return self._known_lists(datacenter) or self._hinted_lists(datacenter)

    def _known_areas(self) -> list[dict[str, ServerList]]:
        return [lists for area, lists in self._areas.items() if area != AREA_HINTS]

    def _known_lists(self, datacenter: str) -> list[ServerList]:
        return [lists[datacenter] for lists in self._known_areas() if datacenter in lists]

    def _hinted_lists(self, datacenter: str) -> list[ServerList]:
        lists = self._areas.get(AREA_HINTS, {})
        return [lists[datacenter]] if datacenter in lists else []
