"""The gossip pools of a server, and what the server learns from them about other servers."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial

from proconsul.cluster.pools import FLOOD_S, LanServer, flood_join, make_pool, missing
from proconsul.cluster.router import AREA_HINTS, AREA_LAN, AREA_WAN, Router
from proconsul.cluster.server_index import ServerIndex
from proconsul.cluster.server_members import server_of, servers_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.cluster.tags import lan_merge, wan_merge
from proconsul.cluster.versions import build_beside, explain_no_vote, may_vote
from proconsul.gossip.core.serf import Member, MemberEvent, MemberEventKind, MemberStatus
from proconsul.gossip.core.serf.clusters import CLIENT_TAG, SERVER_TAG
from proconsul.gossip.pool import GossipPool, PoolEvent
from proconsul.gossip.transport import GossipTransport, SocketTransport
from proconsul.raft.node import RaftNode
from proconsul.rpc.client.pings import PingTable
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.methods.operator import SelfDescription
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.time_limit import wait_for_event
from proconsul.server.context import ServerContext
from proconsul.server.peers.distant_sites import DistantSites
from proconsul.server.peers.listed_servers import ListedServers
from proconsul.server.peers.tags import server_tags
from proconsul.server.verification.members import VerifiedMembers
from proconsul.server.verification.verifier import VerifiedServer, Verifier
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import RaftPeer

log = logging.getLogger("proconsul.server")

LAN_SNAPSHOT = "serf/local.snapshot"
WAN_SNAPSHOT = "serf/remote.snapshot"

PEERS_S = 5.0
CLUSTER_CHARS = 8
"""Tags have little space, so they carry only the beginning of the cluster's ID."""
_REST_PER_MEMBER_S = 0.0002
"""About ten times what the search for missing servers costs."""


