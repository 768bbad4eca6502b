"""A Consul server: gossip, Raft, RPC and the federation, composed and supervised.

`Server` connects the parts, and starts and stops them. The subsystems answer its calls and run the routines
of the leader. They get a `ServerContext`.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from proconsul.app.build import raft_config
from proconsul.app.subsystems import subsystems
from proconsul.cluster import membership_file
from proconsul.cluster.router import Router
from proconsul.cluster.server_members import server_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.cluster.versions import may_vote
from proconsul.domain.federation.generations import latest_lineage
from proconsul.domain.operator.lineage import Lineage
from proconsul.federation.membership.enforcement import admit_by, keep_out
from proconsul.federation.membership.exchange import MembershipExchange
from proconsul.federation.membership.recovery import RecoveryGate
from proconsul.federation.membership.restore import amendment
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.federation.primary.fence import WriteFence
from proconsul.federation.states.anti_entropy import FederationStateAntiEntropy
from proconsul.federation.status.reporter import StatusReporter
from proconsul.federation.transport.gateway_federation import Federation
from proconsul.gossip.core.serf import MemberEvent, MemberEventKind
from proconsul.gossip.pool import PoolEvent
from proconsul.net.tls_config import TlsContexts
from proconsul.peering.restore import peering_amendment
from proconsul.peering.status.reporter import PeeringReporter
from proconsul.peering.streams import PeeringStreams
from proconsul.peering.tracker import StreamTracker
from proconsul.raft.node import NodeConfig, RaftNode
from proconsul.raft.recovery import has_state
from proconsul.raft.snapshots import FileSnapshotStore, MemorySnapshotStore
from proconsul.raft.store import LmdbStore, MemoryStore, RaftStore
from proconsul.raft.transport import Transport as RaftTransport
from proconsul.reads.tags import ConditionalReads
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.table import EndpointTable, Method, RequestT, ResponseT
from proconsul.runtime.loops import LoopThread
from proconsul.runtime.scheduler import start_steps
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.server import departure, lost_state
from proconsul.server.acl.source import resolver, store_source
from proconsul.server.bootstrap import Bootstrapper, bootstrap_alone
from proconsul.server.config import ServerConfig
from proconsul.server.context import ServerContext
from proconsul.server.downgrade import snapshot_at_first_use, snapshot_before_stop
from proconsul.server.fsm import RaftFsm
from proconsul.server.integrity.comparison import ReplicaComparison
from proconsul.server.leader import LeaderRoutines, ServerLeadership
from proconsul.server.network import ServerNetwork
from proconsul.server.operator import peers_file
from proconsul.server.operator.admission import QuorumGuard
from proconsul.server.operator.recovery_requests import serve_recovery_requests
from proconsul.server.operator.snapshots import Snapshots
from proconsul.server.operator.status import RaftViews
from proconsul.server.port import ServerPort
from proconsul.server.readiness import Readiness
from proconsul.server.replicas import ReplicaTracker
from proconsul.server.routes import ServerRoutes
from proconsul.server.scheduled_snapshots.schedule import ScheduledSnapshots
from proconsul.server.standing import overview
from proconsul.server.standing.disk import set_aside_if_marked
from proconsul.server.standing.keeper import Standing
from proconsul.server.standing.poll import ServerPoll
from proconsul.server.streaming.publisher import EventPublisher
from proconsul.server.subsystem import replicators_of
from proconsul.server.takeover import Takeover, pending_digest, raft_directory
from proconsul.server.usage_metrics import measure_usage
from proconsul.state.amendment import Amendment
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.timing import Saturation
from proconsul.util.address import host_port, parse_host_port
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.wire.raft import Suffrage

if TYPE_CHECKING:
    from proconsul.audit.calls import RpcAudit
    from proconsul.net.stream import PushStream
    from proconsul.peering.acceptor import Acceptor
    from proconsul.rpc.grpc.service import GrpcMethod

log = logging.getLogger("proconsul.server")

MEASURE_S = 5.0
_LEADER_GAUGES = (
    "consul.autopilot",
    "consul.leader",
    "consul.federation.replication",
    "consul.session_ttl",
)
"""These are dropped when leadership changes, because old values would mislead alerts."""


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
        self._on_member_event = on_member_event
        self._on_failure = on_failure
        identity = config.identity
        self._scope = TaskScope("server")
        self._protocols = LoopThread("protocols")
        """The event loop of Raft, gossip and the RPC port, in a thread of its own. No request delays them."""
        self.tls = _tls_contexts(config)
        self._direct = DirectDialer(self.tls, identity.domain, config.addresses.rpc_bind[0])
        self.router = Router(identity.datacenter, random.Random())

        fsm = RaftFsm(metrics)
        self.store = fsm.store
        self.store.wake_by(partial(start_steps, internal=True))
        self._prepare_disk: Callable[[Lineage], bool] = lambda _known: False
        """Obeys `peers.json`, and returns True if there is any state. It blocks."""
        directory = raft_directory(config.state_dir) if config.state_dir else None
        if directory is not None:
            set_aside_if_marked(directory)
        self.raft = self._raft_node(fsm, directory)
        self.readiness = Readiness(self.raft, self._became_whole)
        replicas = ReplicaTracker(
            identity,
            self.raft,
            self.store,
            self.router,
            lambda peers: self.network.gossip.servers_for(peers),  # noqa: PLW0108 - it is made below
        )
        self.context = ServerContext(
            config,
            metrics,
            self.store,
            self.raft,
            self.readiness,
            self._scope,
            self.call,
            self.call_datacenter,
            replicas,
            WriteFence,
        )
        self.federation: Federation | None = None
        """The route through mesh gateways; None if servers reach each other directly."""
        if config.federates_through_gateways and self.tls is not None:
            self.federation = Federation(
                self.context, self.tls, self._direct, lambda: self.network.gossip
            )
        network = self.network = ServerNetwork(
            self.context,
            self._protocols,
            self.router,
            self._direct,
            self.federation,
            self._member_event,
            self._verified_event,
        )
        self.lan = network.gossip.lan
        self.wan = network.gossip.wan
        self._poll = poll = ServerPoll(config, network)
        self.standing = Standing(
            self.context, self.raft, poll, directory, self._fail, network.gossip.set_cluster
        )
        self._bootstrapper = Bootstrapper(
            identity,
            config.bootstrap_expect,
            self.raft,
            self.standing.bootstrap,
            network.connections,
            network.gossip.lan_servers,
            lambda: network.gossip.verified_lan.is_settled,
            self._scope,
            partial(lost_state.has_had_leader, self.context),
        )

        self.acl = resolver(self.context)
        self.publisher = EventPublisher(self.store, self.acl, self.readiness.has_caught_up)
        self.routes = ServerRoutes(
            self.context, self.raft, self.readiness, network, self.acl, self._scope
        )
        self._guard = QuorumGuard(self.context, self.raft, network.gossip.servers_for)
        self.views = RaftViews(
            self.raft,
            network.gossip.servers_for,
            self._guard.declines_vote,
            lambda: self.readiness.stall.duration_s,
        )
        self.gateway_publisher = FederationStateAntiEntropy(self.context)
        self.leadership = ServerLeadership(self._scope, self.readiness, self._leader_routines)
        self.peer_streams = StreamTracker()
        self.peer_sessions = PeeringStreams(self.context, self.peer_streams)
        self.role_exchange = RoleExchange(self.context, network, self.routes)
        self.membership_exchange = MembershipExchange(
            self.context,
            self.router,
            self.routes,
            self.federation.dialer.for_probes() if self.federation else self._direct,
            self.role_exchange,
            self.wan.keyring if self.wan else None,
        )
        self.peering_reporter = PeeringReporter(
            self.context, self.peer_streams, self.routes, network.router
        )
        self.status_reporter = StatusReporter(
            self.context,
            network,
            self.routes,
            self.tls,
            self.federation,
            self.gateway_publisher,
            self.membership_exchange.with_other_gossip_key,
            lambda: replicators_of(self.subsystems),
            self.standing,
        )
        self.snapshots = Snapshots(
            self.context,
            self.raft,
            self.routes,
            self.leadership,
            network.dialer,
            self._amendments,
        )
        self.scheduled_snapshots = ScheduledSnapshots(self.context, self.raft, self.snapshots)
        self.recovery_gate = RecoveryGate(self.context, self.lan, self.membership_exchange)
        self.comparison = ReplicaComparison(
            self.context, self.raft, self.readiness, network, self.standing
        )
        self.subsystems = subsystems(self)
        self._forwarder = self._make_forwarder()
        self._forwarder.gate = self.recovery_gate.check if config.agent_ca.enabled else None
        self.try_call = self._forwarder.try_call
        self.still_holds = self._forwarder.still_holds
        self.conditional_reads = ConditionalReads(
            self._forwarder,
            self.routes.request_limits,
            self.context.consistent_read,
            self._scope,
            self.context.metrics,
        )
        self.context.membership.on_promotion = self._primary_changed
        self.port = ServerPort(
            self.context,
            self._protocols,
            self.tls,
            self._forwarder,
            self.conditional_reads,
            self.raft,
            self.snapshots,
            self.federation,
            self.routes,
            self.publisher,
            self.membership_exchange.serve,
            self._peering_methods,
        )

    # -- composition -----------------------------------------------------------------------

    def audit_with(self, audit: RpcAudit) -> None:
        """Records the requests that arrive on the server port. Call it before `start`."""
        self.context.audit = audit
        self._forwarder.interceptor = audit.intercept

    @property
    def forwarder(self) -> Forwarder:
        """Receives all RPCs of this server."""
        return self._forwarder

    def _make_forwarder(self) -> Forwarder:
        config = self.config
        identity = self.config.identity
        return Forwarder(
            ForwardConfig(
                identity.datacenter,
                identity.primary_datacenter,
                config.performance.rpc_hold_timeout_s,
                config.acl.enabled,
                config.limits.rpc_max_conns_per_client,
                self.context.blocking_limits,
                identity.domain.rstrip(".") if config.verifies_calling_servers else "",
            ),
            self.routes,
            EndpointTable(
                self.context.shared_writes.guard(endpoint)
                for subsystem in self.subsystems
                for endpoint in subsystem.endpoints
            ),
            self.metrics,
            self.context.rng,
            self.acl.watches,
            self.routes.check_write,
            self.acl.accessor,
            self.context.shield,
        )

    async def peer_acceptor(self) -> Acceptor:
        """Returns the methods that peers call. It loads protobuf."""
        await load("proconsul.peering.acceptor")
        from proconsul.peering.acceptor import Acceptor

        return Acceptor(self.peer_sessions, self.routes.leader, self._direct)

    async def _peering_methods(self) -> list[GrpcMethod]:
        return [(await self.peer_acceptor()).exchange_method()]

    def _amendments(self) -> Iterator[Amendment | None]:
        # The order matters: the first two recognise our own snapshots by the rows that later ones replace.
        yield peering_amendment(self.store, self.context.unix_ns())
        if self.config.connect.enabled:
            from proconsul.mesh.ca.restore import mesh_amendment  # it loads the X.509 library

            yield mesh_amendment(self.context)
        yield amendment(self.context)

    def _leader_routines(self) -> LeaderRoutines:
        return LeaderRoutines(
            self.context, self.raft, self.network.gossip, self.readiness, self.subsystems
        )

    def _raft_node(self, fsm: RaftFsm, directory: Path | None) -> RaftNode:
        config = self.config
        store = LmdbStore(directory) if directory else MemoryStore()
        snapshots = FileSnapshotStore(directory) if directory else MemorySnapshotStore()
        if directory is not None:
            self._prepare_disk = partial(_prepare_disk, directory, store, snapshots)
        return RaftNode(
            NodeConfig(
                config.identity.node_id,
                host_port(config.addresses.rpc_advertise),
                raft_config(config.raft),
                self._may_elect,
            ),
            fsm,
            RaftTransport(self._open_raft_stream),
            store,
            snapshots,
            on_leadership=self._leadership_changed,
            on_leader=self._leader_changed,
            on_failure=self._fail,
            on_fork=self._forked,
            on_contact=lambda address: self.standing.look_again(address),  # noqa: PLW0108 - it is made later
            metrics=self.metrics,
            own=self._protocols,
        )

    def _may_elect(self, address: str) -> bool:
        """Returns False if all known servers at this address must not lead."""
        servers = self.router.servers(self.config.identity.datacenter)
        candidates = [server for server in servers if host_port(server.address) == address]
        return not candidates or any(map(may_vote, candidates))

    async def _open_raft_stream(self, server_id: str, address: str, deadline: float) -> PushStream:
        # The router has the verified address. Raft learns it only from a leader, and perhaps nobody can be
        # elected without this very server.
        datacenter = self.config.identity.datacenter
        known = next((s for s in self.router.servers(datacenter) if s.id == server_id), None)
        to = Destination(datacenter, "", known.address if known else parse_host_port(address))
        return await self._direct.dial(to, Purpose.RAFT, deadline)

    # -- life ------------------------------------------------------------------------------

    async def start(self) -> None:
        """Binds all ports, loads the state and joins the cluster. Raises `ProconsulError`, `OSError`."""
        data_dir = self.config.state_dir
        digest = await asyncio.to_thread(pending_digest, data_dir) if data_dir else ""
        takeover = Takeover(self.config, self.raft, self.network) if digest else None
        membership = self.context.membership
        membership.on_change = partial(admit_by, self.context, self.port, self.tls)
        if data_dir and self.config.agent_ca.enabled:
            membership.learn(await asyncio.to_thread(membership_file.read, data_dir))
            _ = self._scope.supervise("membership-file", partial(membership.keep_file, data_dir))
        await self.port.start()
        known = latest_lineage(membership.current, self.context.datacenter)
        has_log = await asyncio.to_thread(self._prepare_disk, known)
        await self.standing.load(has_state=has_log and takeover is None)
        await self.raft.start()
        begin = partial(lost_state.begin_alone, self.context, self.standing, self._scope)
        await bootstrap_alone(self.config, self.raft, begin, self._scope)
        await self.network.start(self._scope)
        if self.federation is not None:
            self.federation.start(self._scope, self.network.connections, self.port.limiter)
        _ = self._scope.supervise("membership", membership.follow_log)
        _ = self._scope.supervise("membership-exchange", self.membership_exchange.run)
        if takeover is None:
            self._keep_standing()
        else:
            _ = self._scope.spawn("takeover", self._take_over(takeover, digest))
        _ = self._scope.spawn("quorum", self._leave_if_refused())
        _ = self._scope.supervise("guards", partial(snapshot_at_first_use, self.store, self.raft))
        _ = self._scope.supervise("stall", partial(self.readiness.stall.run, self._stall_changed))
        _ = self._scope.supervise("peers", partial(self.network.gossip.look_for_peers, self.raft))
        _ = self._scope.supervise("metrics", self._measure)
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
            arguments = raft_directory(data_dir), self.standing, self._poll, self._fail
            _ = self._scope.supervise("recovery", partial(serve_recovery_requests, *arguments))

    def _fail(self, error: Exception) -> None:
        if self._on_failure is not None:
            self._on_failure(error)

    async def _take_over(self, takeover: Takeover, digest: str) -> None:
        try:
            await takeover.run(digest, self._keep_standing, self._guard.declines_vote)
        except (ProconsulError, OSError) as error:
            self._fail(error)

    async def _leave_if_refused(self) -> None:
        reason = await self._guard.until_refused()
        await self.leave()
        self._fail(ProconsulError(reason))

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
            await asyncio.sleep(MEASURE_S)

    async def leave(self) -> None:
        """Leaves Raft and both gossip pools, in the order that keeps the quorum."""
        await departure.leave(self.config, self.raft, self.network.gossip, self.routes)

    async def aclose(self) -> None:
        """Hands leadership over, then stops everything immediately. May be called twice."""
        if self._protocols.has_ended:
            return
        self.leadership.end()
        await departure.hand_over(self.raft)
        await self._scope.aclose()
        await self.port.aclose()
        await self.context.shield.aclose()
        await self.network.aclose()
        await snapshot_before_stop(self.store, self.raft)
        await self.raft.aclose()
        await self._protocols.stop()

    # -- events of Raft and gossip -----------------------------------------------------------

    def _leadership_changed(self, is_leader: bool) -> None:
        self.metrics.gauge("consul.server.isLeader", int(is_leader))
        self.metrics.forget_gauges(_LEADER_GAUGES)
        if self.federation is not None:
            self.federation.locator.set_leader(is_leader)
        self.leadership.changed(is_leader)

    def _forked(self, index: int) -> None:
        self.standing.set_aside(
            f"its committed entries from {index} on are unknown to the leader, whose voters must have been"
            " restored from older disks"
        )

    def _leader_changed(self, server_id: str, address: str) -> None:
        self.standing.look_again()
        self._forwarder.leader_changed()
        if address:
            self.readiness.leader_appeared()
            log.info("New leader elected: id=%s address=%s", server_id, address)
            self.network.gossip.look_for_missing()

    def _primary_changed(self) -> None:
        self._forwarder.primary_datacenter = self.config.identity.primary_datacenter
        self._choose_acl_source()
        if self.federation is not None:
            self.federation.primary_changed()
        self.leadership.restart()

    def _stall_changed(self) -> None:
        self._choose_acl_source()
        if self.readiness.stall.is_behind:
            self.store.release_watchers()

    def _choose_acl_source(self) -> None:
        identity = self.config.identity
        is_behind = self.readiness.stall.is_behind
        asked = identity.datacenter if is_behind else identity.primary_datacenter
        self.acl.use(store_source(self.context), asked)

    def _became_whole(self) -> None:
        self._forwarder.leader_changed()

    def _member_event(self, is_wan: bool, event: PoolEvent) -> None:
        if isinstance(event, MemberEvent):
            self.role_exchange.hints.members_changed(event)
            if is_wan:
                self._wan_members_changed(event)
        if self._on_member_event is not None:
            self._on_member_event(is_wan, event)

    def _verified_event(self, event: MemberEvent) -> None:
        self.leadership.members_changed(event)
        is_alive = event.kind in (MemberEventKind.JOIN, MemberEventKind.UPDATE)
        if is_alive and any(map(server_of, event.members)):
            self._bootstrapper.server_joined()
            self.standing.look_again()

    def _wan_members_changed(self, event: MemberEvent) -> None:
        identity = self.config.identity
        for datacenter in {member.tags.get("dc", "") for member in event.members}:
            if event.kind is MemberEventKind.JOIN and datacenter == identity.primary_datacenter:
                self.context.primary_appeared.fire()
            has_alive = self.network.gossip.wan_index.has_alive(datacenter)
            is_lost = event.kind is MemberEventKind.FAILED and not has_alive
            if is_lost and datacenter != identity.datacenter:
                # Saves the next call the time to find out.
                error = ProconsulError("gossip reaches none of its servers")
                self.routes.outages.suspect(datacenter, error)

    # -- calls -----------------------------------------------------------------------------

    def call(
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Returns the response of the responsible server, which may be this one. Raises `ProconsulError`."""
        return self._forwarder.call(method, request)

    def call_datacenter(
        self, method: Method[RequestT, ResponseT], datacenter: str, request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Asks a server of that datacenter, even if the request names another one."""
        return self._forwarder.call_datacenter(method, datacenter, request)

    # -- what others see -------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """True if this server leads, as far as it knows."""
        return self.raft.is_leader

    @property
    def ready_for_consistent_reads(self) -> bool:
        """True if this server leads and runs all leader routines."""
        return self.readiness.is_established

    def ready_servers(self) -> list[ServerMeta]:
        """Returns the voters of this datacenter that are alive. Autopilot gives a vote after catching up."""
        voters = {
            peer.id
            for peer in self.raft.configuration()[0].servers
            if peer.suffrage is Suffrage.VOTER
        }
        members = self.network.gossip.verified_lan.servers()
        ready = (server.meta for server in members if server.is_alive and server.meta.id in voters)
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


def _prepare_disk(
    directory: Path, store: RaftStore, snapshots: FileSnapshotStore, known: Lineage
) -> bool:
    peers_file.obey(directory, store, snapshots, known)
    return has_state(store, snapshots)


def _tls_contexts(config: ServerConfig) -> TlsContexts | None:
    """Returns None if there are no certificates. Raises `ConfigError` if mesh gateways need them."""
    if config.federates_through_gateways and not config.rpc_tls.mutual_tls_capable:
        raise ConfigError(
            "connect.enable_mesh_gateway_wan_federation needs ca_file, cert_file and key_file: "
            "servers reach each other through gateways by mutual TLS alone"
        )
    return (
        TlsContexts(config.rpc_tls)
        if config.rpc_tls.has_ca or config.rpc_tls.has_certificate
        else None
    )
