"""Autopilot checks the health of servers, gives them votes, and removes dead ones (agent/consul/autopilot).

Only the leader acts. The rules are in `domain.operator.autopilot`. Some are more careful than Consul's, for
reasons that are in `docs/reference/divergence.md`.
"""

import asyncio
import logging
import math
from copy import replace

from msgspec import UNSET

from proconsul.cluster.server_members import server_of, servers_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.cluster.versions import may_vote
from proconsul.domain.base import decode
from proconsul.domain.operator import autopilot as ap
from proconsul.domain.operator.types import AutopilotConfig
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.raft.core.replication import SILENCE_S, next_heartbeats
from proconsul.raft.node import RaftNode
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.methods.operator import RaftStats
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.server.operator.status import RaftViews
from proconsul.server.peers.gossip import ServerGossip
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import parse_duration_ns
from proconsul.wire.raft import RaftPeer, Suffrage

log = logging.getLogger("proconsul.server.autopilot")

HEALTH_S = 2.0
"""The pause between two health checks of the servers. Each server has half of it to answer."""
AFTER_HEARTBEATS_S = 0.02
"""The servers are asked this long after a round of heartbeats. Just before a round, a short delay would make
idle followers seem unhealthy."""
ROUND_S = 10.0
"""The pause between two searches for dead servers. A server unknown to gossip is kept for this time."""
CHANGE_S = 10.0
SERVERS_MIN = 3
"""With fewer voters, the loss of one server stops the cluster. New servers then get their votes immediately.
Failed servers are not removed, since that would only keep them out when they come back."""
_NEVER = "never"


