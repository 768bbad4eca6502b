"""Decides when a client calls the leader directly.

A busy client calls the leader, so that no follower has to forward its calls. Views use the leader if they
serve watches with default consistency, because a follower learns of a commit some milliseconds later.

This is only a route: a server that does not lead any more forwards or refuses a call as usual. Quiet clients
stay with the router's server, so that the leader does not need a connection for every agent.

A client counts as busy above 50 calls a second. Twice a second it asks another server who leads, and gives up
its calls to a silent leader that has a successor. With more than 250 members, the channels of views stay
spread over all servers. A follower may then wake a watch with default consistency, but never with a lower
index.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

from proconsul.cluster.router import Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.base import decode, encode
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.routing.cross_dc import CALL_S
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError

# A client is busy if it makes this many calls for the leader within this time.
BUSY_CALLS = 100
BUSY_S = 2.0

# How often a busy client asks who leads, and how long a server has to respond.
CHECK_S = 0.5
PING_S = 1.0

MEMBERS_MAX = 250
"""The largest datacenter in which views move to the leader, since all of them move after an election."""
AVOID_S = 120.0
"""How long views stay with the router's server after a failure. The leader may be unreachable."""


class LeaderRoute:
    """The leader of the local datacenter, as far as this client needs to know it."""

    def __init__(
        self, datacenter: str, router: Router, pool: ConnectionPool, members: Callable[[], int]
    ) -> None:
        self._datacenter = datacenter
        self._router = router
        self._pool = pool
        self._leader: ServerMeta | None = None
        self._members = members
        self._views_wait_until = -math.inf
        self._serves_calls = self._serves_views = False
        """What `_leader` is used for. Calls need `run` to watch it, whereas views have heartbeats."""
        self._used: ServerMeta | None = None
        """The last server for calls, until a successor is known. Calls may still wait for that server."""
        self._calls = self._failed_checks = 0
        self._counting_since = self._busy_at = -math.inf
        self._became_busy = asyncio.Event()

    def choose(self, now: float) -> ServerMeta | None:
        """Counts a call for the leader. Returns the leader, or None if the router should choose."""
        if now - self._counting_since > BUSY_S:
            self._calls = 0
            self._counting_since = now
        self._calls += 1
        if self._calls == BUSY_CALLS:
            self._busy_at = now
            self._became_busy.set()
        return self._leader if self._serves_calls and now - self._busy_at < 2 * BUSY_S else None

    @property
    def for_views(self) -> ServerMeta | None:
        """The server for the local datacenter's views, or None if the router should choose."""
        return self._leader if self._serves_views else None

    def follow(self, node: str) -> None:
        """Takes the leader's node from the response to a poll. It is "" if the views need no leader."""
        may_move = asyncio.get_running_loop().time() >= self._views_wait_until
        self._serves_views = bool(node) and may_move and self._members() <= MEMBERS_MAX
        if self._serves_views and (self._leader is None or self._leader.node != node):
            known = self._router.servers(self._datacenter)
            servers = (server for server in known if server.has(Capability.VIEWS))
            named = (server for server in servers if server.node == node)
            self._leader = next(named, None)
            self._serves_calls = False

    def failed(self, server: ServerMeta) -> None:
        """Avoids this server until it is confirmed again."""
        if self._leader is not None and self._leader.name == server.name:
            if self._serves_views:
                self._views_wait_until = asyncio.get_running_loop().time() + AVOID_S
            self._leader = None
            self._serves_calls = False
            self._serves_views = False

    async def run(self) -> None:
        """Follows the leadership for as long as a direct call may be in flight. Never returns."""
        clock = asyncio.get_running_loop().time
        while await self._became_busy.wait():
            while clock() < self._busy_at + 2 * BUSY_S + CALL_S:
                await self._check()
                await asyncio.sleep(CHECK_S)
            self._became_busy.clear()
            self._used = None
            self._serves_calls = False

    async def _check(self) -> None:
        named = await self._query()
        used = self._used
        if named == self._leader and self._serves_calls:
            return
        self._serves_calls = False
        if named is None:
            return
        is_replaced = used is not None and used.name != named.name
        if is_replaced:
            self._used = None
        if named.has(Capability.BATCHED_RPC) and await self._responds(named):
            self._leader = named
            self._used = named
            self._serves_calls = True
        if used is not None and is_replaced and not await self._responds(used):
            # A follower would also give up its calls to a former leader, long before their deadline.
            self._router.failed(used)
            self._pool.abort(used.destination)

    async def _query(self) -> ServerMeta | None:
        """Returns the leader that another server names, since a hung leader cannot name its successor."""
        servers = self._router.servers(self._datacenter)
        others = [server for server in servers if server != self._used]
        if not others or not any(server.has(Capability.BATCHED_RPC) for server in servers):
            return None
        to = others[self._failed_checks % len(others)].destination
        address = ""
        body = encode(DCSpecificRequest(datacenter=self._datacenter))
        deadline = asyncio.get_running_loop().time() + PING_S
        with suppress(ProconsulError):
            address = decode(
                await self._pool.rpc(to, methods.STATUS_LEADER.name, body, deadline), str
            )
        self._failed_checks += not address
        return next((server for server in servers if host_port(server.address) == address), None)

    async def _responds(self, server: ServerMeta) -> bool:
        deadline = asyncio.get_running_loop().time() + PING_S
        return await self._pool.is_responsive(server.destination, deadline)
