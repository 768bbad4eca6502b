"""Chooses the server that feeds a client's views.

That is usually the router's server. But a follower learns of a commit some milliseconds after the leader, so
watches with default consistency move their channel to the leader. In a large datacenter they do not, because
all clients would connect to a new leader at the same time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from proconsul.cluster.router import Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.base import encode
from proconsul.domain.catalog.subscriptions import UNSUPPORTED, ChannelEvents, ChannelRequest
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import NoServersError
from proconsul.rpc.admission import decode_response
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.routing.leaderless import is_cut_off, servers_to_skip
from proconsul.rpc.routing.outcome import may_repeat
from proconsul.rpc.table import Method, ResponseT
from proconsul.util.errors import ProconsulError

MEMBERS_MAX = 250
"""The largest datacenter in which channels move to the leader."""
AVOID_S = 120.0
"""How long a channel stays with the router's server after a failure. The leader may be unreachable."""


class ViewRoute:
    """`send` is the `SendToServer` of a client agent."""

    def __init__(
        self, datacenter: str, router: Router, pool: ConnectionPool, members: Callable[[], int]
    ) -> None:
        self._datacenter, self._router, self._pool = datacenter, router, pool
        self._members = members
        self._leader: ServerMeta | None = None
        self._avoids_until = 0.0

    async def send(
        self, method: Method[ChannelRequest, ResponseT], request: ChannelRequest, deadline: float
    ) -> ResponseT:
        """Makes one attempt. Raises `ProconsulError`, also at the `deadline`."""
        is_local, clock = request.datacenter == self._datacenter, asyncio.get_running_loop().time
        server = (self._leader if is_local else None) or self._router.find_route(self._datacenter)
        if server is None:
            raise NoServersError
        if not server.has(Capability.VIEWS):
            raise remote_error(UNSUPPORTED)
        try:
            body = await self._pool.rpc(server.destination, method.name, encode(request), deadline)
        except ProconsulError as error:
            if is_local and self._leader is not None:
                self._leader, self._avoids_until = None, clock() + AVOID_S
            if is_local and may_repeat(method, error):
                self._router.failed(server)
            raise
        response = await decode_response(method, body)
        # A server that does not know the channel says nothing about the leader.
        if is_local and isinstance(response, ChannelEvents) and response.is_open:
            if clock() >= self._avoids_until:
                self._follow(response.leader)
            if not response.known_leader and is_cut_off(body):
                await self._move_on(request.min_query_index)
        return response

    async def _move_on(self, poll: int) -> None:
        servers = self._router.servers(self._datacenter)
        destinations = [server.destination for server in servers]
        for server in servers[: await servers_to_skip(destinations, poll, self._pool.rpc)]:
            self._router.failed(server)

    def _follow(self, leader: str) -> None:
        if not leader or self._members() > MEMBERS_MAX:
            self._leader = None
        elif self._leader is None or self._leader.node != leader:
            known = self._router.servers(self._datacenter)
            servers = (server for server in known if server.has(Capability.VIEWS))
            self._leader = next((server for server in servers if server.node == leader), None)
