"""`Coordinate.*`: where nodes lie in the network (agent/consul/coordinate_endpoint.go)."""

import asyncio
import logging
import statistics
from collections.abc import Callable, Iterable, Mapping

from proconsul.cluster.router import Router
from proconsul.cluster.server_members import server_of
from proconsul.domain import options as o
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.catalog.bounds import NAME_CHARS_MAX, too_long
from proconsul.domain.federation.round_trips import RoundTrips, StepFilter
from proconsul.domain.log.messages import MessageType
from proconsul.gossip.core.serf import Member, MemberStatus, VivaldiCoordinate
from proconsul.gossip.pool import GossipPool
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.runtime.polling import next_poll
from proconsul.server.catalog.held_coordinates import HeldCoordinates
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.reads import RequestError, Scanner, read, refuse, select_rows
from proconsul.state.coordinates import is_valid
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import batched

log = logging.getLogger("proconsul.coordinate")

DIMENSIONALITY = 8
"""The size of all Vivaldi coordinates, as Consul configures Serf."""
STEPS_CACHE_S = 2.0
MEASURED_MS_MAX = 60_000
"""A forged coordinate may be at any distance."""
COORDINATE_BATCH = 128
COORDINATE_BATCHES_MAX = 5
SEGMENTS_MAX = SEGMENT_CHARS_MAX = 64
"""The limits of Consul Enterprise. Other agents use only the segment without a name."""


class Coordinates:
    """The network coordinates of the LAN. Updates are collected and committed in batches.

    Those of running agents wait until they matter. Nobody repeats the others, so they join the next batch.
    """

    def __init__(
        self,
        context: ServerContext,
        gossip: ServerGossip | None,
        datacenters: Callable[[], list[str]],
    ) -> None:
        self._context = context
        self._gossip = gossip
        self._wan = gossip.wan if gossip else None
        self._datacenters = datacenters
        self._pending: dict[tuple[str, str], co.NodeCoordinate] = {}
        self._held = HeldCoordinates(context.store.coordinates)
        self._discarded = 0
        self._scanner = Scanner(context)
        self._round_trips = RoundTrips()
        self._steps = StepFilter()
        self._steps_expire_at = 0.0

    async def update(self, request: co.CoordinateUpdateRequest, call: Call) -> Empty:
        if not is_valid(request.coord):
            raise RequestError("invalid coordinate")
        refuse(too_long("Node", len(request.node), NAME_CHARS_MAX))
        refuse(too_long("Segment", len(request.segment), SEGMENT_CHARS_MAX))
        if request.coord is None or len(request.coord.vec or ()) != DIMENSIONALITY:
            raise RequestError("incompatible coordinate")
        call.authorizer.require("node:write", request.node)
        key = (go_lower(request.node), request.segment)
        row = co.NodeCoordinate(request.node, request.segment, request.coord)
        if request.segment:
            self._check_segment(*key)
        elif self._has_agent(request.node):
            self._pending.pop(key, None)
            self._held.hold(row)
            return Empty()
        else:
            self._held.forget(request.node)
        capacity = COORDINATE_BATCH * COORDINATE_BATCHES_MAX
        if key[0] not in self._context.store.tables.nodes:
            capacity //= 2  # invented nodes must not keep real ones out
        if key in self._pending or len(self._pending) < capacity:
            self._pending[key] = row
        else:
            self._discarded += 1
        return Empty()

    def _has_agent(self, node: str) -> bool:
        member = self._gossip.lan.member(node) if self._gossip else None
        is_alive = member is not None and member.status is MemberStatus.ALIVE
        return is_alive and go_lower(node) in self._context.store.tables.nodes

    def _check_segment(self, node: str, segment: str) -> None:
        """Limits the segments of a node, since its coordinates stay until it is deregistered."""
        known = {*self._context.store.coordinates.set_of(node)}
        known.update(other for owner, other in self._pending if owner == node)
        if segment not in known and len(known) >= SEGMENTS_MAX:
            raise RequestError(f"the node has coordinates in {SEGMENTS_MAX} segments already")

    async def flush_forever(self) -> None:
        """Commits the collected updates every few seconds (`coordinate_update_period_s`)."""
        clock = asyncio.get_running_loop().time
        while True:
            await next_poll(self._context.config.coordinate_update_period_s)
            if not self._context.is_leader:
                self._held.clear()
            pending = [*self._held.take_due(clock()), *self._pending.values()]
            self._pending = {}
            if self._discarded:
                log.warning("Discarded coordinate updates: number_discarded=%d", self._discarded)
                self._discarded = 0
            try:
                for batch in batched(pending, COORDINATE_BATCH):
                    await self._context.apply(
                        MessageType.COORDINATE_BATCH_UPDATE, batch, may_ignore=True
                    )
            except (ProconsulError, TimeoutError) as error:
                log.warning("Batch update failed: %s", error)

    async def list_datacenters(self, _request: Empty | None, _call: Call) -> list[co.DatacenterMap]:
        """Returns the servers of all datacenters, or an empty list without a WAN pool."""
        maps = wan_maps(self._wan) if self._wan else []
        known = set(self._datacenters())
        return [row for row in maps if row.datacenter in known]

    async def round_trips(self, _request: o.DCSpecificRequest, _call: Call) -> RoundTrips:
        """Returns the steps for the timeouts of proxies. Like the coordinates, they need no permission."""
        now = asyncio.get_running_loop().time()
        if now >= self._steps_expire_at:
            times_s = _round_trips_s(self._gossip) if self._gossip else {}
            measured = {name: 1000 * statistics.median(times) for name, times in times_s.items()}
            self._round_trips = RoundTrips(
                steps_ms=self._steps.update(measured, now),
                measured_ms={
                    name: round(min(ms, MEASURED_MS_MAX)) for name, ms in measured.items()
                },
            )
            self._steps_expire_at = now + STEPS_CACHE_S
        return self._round_trips

    async def list_nodes(self, request: o.DCSpecificRequest, call: Call) -> co.IndexedCoordinates:
        authorizer = call.authorizer
        query = select_rows(
            fetch=lambda acl: self._context.store.coordinates.all(
                readable=acl.reports or authorizer.node_read_any()
            ),
            visible=lambda row: authorizer.node_read(row.node),
            resources=("node",),
            build=lambda rows: co.IndexedCoordinates(coordinates=rows),
        )
        return await self._scanner.scan("ListNodes", request, call, query)

    async def node(self, request: o.NodeSpecificRequest, call: Call) -> co.IndexedCoordinates:
        authorizer = call.authorizer.node_read
        call.authorizer.require("node:read", request.node)
        return await read(
            self._context,
            request,
            lambda: self._context.store.coordinates.of_node(request.node),
            lambda rows: co.IndexedCoordinates(
                coordinates=[row for row in rows if authorizer(row.node)]
            ),
        )

    def endpoints(self) -> list[Endpoint]:
        """All of `Coordinate`, and `Internal.RoundTrips`."""
        return [
            Endpoint(methods.COORDINATE_UPDATE, Cost.WRITE, self.update),
            Endpoint(methods.COORDINATE_LIST_NODES, Cost.ROWS, self.list_nodes),
            Endpoint(
                methods.COORDINATE_LIST_DATACENTERS,
                Cost.POINT,
                self.list_datacenters,
                needs_token=False,
            ),
            Endpoint(methods.COORDINATE_NODE, Cost.POINT, self.node),
            Endpoint(methods.INTERNAL_ROUND_TRIPS, Cost.POINT, self.round_trips),
        ]


