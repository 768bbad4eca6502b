"""The first stage of a server: its disk, its state, Raft, and the context that all other parts get."""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import BinaryIO

from proconsul.app.build import raft_config
from proconsul.app.server_parts.cycles import Cycles
from proconsul.cluster.router import Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.cluster.versions import may_vote
from proconsul.domain.operator.lineage import Lineage
from proconsul.federation.primary.fence import WriteFence
from proconsul.net.stream import PushStream
from proconsul.net.tls_config import TlsContexts
from proconsul.raft.node import NodeConfig, RaftNode
from proconsul.raft.recovery import has_state
from proconsul.raft.snapshots import FileSnapshotStore, MemorySnapshotStore
from proconsul.raft.store import LmdbStore, MemoryStore, RaftStore
from proconsul.raft.transport import Transport as RaftTransport
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.runtime.loops import LoopThread
from proconsul.runtime.scheduler import start_steps
from proconsul.runtime.scope import TaskScope
from proconsul.server.capabilities.replicas import ReplicaTracker
from proconsul.server.capabilities.snapshot_forms import rewritten_for
from proconsul.server.config import ServerConfig
from proconsul.server.context import ServerContext
from proconsul.server.fsm import RaftFsm
from proconsul.server.health.readiness import Readiness
from proconsul.server.lifecycle.takeover import raft_directory
from proconsul.server.operator import peers_file
from proconsul.server.standing.disk import set_aside_if_marked
from proconsul.server.standing.poll import ServerPoll
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port, parse_host_port
from proconsul.util.errors import ConfigError


class ConsensusParts:
    """Opens the Raft log, but starts nothing. Raises `ProconsulError`, `OSError`."""

    def __init__(
        self,
        config: ServerConfig,
        metrics: Metrics,
        cycles: Cycles,
        fail: Callable[[Exception], None],
    ) -> None:
        identity = config.identity
        self.fail = fail
        """Reports an error after which the server has to stop."""
        self.scope = TaskScope("server")
        self.protocols = LoopThread("protocols")
        """The event loop of Raft, gossip and the RPC port, in a thread of its own. No request delays them."""
        self.tls = _tls_contexts(config)
        self.direct = DirectDialer(self.tls, identity.domain, config.addresses.rpc_bind[0])
        self.router = Router(identity.datacenter, random.Random())
        fsm = RaftFsm(metrics)
        fsm.store.wake_by(partial(start_steps, internal=True))
        self.disk = RaftDisk(config.state_dir)
        self.raft = self._raft_node(config, metrics, fsm, cycles)
        self.readiness = Readiness(self.raft, lambda: cycles.forwarder.get().leader_changed())
        replicas = ReplicaTracker(
            identity=identity,
            raft=self.raft,
            store=fsm.store,
            router=self.router,
            servers_for=lambda peers: cycles.gossip.get().servers_for(peers),
            is_branch=lambda: self.context.is_branch,
            lan_members=lambda: cycles.gossip.get().verified_lan.members(),  # noqa: PLW0108 - built later
        )
        self.context = ServerContext(
            config=config,
            metrics=metrics,
            store=fsm.store,
            raft=self.raft,
            readiness=self.readiness,
            scope=self.scope,
            call=cycles.call,
            call_datacenter=cycles.call_datacenter,
            replicas=replicas,
            fence=WriteFence,
        )

    def _raft_node(
        self, config: ServerConfig, metrics: Metrics, fsm: RaftFsm, cycles: Cycles
    ) -> RaftNode:
        peers = _RaftPeers(config.identity.datacenter, self.router, self.direct)
        events = cycles.events
        return RaftNode(
            config=NodeConfig(
                config.identity.node_id,
                host_port(config.addresses.rpc_advertise),
                raft_config(config.raft),
                peers.may_elect,
                peers.adapt_snapshot,
            ),
            fsm=fsm,
            transport=RaftTransport(peers.open_stream),
            store=self.disk.store,
            snapshots=self.disk.snapshots,
            on_leadership=lambda is_leader: events.get().leadership_changed(is_leader),
            on_leader=lambda server_id, address: events.get().leader_changed(server_id, address),
            on_failure=self.fail,
            on_fork=lambda index: events.get().forked(index),
            on_contact=lambda address: events.get().contacted(address),
            metrics=metrics,
            own=self.protocols,
        )


class RaftDisk:
    """Raft's log and snapshots. They are kept in memory if there is no data directory."""

    def __init__(self, data_dir: Path | None) -> None:
        directory = raft_directory(data_dir) if data_dir else None
        if directory is not None:
            set_aside_if_marked(directory)
        self.directory = directory
        self.store: RaftStore = LmdbStore(directory) if directory else MemoryStore()
        self.snapshots = FileSnapshotStore(directory) if directory else MemorySnapshotStore()

    async def prepare(self, known: Lineage, own_id: str, poll: ServerPoll) -> bool:
        """Obeys or refuses `peers.json`, and returns True if there is any state."""
        if self.directory is None:
            return False
        files = self.directory, self.store, self.snapshots
        await peers_file.refuse_if_needless(*files, own_id, poll)
        await asyncio.to_thread(peers_file.obey, *files, known)
        return await asyncio.to_thread(has_state, self.store, self.snapshots)


class _RaftPeers:
    """Gives Raft what the router knows about the servers of this datacenter."""

    def __init__(self, datacenter: str, router: Router, direct: DirectDialer) -> None:
        self._datacenter = datacenter
        self._router = router
        self._direct = direct

    def may_elect(self, address: str) -> bool:
        """Returns False if all known servers at this address must not lead."""
        servers = self._router.servers(self._datacenter)
        candidates = [server for server in servers if host_port(server.address) == address]
        return not candidates or any(map(may_vote, candidates))

    def adapt_snapshot(self, server_id: str, state: BinaryIO) -> BinaryIO:
        """Returns the form of a snapshot that this server must install. It blocks."""
        known = self._known(server_id)
        return rewritten_for(known.release, state) if known else state

    def _known(self, server_id: str | None) -> ServerMeta | None:
        return next((s for s in self._router.servers(self._datacenter) if s.id == server_id), None)

    async def open_stream(self, server_id: str | None, address: str, deadline: float) -> PushStream:
        # The router has the verified address. Raft learns it only from a leader, and perhaps nobody can be
        # elected without this very server.
        known = self._known(server_id)
        to = Destination(self._datacenter, "", known.address if known else parse_host_port(address))
        if server_id is None:
            # Handshakes would delay those by which a live leader reconnects before its lease ends.
            return await self._direct.connect(to, deadline)
        return await self._direct.dial(to, Purpose.RAFT, deadline)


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