class ServerGossip:
    """The pool of all agents of the datacenter, and the pool of the servers of all datacenters.

    Any agent can forge what `lan`, `wan` and `wan_index` contain. Decisions follow `verified_lan`, `servers`
    and the router (docs/design/gossip.md).
    """

    def __init__(
        self,
        context: ServerContext,
        own: EventLoop,
        router: Router,
        connections: ConnectionPool,
        wan_transport: Callable[[SocketTransport], GossipTransport],
        verifier: Verifier,
        on_event: Callable[[bool, PoolEvent], None],
        on_verified: Callable[[MemberEvent], None],
    ) -> None:
        """`own` is the event loop of the protocol.

        `on_event(is_wan, event)` gets the events of both pools, and `on_verified` those of `verified_lan`.
        The router knows of an event before they do.
        """
        config = context.config
        metrics = context.metrics
        self._datacenter = context.datacenter
        self._router = router
        self._connections = connections
        self._on_event = on_event
        self._lan_index = ServerIndex()
        self.wan_index = ServerIndex()
        self.lan = make_pool(
            settings=config.lan,
            transport=SocketTransport(*config.lan.bind),
            tags=server_tags(config, wan=False),
            merge=lan_merge(config.identity),
            on_event=self._lan_event,
            log_name="serf.lan",
            snapshot=config.state_dir / LAN_SNAPSHOT if config.state_dir else None,
            rejoin_after_leave=config.rejoin_after_leave,
            metrics=metrics,
            own=own,
        )
        self.verified_lan = VerifiedMembers(
            self.lan, verifier, lambda name: name == self._datacenter, self._verified_in_lan
        )
        self._verified_wan: VerifiedMembers | None = None
        self.wan: GossipPool | None = None
        """None if this datacenter is the only one."""
        if config.wan is not None:
            self.wan = make_pool(
                settings=config.wan,
                transport=wan_transport(SocketTransport(*config.wan.bind)),
                tags=server_tags(config, wan=True),
                merge=wan_merge,
                on_event=self._wan_event,
                log_name="serf.wan",
                snapshot=config.state_dir / WAN_SNAPSHOT if config.state_dir else None,
                rejoin_after_leave=config.rejoin_after_leave,
                metrics=metrics,
                own=own,
            )
            self._verified_wan = VerifiedMembers(
                self.wan, verifier, self._is_other_datacenter, partial(self._route, AREA_WAN)
            )
        self.listed = ListedServers(context, router, PingTable(connections))
        self.distant = DistantSites(context, self.wan)
        self._lan_changed = asyncio.Event()
        self._cluster = ""
        self._context = context
        self._on_verified = on_verified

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
        for members in self._verified():
            await members.aclose()
        for pool in (self.wan, self.lan):
            if pool is not None:
                await pool.shutdown()

    async def set_cluster(self, cluster: str) -> None:
        """Keeps other clusters out of the LAN pool, unless the membership record decides."""
        if cluster != self._cluster and self._context.config.lan.separates_clusters:
            await self.lan.update_tags({SERVER_TAG: cluster[:CLUSTER_CHARS]})
            self._cluster = cluster

    def measure(self) -> None:
        """Reports the metrics of both pools."""
        for pool in (self.lan, self.wan):
            if pool is not None:
                pool.measure()

    # -- servers ---------------------------------------------------------------------------

    def describe(self, area: str) -> SelfDescription:
        """Returns this server's own member of a pool, which no gossip changes. Raises `ProconsulError`."""
        if (pool := self.wan if area == AREA_WAN else self.lan) is None:
            raise ProconsulError("this server has no WAN pool: check ports.serf_wan")
        own = pool.local()
        is_leaving = own.status is not MemberStatus.ALIVE
        tags = dict(own.tags)
        if SERVER_TAG not in tags and (cluster := pool.cluster()):
            tags[CLIENT_TAG] = cluster  # if a new server has joined two clusters, only one adds it
        return SelfDescription(own.name, *own.address, tags, is_leaving)

    def servers(self) -> dict[str, VerifiedServer]:
        """Returns the servers of all datacenters that have not left, by `node.datacenter`.

        Those of this datacenter have their LAN addresses. Those in `listed` are missing.
        """
        return {
            f"{server.meta.node}.{server.meta.datacenter}": server
            for members in self._verified()
            for server in members.servers()
            if server.member.status is not MemberStatus.LEFT
        }

    def unverified_servers(self) -> list[Member]:
        """Returns the servers that only gossip reports. It can be forged, so use them only for warnings."""
        return [hint for members in self._verified() for hint in members.unverified()]

    async def look_for_peers(self, raft: RaftNode) -> None:
        """Asks the peers of Raft that seem absent, since gossip may conceal them, until cancelled."""
        while True:
            await next_poll(PEERS_S)
            alive = {server.meta.id for server in self.verified_lan.servers() if server.is_alive}
            absent = [peer for peer in raft.configuration()[0].servers if peer.id not in alive]
            await run_concurrently("peers", map(self.verified_lan.responds, absent))

    def may_exist(self, datacenter: str) -> bool:
        """Returns False for a datacenter that gossip must have invented. Only enrolment can show that."""
        context = self._context
        record = context.membership.current
        return (
            not context.config.agent_ca.enabled
            or datacenter == context.config.identity.primary_datacenter
            or self._router.has_datacenter(datacenter)
            or context.store.federation.get(datacenter).value is not None
            or any(machine.datacenter == datacenter for machine in record.machines.values())
        )

    def _verified(self) -> list[VerifiedMembers]:
        return list(filter(None, (self.verified_lan, self._verified_wan)))

    def _is_other_datacenter(self, name: str) -> bool:
        roles = self._context.membership.roles
        own = self._datacenter
        return name != own and name not in roles.removed and not roles.separates(own, name)

    def lan_servers(self) -> list[ServerMeta] | None:
        """Returns the servers of this datacenter, alive or not; None if there are more than `SERVERS_MAX`."""
        names = self._lan_index.names()
        return self._servers_named(names) if names is not None else None

    def servers_for(self, peers: Iterable[RaftPeer]) -> list[ServerMeta]:
        """Returns the servers of this datacenter, alive or not, that have the ID or address of a peer."""
        return self._servers_named(self._lan_index.names_for((p.id, p.address) for p in peers))

    def _servers_named(self, names: list[str]) -> list[ServerMeta]:
        members = filter(None, map(self.verified_lan.member, names))
        return [server for _, server in servers_of(members)]

    # -- events ----------------------------------------------------------------------------

    def _lan_event(self, event: PoolEvent) -> None:
        if self._context.is_stopping:
            return  # handlers start tasks, which a stopping server does not allow
        if isinstance(event, MemberEvent):
            self._note_hints(event, lambda name: name == self._datacenter)
            self.verified_lan.hinted(event)
        self._on_event(False, event)

    def _wan_event(self, event: PoolEvent) -> None:
        if self._context.is_stopping:
            return
        if isinstance(event, MemberEvent) and self._verified_wan is not None:
            for member in event.members:
                self.wan_index.changed(event.kind, member.name, server_of(member))
            self._note_hints(event, self._is_other_datacenter)
            self._verified_wan.hinted(event)
        self._on_event(True, event)

    def _note_hints(self, event: MemberEvent, admits: Callable[[str], bool]) -> None:
        for server in filter(None, map(server_of, event.members)):
            if event.kind is MemberEventKind.FAILED:
                self._router.failed(
                    server
                )  # this changes only the order in which servers are tried
            elif event.kind in (MemberEventKind.LEAVE, MemberEventKind.REAP):
                self._router.remove_server(AREA_HINTS, server)
            elif admits(server.datacenter) and self.may_exist(server.datacenter):
                self._router.add_server(AREA_HINTS, server)

    def _verified_in_lan(self, event: MemberEvent) -> None:
        if self._context.is_stopping:
            return
        for member in event.members:
            self._lan_index.changed(event.kind, member.name, server_of(member))
        self._route(AREA_LAN, event)
        if any(map(server_of, event.members)):  # clients may join in thousands
            self.look_for_missing()
        self._on_verified(event)

    def _route(self, area: str, event: MemberEvent) -> None:
        for member in event.members:
            if (server := server_of(member)) is None:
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
        if self.lan.local().tags["build"] != build:
            await self.lan.update_tags({"build": build})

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
        servers = list(filter(None, map(_lan_server, self.verified_lan.members())))
        return missing(servers, alive, self._datacenter)


def _lan_server(member: Member) -> LanServer | None:
    """Returns a server that is alive, with the address of its WAN gossip; None for all other members."""
    server = server_of(member)
    if server is None or member.status is not MemberStatus.ALIVE or not server.wan_join_port:
        return None
    return LanServer(server.node, (member.address[0], server.wan_join_port))
