"""A Consul server: gossip, Raft, RPC and the federation, composed and supervised.

`Server` builds the stages of `server_parts` in order, and starts and stops them. The subsystems answer its
calls and run the routines of the leader. They get a `ServerContext`.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from proconsul.app.server_parts.cluster import ClusterParts
from proconsul.app.server_parts.consensus import ConsensusParts
from proconsul.app.server_parts.cycles import Cycles
from proconsul.app.server_parts.dispatch import create_forwarder, create_port
from proconsul.app.server_parts.events import ServerEvents
from proconsul.app.server_parts.features import FederationParts, PeeringParts, StateParts
from proconsul.app.subsystems import subsystems
from proconsul.cluster import membership_file
from proconsul.cluster.server_meta import ServerMeta
from proconsul.diagnostics.sites.history import timeline
from proconsul.domain.federation.generations import latest_lineage
from proconsul.federation.membership.enforcement import admit_by, keep_out
from proconsul.gossip.pool import PoolEvent
from proconsul.rpc.table import Method
from proconsul.runtime.polling import next_poll
from proconsul.server import lost_state
from proconsul.server.capabilities.downgrade import (
    drain_before_stop,
    snapshot_at_first_use,
    snapshot_before_stop,
)
from proconsul.server.config import ServerConfig
from proconsul.server.leadership.usage_metrics import measure_usage
from proconsul.server.lifecycle import departure
from proconsul.server.lifecycle.bootstrap import bootstrap_alone
from proconsul.server.lifecycle.read_replica import ReadOffer, is_offering
from proconsul.server.lifecycle.takeover import (
    Takeover,
    pending_digest,
    raft_directory,
    retire_consul_log,
)
from proconsul.server.operator.recovery_requests import serve_recovery_requests
from proconsul.server.standing import overview
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.timing import Saturation
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import Suffrage
lazy from proconsul.audit.calls import RpcAudit

MEASURE_S = 5.0


class Server:
    """Call `start` first, later `leave` if the server is to leave the cluster, and `aclose` at the end."""

    def __init__(
        self,
        config: ServerConfig,
        metrics: Metrics,
        on_member_event: Callable[[bool, PoolEvent], None] | None = None,
        on_failure: Callable[[Exception], None] | None = None,
    ) -> None:
        """`on_member_event(is_wan, event)` gets every gossip event after the server has handled it.

        `on_failure` is called if the disk or the state machine fails, or if this server must not be in the
        quorum. It has to stop then.
        """
        self.config = config
        self.metrics = metrics
        cycles = Cycles()
        consensus = ConsensusParts(config, metrics, cycles, on_failure or (lambda _error: None))
        cluster = ClusterParts(consensus, cycles)
        federation = FederationParts(consensus, cluster, cycles)
        peering = PeeringParts(consensus, cluster, federation.gate)
        state = StateParts(consensus, cluster, federation.gate)

        self.subsystems = subsystems(
            consensus, cluster, federation=federation, peers=peering, state=state
        )
        cycles.subsystems.bind(self.subsystems)
        self.forwarder = create_forwarder(consensus.context, cluster, self.subsystems, federation)
        cycles.forwarder.bind(self.forwarder)
        self.port, self.conditional_reads = create_port(
            consensus, cluster, self.forwarder, federation=federation, peering=peering, state=state
        )
        self._events = ServerEvents(
            consensus,
            cluster,
            forwarder=self.forwarder,
            role_exchange=federation.role_exchange,
            on_member_event=on_member_event,
        )
        cycles.events.bind(self._events)
        consensus.context.membership.on_promotion = self._events.primary_changed

        self._consensus = consensus
        self._cluster = cluster
        self._scope = consensus.scope
        # The agent and its interfaces use these, and need not know the stages.
        self.context = consensus.context
        self.tls = consensus.tls
        self.router = consensus.router
        self.raft = consensus.raft
        self.readiness = consensus.readiness
        self.store = consensus.context.store
        self.federation = cluster.federation
        self.network = cluster.network
        self.standing = cluster.standing
        self.acl = cluster.acl
        self.routes = cluster.routes
        self.views = cluster.views
        self.leadership = cluster.leadership
        self.lan = cluster.network.gossip.lan
        self.wan = cluster.network.gossip.wan
        self.snapshots = state.snapshots
        self.scheduled_snapshots = state.scheduled_snapshots
        self.comparison = state.comparison
        self.try_call = self.forwarder.try_call
        self.still_holds = self.forwarder.still_holds
        self.federation_parts = federation
        self.peering = peering

    def audit_with(self, audit: RpcAudit) -> None:
        """Records the requests that arrive on the server port. Call it before `start`."""
        self.context.audit = audit
        self.forwarder.interceptor = audit.intercept

    async def start(self) -> None:
        """Binds all ports, loads the state and joins the cluster. Raises `ProconsulError`, `OSError`."""
        data_dir = self.config.state_dir
        digest = await asyncio.to_thread(pending_digest, data_dir) if data_dir else ""
        takeover = Takeover(self.config, self.raft, self.network) if digest else None
        if data_dir and not digest:  # An earlier takeover may have left it in place.
            await asyncio.to_thread(retire_consul_log, data_dir)
        membership = self.context.membership
        membership.on_change = partial(admit_by, self.context, self.port, self.tls)
        if data_dir and self.config.agent_ca.enabled:
            membership.learn(await asyncio.to_thread(membership_file.read, data_dir), is_news=False)
            _ = self._scope.supervise("membership-file", partial(membership.keep_file, data_dir))
        if data_dir:
            await asyncio.to_thread(timeline.convert, data_dir, self.config.identity)
        await self.port.start()
        known = latest_lineage(membership.current, self.context.datacenter)
        own_id = self.config.identity.node_id
        has_log = await self._consensus.disk.prepare(known, own_id, self._cluster.poll)
        await self.standing.load(has_state=has_log and takeover is None)
        if directory := self._consensus.disk.directory:
            remembered = self.context.replicas.remembered
            await remembered.load(directory)
            _ = self._scope.supervise("capabilities-file", partial(remembered.keep_file, directory))
        await self.raft.start()
        begin = partial(lost_state.begin_alone, self.context, self.standing, self._scope)
        await bootstrap_alone(self.config, self.raft, begin, self._scope)
        await self.network.start(self._scope)
        if self.federation is not None:
            self.federation.start(self._scope, self.network.connections, self.port.limiter)
        _ = self._scope.supervise("membership", membership.follow_log)
        _ = self._scope.supervise(
            "membership-exchange", self.federation_parts.membership_exchange.run
        )
        if takeover is None:
            self._keep_standing()
        else:
            _ = self._scope.spawn("takeover", self._take_over(takeover, digest))
        _ = self._scope.spawn("quorum", self._leave_if_refused())
        _ = self._scope.supervise("guards", partial(snapshot_at_first_use, self.store, self.raft))
        _ = self._scope.supervise(
            "stall", partial(self.readiness.stall.run, self._events.stall_changed)
        )
        _ = self._scope.supervise("peers", partial(self.network.gossip.look_for_peers, self.raft))
        _ = self._scope.supervise("metrics", self._measure)
        if self.config.read_replica:
            offer = ReadOffer(
                self.raft, self.readiness, self._cluster.poll, self.network.gossip.lan
            )
            _ = self._scope.supervise("read-replica", offer.run)
        _ = self._scope.supervise(
            "removal", partial(keep_out, self.context, self.network, self.federation)
        )
        for subsystem in self.subsystems:
            for name, loop in subsystem.loops.items():
                _ = self._scope.supervise(name, loop)
        self.leadership.begin()

    def _keep_standing(self) -> None:
        _ = self._scope.supervise("standing", self.standing.run)
        if data_dir := self.config.state_dir:
            arguments = (
                raft_directory(data_dir),
                self.standing,
                self._cluster.poll,
                self._consensus.fail,
            )
            _ = self._scope.supervise("recovery", partial(serve_recovery_requests, *arguments))

    async def _take_over(self, takeover: Takeover, digest: str) -> None:
        try:
            await takeover.run(digest, self._keep_standing, self._cluster.guard.declines_vote)
        except (ProconsulError, OSError) as error:
            self._consensus.fail(error)

    async def _leave_if_refused(self) -> None:
        reason = await self._cluster.guard.until_refused()
        await self.leave()
        self._consensus.fail(ProconsulError(reason))

    async def _measure(self) -> None:
        saturation = Saturation(self.metrics, "consul.raft.thread.fsm.saturation")
        while True:
            saturation.measure()
            if self.readiness.has_caught_up():
                measure_usage(self.context, self.network.gossip.verified_lan.members())
            self.raft.measure()
            await overview.measure(self.context, self.standing)
            self.metrics.gauge("consul.server.isLeader", int(self.is_leader))
            self.network.gossip.measure()
            self.metrics.gauge("consul.members.fenced", len(self.network.witness.fenced()))
            self.scheduled_snapshots.measure()
            await next_poll(MEASURE_S)

    async def leave(self) -> None:
        """Leaves Raft and both gossip pools, in the order that keeps the quorum."""
        await departure.leave(self.config, self.raft, self.network.gossip, self.routes)

    async def aclose(self) -> None:
        """Hands leadership over, then stops everything immediately. May be called twice."""
        if self._consensus.protocols.has_ended:
            return
        self.leadership.end()
        await departure.hand_over(self.raft)
        await self._scope.aclose()
        await drain_before_stop(self.raft)
        await self.port.aclose()
        await self.context.shield.aclose()
        await self.network.aclose()
        await snapshot_before_stop(self.store, self.raft)
        await self.raft.aclose()
        await self._consensus.protocols.stop()

    def call[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Returns the response of the responsible server, which may be this one. Raises `ProconsulError`."""
        return self.forwarder.call(method, request)

    @property
    def is_leader(self) -> bool:
        """True if this server leads, as far as it knows."""
        return self.raft.is_leader

    @property
    def ready_for_consistent_reads(self) -> bool:
        """True if this server leads and runs all leader routines."""
        return self.readiness.is_established

    def ready_servers(self) -> list[ServerMeta]:
        """Returns the living servers that have caught up: voters, and read replicas that offer reads."""
        voters = {
            peer.id
            for peer in self.raft.configuration()[0].servers
            if peer.suffrage is Suffrage.VOTER
        }
        gossip = self.network.gossip
        members = gossip.verified_lan.servers()
        alive = (server.meta for server in members if server.is_alive)
        ready = (
            server for server in alive if server.id in voters or is_offering(server, gossip.lan)
        )
        return sorted(ready, key=lambda server: server.id)

    def stats(self) -> dict[str, dict[str, str]]:
        """Returns the server's part of `consul info`."""
        stats = {
            "consul": {
                "acl": "enabled" if self.acl.settings.enabled else "disabled",
                "bootstrap": str(self.config.bootstrap).lower(),
                "known_datacenters": str(len(self.router.datacenters())),
                "leader": str(self.is_leader).lower(),
                "leader_addr": self.views.leader_address(),
                "server": "true",
            },
            "raft": self.raft.stats() | overview.stats(self.standing),
            "serf_lan": self.lan.stats(),
        }
        if self.wan is not None:
            stats["serf_wan"] = self.wan.stats()
        return stats
