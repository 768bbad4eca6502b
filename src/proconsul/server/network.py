"""How a server finds and reaches other servers: by gossip, directly or through a tunnel."""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from proconsul.cluster.copies.exchange import ClaimExchange
from proconsul.cluster.router import Router
from proconsul.gossip.core.serf import MemberEvent
from proconsul.gossip.pool import PoolEvent
from proconsul.gossip.transport import GossipTransport, SocketTransport
from proconsul.net.stream import PushStream
from proconsul.rpc.client.pings import PingTable
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination, Dialer
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.scope import TaskScope
from proconsul.server.acl.branch_view import translation_for
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.verification.verifier import Verifier
from proconsul.server.verification.witness import Witness

PING_S = 5.0


class WanTunnel(Protocol):
    """Carries RPC and gossip to servers to which there is no direct route. `app` supplies it."""

    @property
    def dialer(self) -> Dialer:
        """Opens the connections of all calls, also within this datacenter."""

    def probe_dialer(self) -> Dialer:
        """Returns a dialer with the same routes, whose failures do not count against them."""

    def wan_transport(self, plain: SocketTransport) -> GossipTransport:
        """Returns the transport of the WAN pool, which takes ownership of `plain`."""

    def reconnected(self, to: Destination) -> None:
        """Is called when a lost connection has been replaced. It must not block."""

    async def ingest_packets(self, stream: PushStream) -> None:
        """Takes over a connection to the server port that carries gossip packets."""

    async def ingest_stream(self, stream: PushStream) -> None:
        """Takes over a connection to the server port that carries a gossip stream."""


class ServerNetwork:
    """The router, the connections and the gossip pools of a server."""

    def __init__(
        self,
        context: ServerContext,
        own: EventLoop,
        router: Router,
        direct: Dialer,
        tunnel: WanTunnel | None,
        on_member_event: Callable[[bool, PoolEvent], None],
        on_verified: Callable[[MemberEvent], None],
    ) -> None:
        """`own` is the event loop of gossip. `on_member_event(is_wan, event)` sees its events.

        `on_verified` sees the changes of the verified members of this datacenter.
        """
        self._context = context
        self.router = router
        self.dialer: Dialer = tunnel.dialer if tunnel else direct
        """Opens the connections of all calls."""
        self.connections = ConnectionPool(
            self.dialer,
            context.metrics,
            batches=True,
            on_reconnected=tunnel.reconnected if tunnel else None,
            is_remote=lambda to: to.datacenter != context.datacenter,
            consul_version=router.consul_version,
            translation_for=partial(translation_for, context),
        )
        self.pings = PingTable(self.connections)
        self.gossip = ServerGossip(
            context,
            own=own,
            router=router,
            connections=self.connections,
            wan_transport=tunnel.wan_transport if tunnel else lambda plain: plain,
            verifier=Verifier(context.config, tunnel.probe_dialer() if tunnel else direct),
            on_event=on_member_event,
            on_verified=on_verified,
        )
        exchange = ClaimExchange(context.datacenter, direct, self.gossip.lan)
        self.witness = Witness(context, self.gossip.lan, self.gossip.verified_lan, exchange)

    async def start(self, scope: TaskScope) -> None:
        """Joins both gossip pools. Raises `ProconsulError`, `OSError`."""
        await self.gossip.start()
        _ = scope.supervise("flood-join", self.gossip.fill_wan_pool)
        _ = scope.supervise("listed-servers", self.gossip.listed.run)
        _ = scope.supervise("gossip-neighbors", self.gossip.distant.limit_gossip)
        _ = scope.supervise("relayed-round-trips", self.gossip.distant.follow_round_trips)
        _ = scope.supervise("router", self._rebalance)

    async def aclose(self) -> None:
        """Stops without leaving."""
        await self.gossip.shutdown()
        await self.connections.aclose()

    async def _rebalance(self) -> None:
        await self.router.rebalance_forever(
            self.connections, PING_S, self.gossip.lan.member_count, lambda: self._context.distant
        )