class Autopilot:
    """Call `run` while this server leads."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        views: RaftViews,
        gossip: ServerGossip,
        connections: ConnectionPool,
    ) -> None:
        self._context = context
        self._raft = raft
        self._views = views
        self._gossip = gossip
        self._connections = connections
        self.health = ap.OperatorHealthReply()
        """The result of the last health check."""
        self._stale_since: dict[str, float] = {}
        self._observing = asyncio.Lock()
        self._observed_at = -math.inf

    async def run(self) -> None:
        """Checks, promotes and removes servers until cancelled."""
        self._stale_since = {}
        self.health = ap.OperatorHealthReply()
        try:
            await self._run()
        finally:
            self.health = ap.OperatorHealthReply()

    async def _run(self) -> None:
        clock = asyncio.get_running_loop().time
        next_prune = clock() + ROUND_S
        while True:
            started = clock()
            config = self._context.store.autopilot().value
            if config is not None:
                try:
                    await self.look(config)
                    promoted = await self.promote(config)
                    await self.demote()
                    await self._hand_over_as_replica()
                    if promoted or started >= next_prune:
                        next_prune = started + ROUND_S
                        await self.prune(config)
                except (ProconsulError, TimeoutError) as error:
                    log.warning("autopilot: %s", error)
            rests_until = started + ROUND_S / 2  # Each interval of the metrics needs the gauges.
            while self._is_alone() and self.health.healthy and clock() < rests_until:
                await next_poll(HEALTH_S / 2)
            heartbeats_at = next_heartbeats(max(started + HEALTH_S - SILENCE_S, clock()))
            await asyncio.sleep(heartbeats_at + AFTER_HEARTBEATS_S - clock())

    def _is_alone(self) -> bool:
        """A single server has nobody to promote, so it checks itself only for the metrics or on request."""
        return len(self._raft.configuration()[0].servers) == 1

    # -- health

    async def observe(self) -> None:
        """Keeps the health and its metrics current while this server does not lead, until cancelled."""
        while True:
            await next_poll(ROUND_S)
            if not self._context.is_leader:
                await self.current_health()

    async def current_health(self) -> ap.OperatorHealthReply:
        """Returns `health`. A single server checks it first, and so does a follower unless it is recent."""
        if self._context.is_leader:
            if self._is_alone() and (config := self._context.store.autopilot().value):
                await self.look(config)
        else:
            async with self._observing:
                config = self._context.store.autopilot().value
                now = asyncio.get_running_loop().time()
                if now >= self._observed_at + HEALTH_S:
                    silent_s = self._raft.last_contact_s or 0.0
                    await asyncio.sleep(SILENCE_S - silent_s + AFTER_HEARTBEATS_S)
                    await self.look(config or self._context.config.autopilot.as_row())
                    self._observed_at = now
        return self.health

    async def look(self, config: AutopilotConfig) -> None:
        """Asks Raft's servers how long their logs are, and updates `health`."""
        raft = self._raft
        views = self._views
        metrics = self._context.metrics
        members = self._members({peer.id for peer in raft.configuration()[0].servers})
        # Read this first. Writes that come while the servers answer must not make them look late.
        last_index = raft.last_index
        last_term = views.log_position().last_term
        stats = await self._query(
            [meta for member, meta in members.values() if member.status is not MemberStatus.FAILED]
        )
        now_ns = self._context.unix_ns()
        leader = views.leader_address()
        if not self._context.is_leader:
            # Without the end of the leader's log, no server counts as healthy.
            peers = raft.configuration()[0].servers
            end = next((stats.get(peer.id) for peer in peers if peer.address == leader), None)
            last_index, last_term = (end.last_index, end.last_term) if end else (0, -1)
        rows: list[ap.ServerHealth] = []
        for peer in raft.configuration()[0].servers:
            row = _row(peer, leader, members.get(peer.id), stats.get(peer.id))
            healthy = peer.id in stats and ap.is_healthy(row, last_term, last_index, config)
            since = row.raw_stable_since
            if peer.id in stats:
                since = ap.stable_since(healthy, self.health.of(peer.id), now_ns)
            rows.append(replace(row, healthy=healthy, raw_stable_since=since))
        self.health = ap.summary(rows)
        metrics.gauge("consul.autopilot.failure_tolerance", self.health.failure_tolerance)
        metrics.gauge("consul.autopilot.healthy", int(self.health.healthy))

    async def _query(self, servers: list[ServerMeta]) -> dict[str, RaftStats]:
        """Returns the responses to `Status.RaftStats` that came in time, by server ID."""
        deadline = asyncio.get_running_loop().time() + HEALTH_S / 2
        found: dict[str, RaftStats] = {}

        async def query(meta: ServerMeta) -> None:
            try:
                found[meta.id] = await self._stats(meta, deadline)
            except (ProconsulError, TimeoutError) as error:
                level = logging.WARNING if self._context.is_leader else logging.DEBUG
                log.log(level, "error getting server health from %s: %s", meta.name, error)

        async with TaskScope("autopilot") as scope:
            if tasks := [scope.spawn(meta.name, throttle(query(meta))) for meta in servers]:
                await asyncio.wait(tasks)
        return found

    async def _stats(self, meta: ServerMeta, deadline: float) -> RaftStats:
        if meta.id == self._context.config.identity.node_id:
            return self._views.log_position()
        response = await self._connections.rpc(
            meta.destination, "Status.RaftStats", b"\x80", deadline
        )
        return decode(response, RaftStats)

    def _members(self, ids: set[str] | None = None) -> dict[str, tuple[Member, ServerMeta]]:
        """Returns the verified servers that have not left, by ID; only those with `ids`, if given."""
        members = self._gossip.verified_lan.members()
        if ids is not None:
            wanted = {server_id.lower() for server_id in ids}
            members = [member for member in members if member.tags.get("id", "").lower() in wanted]
        return {
            meta.id: (member, meta)
            for member, meta in servers_of(members)
            if member.status is not MemberStatus.LEFT
        }

    # -- votes

    async def promote(self, config: AutopilotConfig) -> bool:
        """Gives votes to servers that have been healthy for long enough. Returns True if one got a vote."""
        promoted = False
        for peer in self._raft.configuration()[0].servers:
            promoted = await self._promote(peer.id, config) or promoted
            await asyncio.sleep(0)  # most need no change, and then nothing suspends
        return promoted

    async def _promote(self, server_id: str, config: AutopilotConfig) -> bool:
        """Looks at the current members, so that a server that has left meanwhile does not come back."""
        configuration, index = self._raft.configuration()
        peer = next((peer for peer in configuration.servers if peer.id == server_id), None)
        if peer is None or peer.suffrage is Suffrage.VOTER:
            return False
        health = self.health.of(server_id)
        voters = sum(peer.suffrage is Suffrage.VOTER for peer in configuration.servers)
        soon = voters < SERVERS_MIN and health is not None and health.healthy
        if not soon and not ap.is_stable(health, self._context.unix_ns(), config):
            return False
        known = self._members({server_id}).get(server_id)
        if known is None or known[1].non_voter or not may_vote(known[1]):
            return False
        log.info("Promoting server to voter: id=%s address=%s", peer.id, peer.address)
        await self._raft.add_voter(peer.id, peer.address, self._deadline(), index)
        return True

    async def demote(self) -> None:
        """Takes the vote from one server that has returned as a read replica, or with an unknown version.

        This waits while the other voters have no healthy majority.
        """
        configuration, index = self._raft.configuration()
        voters = {peer.id for peer in configuration.servers if peer.suffrage is Suffrage.VOTER}
        healthy = {row.id for row in self.health.servers or () if row.healthy}
        members = self._members(voters - {self._context.config.identity.node_id})
        for _, server in members.values():
            others = voters - {server.id}
            loses_vote = not may_vote(server) or self._is_proven_replica(server)
            if loses_vote and 2 * len(others & healthy) > len(others):
                log.warning(
                    "Demoting server to non-voter: name=%s version=%s", server.name, server.build
                )
                await self._raft.demote_voter(server.id, self._deadline(), index)
                return

    def _is_proven_replica(self, server: ServerMeta) -> bool:
        """The tags of a server that does not describe itself come from gossip, and could be forged."""
        return server.non_voter and any(
            row.meta.id == server.id and row.describes_itself
            for row in self._gossip.verified_lan.servers()
        )

    async def _hand_over_as_replica(self) -> None:
        """A read replica that still has its vote leads only until an ordinary voter is healthy."""
        rows = self.health.servers or ()
        successors = [row.id for row in rows if row.voter and row.healthy and not row.read_replica]
        if successors and any(row.leader and row.read_replica for row in rows):
            await self._raft.leadership_transfer(
                self._deadline(), self._context.rng.choice(successors)
            )

    # -- dead servers

    async def prune(self, config: AutopilotConfig) -> None:
        """Makes failed servers leave, and removes servers from Raft that gossip does not know."""
        if not config.cleanup_dead_servers:
            return
        peers = self._raft.configuration()[0].servers
        failed, nonvoters = self._failed(peers)
        for member in nonvoters:
            await self._force_leave(member)
        unknown = self._stale(peers)
        stale = [peer for peer in unknown if peer.suffrage is Suffrage.VOTER]
        await self._remove_stale([peer for peer in unknown if peer not in stale])
        dead = len(failed) + len(stale)
        voters = sum(peer.suffrage is Suffrage.VOTER for peer in peers)
        if not dead:
            return
        if refusal := ap.removal_refusal(voters, dead, max(config.min_quorum, SERVERS_MIN)):
            log.debug("Failed to remove dead servers: error=%s", refusal)
            if not (stale and self._knows_all_listed_servers()):
                return
            failed = []
        for member in failed:
            await self._force_leave(member)
        await self._remove_stale(stale)

    async def _remove_stale(self, peers: list[RaftPeer]) -> None:
        for peer in peers:
            if await self._gossip.verified_lan.responds(peer):
                continue
            log.info("Attempting removal of stale server: id=%s address=%s", peer.id, peer.address)
            await self._raft.remove_server(peer.id, self._deadline())

    def _knows_all_listed_servers(self) -> bool:
        """If True, any other peer of Raft was revoked or replaced, and can never vote again."""
        record = self._context.membership.current
        known = {meta.node.lower() for _, meta in self._members().values()}
        listed = {
            machine.node
            for machine in record.members(self._context.datacenter)
            if machine.is_server
        }
        return bool(record.machines) and listed <= known

    def _failed(self, peers: tuple[RaftPeer, ...]) -> tuple[list[Member], list[Member]]:
        """Returns the failed members in two lists: voters, and servers without a vote."""
        nonvoters = {peer.id for peer in peers if peer.suffrage is not Suffrage.VOTER}
        servers = self._members().values()
        replicas = {meta.id for _, meta in servers if meta.non_voter}
        nonvoters |= replicas - {peer.id for peer in peers}
        failed = [row for row in servers if row[0].status is MemberStatus.FAILED]
        return (
            [member for member, meta in failed if meta.id not in nonvoters],
            [member for member, meta in failed if meta.id in nonvoters],
        )

    def _stale(self, peers: tuple[RaftPeer, ...]) -> list[RaftPeer]:
        """Returns the servers that gossip has not known for `ROUND_S` seconds.

        If all servers restart together, one of them may lead before it has found the others. A server that
        gossips but cannot be verified, perhaps because its certificate has expired, is kept too.
        """
        hints = [row for row in self._gossip.lan.members() if row.status is MemberStatus.ALIVE]
        known = list(filter(None, map(server_of, hints + self._gossip.verified_lan.members())))
        ids = {meta.id for meta in known}
        addresses = {host_port(meta.address) for meta in known}
        unknown = [peer for peer in peers if peer.id not in ids and peer.address not in addresses]
        now = asyncio.get_running_loop().time()
        self._stale_since = {p.id: self._stale_since.get(p.id, now) for p in unknown}
        return [p for p in unknown if now - self._stale_since[p.id] >= ROUND_S]

    async def _force_leave(self, member: Member) -> None:
        gossip = self._gossip
        log.info("Attempting removal of failed server node: name=%s", member.name)
        await gossip.lan.force_leave(member.name)
        if gossip.wan is not None:
            await gossip.wan.force_leave(f"{member.name}.{self._context.datacenter}")

    @staticmethod
    def _deadline() -> float:
        return asyncio.get_running_loop().time() + CHANGE_S


def _row(
    peer: RaftPeer,
    leader: str,
    known: tuple[Member, ServerMeta] | None,
    stats: RaftStats | None,
) -> ap.ServerHealth:
    row = ap.ServerHealth(
        id=peer.id,
        address=peer.address,
        leader=peer.address == leader,
        voter=peer.suffrage is Suffrage.VOTER,
    )
    if known is not None:
        member, meta = known
        row = replace(
            row,
            name=member.name,
            serf_status=int(member.status),
            version=meta.build,
            read_replica=meta.non_voter or UNSET,
        )
    if known is None or stats is None:
        return row
    contact_ns = ap.NEVER_NS
    if stats.last_contact != _NEVER:
        try:
            contact_ns = parse_duration_ns(stats.last_contact)
        except ValueError as error:
            log.warning("error parsing last_contact of %s: %s", peer.id, error)
    return replace(
        row, last_contact_ns=contact_ns, last_term=stats.last_term, last_index=stats.last_index
    )
