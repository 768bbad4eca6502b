"""What a server does with the connections that its RPC port accepts."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from proconsul.domain.errors import NoLeaderError, PermissionDeniedError
from proconsul.net.stream import PeerCheck, PushStream
from proconsul.net.tls_config import TlsContexts
from proconsul.raft.node import RaftNode
from proconsul.reads.tags import ConditionalReads
from proconsul.rpc.batch.server import BatchStreams
from proconsul.rpc.client import insecure
from proconsul.rpc.forward import Forwarder
from proconsul.rpc.gate import CallGate
from proconsul.rpc.methods.streams import STREAM
from proconsul.rpc.server.admitted_peers import BranchOf
from proconsul.rpc.server.listener import (
    Handlers,
    ListenerConfig,
    RpcListener,
    StreamHandler,
    StreamSlot,
)
from proconsul.rpc.server.session import RpcServerSession
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX
from proconsul.runtime.loops import EventLoop, LoopThread
from proconsul.runtime.workers import load
from proconsul.server.context import ServerContext
from proconsul.server.network import WanTunnel
from proconsul.server.operator.snapshots import Snapshots
from proconsul.server.routes import ServerRoutes
from proconsul.server.streaming.publisher import EventPublisher
from proconsul.util.address import bind_hint, host_port
from proconsul.util.errors import ListenError
lazy from proconsul.rpc.grpc.service import GrpcMethod

log = logging.getLogger("proconsul.server")


class ServerPort:
    """Calls, Raft, snapshots, and gossip from other datacenters arrive at one port (8300)."""

    def __init__(
        self,
        context: ServerContext,
        own: LoopThread,
        tls: TlsContexts | None,
        forwarder: Forwarder,
        gate: CallGate,
        reads: ConditionalReads,
        raft: RaftNode,
        snapshots: Snapshots,
        tunnel: WanTunnel | None,
        routes: ServerRoutes,
        publisher: EventPublisher,
        on_membership: StreamHandler,
        feature_methods: Callable[[], Awaitable[Sequence[GrpcMethod]]],
    ) -> None:
        """`own` is the event loop on which connections are accepted. `feature_methods` are for gRPC."""
        config = context.config
        identity = context.config.identity
        self._address = config.addresses.rpc_bind
        self._own = own
        self._metrics = context.metrics
        self._forwarder = forwarder
        self._gate = gate
        self._branch_of = context.membership.branch_of
        self._feature_methods = feature_methods
        self._grpc_parts = context, routes, publisher, forwarder.dispatch
        listener_config = ListenerConfig(
            identity.datacenter,
            identity.domain,
            config.limits.rpc_handshake_timeout_s,
            config.limits.rpc_max_conns_per_client,
            insecure_tls=config.auto_encrypt.allow_tls
            or config.agent_ca.enabled
            or bool(config.auto_config.rules),
            servers_have_names=config.federates_through_gateways,
            value_bytes_max=config.limits.value_bytes_max,
        )
        handlers = Handlers(
            on_rpc=self._serve_rpc,
            on_grpc=self._serve_grpc,
            on_membership=on_membership,
            on_raft=raft.serve,
            on_snapshot=partial(self._serve_snapshot, snapshots),
            on_wan_packet=tunnel.ingest_packets if tunnel else _refuse,
            on_wan_stream=tunnel.ingest_stream if tunnel else _refuse,
            on_insecure_rpc=self._serve_insecure_rpc,
            on_enrolment=forwarder.dispatch if config.agent_ca.enabled else None,
        )
        self._listener = RpcListener(
            config=listener_config,
            handlers=handlers,
            metrics=context.metrics,
            tls=tls,
            home=EventLoop(),
        )
        self._batches = BatchStreams(
            reads.dispatch, reads.confirm, context.metrics, self._listener.shared
        )
        self.limiter = self._listener.limiter
        """Bounds the connections of each client."""

    async def start(self) -> None:
        """Begins to accept connections. Raises `ListenError` if the port is taken."""
        host, port = self._address
        try:
            await self._own.run(self._listener.start(host, port))
        except OSError as error:
            raise ListenError(
                f"ports.server: cannot listen on {host_port((host, port))} for RPC: {error.strerror}; "
                f"{bind_hint(error)} Change bind_addr or ports.server",
                self._address,
            ) from error

    def refuse(self, refusal: PeerCheck, branch_of: BranchOf, *, is_stricter: bool = True) -> None:
        """Replaces the rules by which peers are refused or confined. Stricter ones end open connections."""
        self._own.post(
            partial(self._listener.admitted.refuse, is_stricter=is_stricter), refusal, branch_of
        )

    async def aclose(self) -> None:
        """Closes the port and all its connections."""
        await self._own.run(self._listener.aclose())

    async def _serve_rpc(self, stream: PushStream) -> None:
        is_branch = bool(self._branch_of(stream.peer))
        await RpcServerSession(
            stream,
            self._forwarder.dispatch,
            self._metrics,
            REQUEST_BYTES_MAX if is_branch else LARGE_REQUEST_BYTES_MAX,
            shared=self._listener.shared,
            # By an entity tag in a batch, a branch could confirm its guess of another caller's response.
            serve_batches=None if is_branch else self._batches.serve,
        ).serve()

    async def _passes_gate(self, stream: PushStream) -> bool:
        try:
            if self._gate.is_starting:
                await self._gate.identify(STREAM.name, stream.peer)
            self._gate.receive(STREAM, stream.peer, self._branch_of(stream.peer))
        except NoLeaderError, PermissionDeniedError:
            stream.abort()
            return False
        return True

    async def _serve_snapshot(self, snapshots: Snapshots, stream: PushStream) -> None:
        if await self._passes_gate(stream):
            await snapshots.serve(stream)

    async def _serve_grpc(self, slot: StreamSlot, stream: PushStream) -> None:
        if not await self._passes_gate(stream):
            return
        # Only later versions of Consul use gRPC, so most servers never load it.
        module = await load("proconsul.server.grpc.services")
        services = module.GrpcServices(*self._grpc_parts, await self._feature_methods())
        await services.serve(stream, self._listener.shared, slot)

    async def _serve_insecure_rpc(self, stream: PushStream) -> None:
        dispatch = insecure.only_insecure(self._forwarder.dispatch)
        await RpcServerSession(
            stream=stream,
            dispatch=dispatch,
            metrics=self._metrics,
            request_bytes_max=insecure.REQUEST_BYTES_MAX,
            shared=self._listener.shared,
        ).serve()


async def _refuse(stream: PushStream) -> None:  # noqa: ASYNC124 - as all handlers
    log.error("refusing stream %r: not served here", stream.peer.alpn or "snapshot")
    stream.abort()
