"""How a server finds and reaches other servers: by gossip, directly or through mesh gateways."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from proconsul.federation.transport.gateway_federation import Federation
from proconsul.gossip.pool import PoolEvent
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Dialer
from proconsul.server.gossip import ServerGossip

if TYPE_CHECKING:
    from proconsul.cluster.router import Router
    from proconsul.cluster.server_meta import ServerMeta
    from proconsul.net.tls_config import TlsContexts
    from proconsul.rpc.client.direct_dialer import DirectDialer
    from proconsul.rpc.limits import ConnectionLimiter
    from proconsul.runtime.loops import EventLoop
    from proconsul.runtime.scope import TaskScope
    from proconsul.server.context import ServerContext

PING_S = 5.0


class ServerNetwork:
    """Router, connections, gossip pools and, if they are used, mesh gateways."""

    def __init__(
        self,
        context: ServerContext,
        own: EventLoop,
        router: Router,
        tls: TlsContexts | None,
        direct: DirectDialer,
        on_member_event: Callable[[bool, PoolEvent], None],
    ) -> None:
        """`own` is the event loop of gossip. `on_member_event(is_wan, event)` sees its events."""
        self.router = router
        self.dialer: Dialer = direct
        """Opens the connections of all calls."""
        self.federation: Federation | None = None
        """The way through mesh gateways; None if servers reach each other directly."""
        if context.config.mesh_gateway_federation and tls is not None:
            self.federation = Federation(context, tls, direct, lambda: self.gossip)
            self.dialer = self.federation.dialer
        federation = self.federation
        self.connections = ConnectionPool(
            self.dialer,
            context.metrics,
            batches=True,
            on_reconnected=federation.reconnected if federation else None,
            is_remote=lambda to: to.datacenter != context.datacenter,
        )
        self.gossip = ServerGossip(
            context,
            own,
            router,
            self.connections,
            federation.wan_transport if federation else lambda plain: plain,
            on_member_event,
        )

    async def start(self, scope: TaskScope, limiter: ConnectionLimiter) -> None:
        """Joins both gossip pools. Raises `ProconsulError`, `OSError`.

        `limiter` bounds the connections that other agents open to this server.
        """
        await self.gossip.start()
        if self.federation is not None:
            self.federation.start(scope, self.connections, limiter)
        _ = scope.supervise("flood-join", self.gossip.fill_wan_pool)
        _ = scope.supervise("router", self._rebalance)

    async def aclose(self) -> None:
        """Stops without leaving."""
        await self.gossip.shutdown()
        await self.connections.aclose()

    async def _rebalance(self) -> None:
        async def ping(server: ServerMeta) -> bool:
            deadline = asyncio.get_running_loop().time() + PING_S
            return await self.connections.ping(server.destination, deadline)

        await self.router.rebalance_forever(ping, self.gossip.lan.member_count)