def datacenter_maps(
    members: Iterable[Member], positions: Mapping[str, VivaldiCoordinate]
) -> list[co.DatacenterMap]:
    """Returns the coordinates by datacenter. Servers that left, or have no coordinate yet, are missing."""
    found: dict[str, list[co.NodeCoordinate]] = {}
    for member in sorted(members, key=lambda member: member.name):
        server = server_of(member)
        position = positions.get(member.name)
        if server is None or position is None or member.status is MemberStatus.LEFT:
            continue
        coord = co.Coordinate(
            list(position.vec), position.error, position.adjustment, position.height
        )
        row = co.NodeCoordinate(node=server.node, coord=coord)
        found.setdefault(server.datacenter, []).append(row)
    return [co.DatacenterMap(datacenter=dc, coordinates=found[dc]) for dc in sorted(found)]


def wan_maps(wan: GossipPool) -> list[co.DatacenterMap]:
    """Returns the maps of a WAN pool, including the coordinate of this server."""
    positions = wan.coordinates()
    if (here := wan.coordinate()) is not None:
        positions[wan.local().name] = here
    return datacenter_maps(filter(None, map(wan.member, positions)), positions)


def nearest_datacenters(router: Router, gossip: ServerGossip) -> list[str]:
    """Returns all known datacenters, the nearest first."""
    return router.datacenters_by_distance(_round_trips_s(gossip))


def _round_trips_s(gossip: ServerGossip) -> dict[str, list[float]]:
    """Returns the estimated round-trip time to each server, by datacenter."""
    wan = gossip.wan
    round_trips_s = gossip.listed.round_trips_s()
    if wan is not None and (here := wan.coordinate()) is not None:
        # Only members that have answered a probe have a coordinate, so invented ones cost nothing here.
        for name, there in wan.coordinates().items():
            member = wan.member(name)
            if member is not None and member.status is not MemberStatus.LEFT:
                datacenter = member.tags.get("dc", "")
                round_trips_s.setdefault(datacenter, []).append(here.distance_to(there))
    return round_trips_s | gossip.distant.round_trips_s(round_trips_s)
