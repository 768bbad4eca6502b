"""The gossip pools of a server, and what the server learns from them about other servers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from proconsul.cluster.pools import FLOOD_S, LanServer, flood_join, make_pool, missing
from proconsul.cluster.router import AREA_LAN, AREA_WAN, Router
from proconsul.cluster.server_index import ServerIndex
from proconsul.cluster.server_members import server_of, servers_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.cluster.tags import lan_merge, wan_merge
from proconsul.cluster.versions import build_beside, explain_no_vote, may_vote
from proconsul.gossip.core.serf import Member, MemberEvent, MemberEventKind, MemberStatus
from proconsul.gossip.pool import GossipPool, PoolEvent
from proconsul.gossip.transport import GossipTransport, SocketTransport
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.time_limit import wait_for_event
from proconsul.server.context import ServerContext
from proconsul.server.tags import server_tags
from proconsul.wire.raft import RaftPeer

log = logging.getLogger("proconsul.server")

LAN_SNAPSHOT, WAN_SNAPSHOT = "serf/local.snapshot", "serf/remote.snapshot"

_REST_PER_MEMBER_S = 0.0002
"""About ten times what the search for missing servers costs."""


class ServerGossip:
    """The pool of all agents of the datacenter, and the pool of the servers of all datacenters.

    Keeps the router's list of servers up to date.
    """

    def __init__(
        self,
        context: ServerContext,
        own: EventLoop,
        router: Router,
        connections: ConnectionPool,
        wan_transport: Callable[[SocketTransport], GossipTransport],
        on_event: Callable[[bool, PoolEvent], None],
    ) -> None:
        """`own` is the event loop of the protocol.

        `on_event(is_wan, event)` is called when the router knows of the event already.
        """
        config, metrics = context.config, context.metrics
        self._datacenter = context.datacenter
        self._router, self._connections, self._on_event = router, connections, on_event
        self._lan_index, self.wan_index = ServerIndex(), ServerIndex()
        self.lan = make_pool(
            config.lan,
            SocketTransport(*config.lan.bind),
            server_tags(config, wan=False),
            lan_merge(config.identity),
            self._lan_event,
            log_name="serf.lan",
            snapshot=config.state_dir / LAN_SNAPSHOT if config.state_dir else None,
            rejoin_after_leave=config.rejoin_after_leave,
            metrics=metrics,
            own=own,
        )
        self.wan: GossipPool | None = None
        """None if this datacenter is the only one."""
        if config.wan is not None:
            self.wan = make_pool(
                config.wan,
                wan_transport(SocketTransport(*config.wan.bind)),
                server_tags(config, wan=True),
                wan_merge,
                self._wan_event,
                log_name="serf.wan",
                snapshot=config.state_dir / WAN_SNAPSHOT if config.state_dir else None,
                rejoin_after_leave=config.rejoin_after_leave,
                metrics=metrics,
                own=own,
            )
        self._lan_changed = asyncio.Event()
        self._context = context

    # -- life ------------------------------------------------------------------------------

    async def start(self) -> None:
        """Binds the ports and rejoins the pools. Raises `ProconsulError`, `OSError`."""
        self._router.add_area(AREA_LAN)
        await self.lan.start()
        if self.wan is not None:
            self._router.add_area(AREA_WAN)
            await self.wan.start()

    async def shutdown(self) -> None:
        """Stops without leaving."""
        for pool in (self.wan, self.lan):
            if pool is not None:
                await pool.shutdown()

    def measure(self) -> None:
        """Reports the metrics of both pools."""
        for pool in (self.lan, self.wan):
            if pool is not None:
                pool.measure()

    # -- servers ---------------------------------------------------------------------------

    def lan_servers(self) -> list[ServerMeta] | None:
        """Returns the servers of this datacenter, alive or not; None if there are more than `SERVERS_MAX`."""
        names = self._lan_index.names()
        return self._servers_named(names) if names is not None else None

    def servers_for(self, peers: Iterable[RaftPeer]) -> list[ServerMeta]:
        """Returns the servers of this datacenter, alive or not, that have the ID or address of a peer."""
        return self._servers_named(self._lan_index.names_for((p.id, p.address) for p in peers))

    def _servers_named(self, names: list[str]) -> list[ServerMeta]:
        members = filter(None, map(self.lan.member, names))
        return [server for _, server in servers_of(members)]

    # -- events ----------------------------------------------------------------------------

    def _lan_event(self, event: PoolEvent) -> None:
        if self._context.is_stopping:
            return  # handlers start tasks, which a stopping server does not allow
        if isinstance(event, MemberEvent):
            self._route(AREA_LAN, self._lan_index, event)
            if any(map(server_of, event.members)):  # clients may join in thousands
                self.look_for_missing()
        self._on_event(False, event)

    def _wan_event(self, event: PoolEvent) -> None:
        if self._context.is_stopping:
            return
        if isinstance(event, MemberEvent):
            self._route(AREA_WAN, self.wan_index, event)
        self._on_event(True, event)

    def _route(self, area: str, index: ServerIndex, event: MemberEvent) -> None:
        for member in event.members:
            server = server_of(member)
            index.changed(event.kind, member.name, server)
            if server is None:
                continue
            match event.kind:
                case MemberEventKind.JOIN | MemberEventKind.UPDATE:
                    self._router.add_server(area, server)
                    if area == AREA_LAN:
                        self._connections.moved(server.destination)
                        if build := build_beside(server):
                            _ = self._context.spawn("build", self._announce(build))
                        if not may_vote(server):
                            log.error("%s", explain_no_vote(server))
                    log.info("Adding %s server: server=%s", area.upper(), member.name)
                case MemberEventKind.FAILED:
                    self._router.fail_server(area, server)
                    log.info("Handled event for server in area: server=%s failed", member.name)
                case MemberEventKind.LEAVE | MemberEventKind.REAP:
                    self._router.remove_server(area, server)
                    log.info("Removing %s server: server=%s", area.upper(), member.name)

    async def _announce(self, build: str) -> None:
        if (tags := self.lan.local().tags)["build"] != build:
            await self.lan.set_tags({**tags, "build": build})

    # -- filling the WAN pool --------------------------------------------------------------

    def look_for_missing(self) -> None:
        """Makes `fill_wan_pool` check the pool now, because LAN servers or the leader changed."""
        self._lan_changed.set()

    async def fill_wan_pool(self) -> None:
        """Joins the servers of this datacenter to each other in the WAN pool, until cancelled.

        Because of this, a single server needs `retry_join_wan`, and only for other datacenters.
        """
        wan = self.wan
        if wan is None:
            return
        while True:
            self._lan_changed.clear()
            await flood_join(self._missing_in(wan), wan.join)
            # If thousands of servers join, one search would otherwise follow the other.
            await asyncio.sleep(self.lan.member_count() * _REST_PER_MEMBER_S)
            await wait_for_event(self._lan_changed, FLOOD_S)

    def _missing_in(self, wan: GossipPool) -> list[str]:
        """Returns the join addresses of the servers of this datacenter that are not alive in the WAN pool."""
        alive = {member.name for member in wan.members() if member.status is MemberStatus.ALIVE}
        servers = list(filter(None, map(_lan_server, self.lan.members())))
        return missing(servers, alive, self._datacenter)


def _lan_server(member: Member) -> LanServer | None:
    """Returns a server that is alive, with the address of its WAN gossip; None for all other members."""
    server = server_of(member)
    if server is None or member.status is not MemberStatus.ALIVE or not server.wan_join_port:
        return None
    return LanServer(server.node, (member.address[0], server.wan_join_port))
