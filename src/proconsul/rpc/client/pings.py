"""The one table from which a server learns whether others respond, and how far away they are.

Its rows are the pooled connections. Any received byte is proof of life, so a ping is sent only after
silence, and concurrent callers share it. Callers differ only in the silence that they accept.

    a connection is pinged after    if
    1.75 s of silence               a call waits, other than a blocking query
    6 s                             the link has a detour, joins two relays, or leads to the nearest of
                                    several datacenters for failover
    6 s                             it passes a relay, and a link on its route is suspected
    20 s                            otherwise

See docs/design/tunnels.md.
"""

import asyncio
import math
from collections.abc import Callable, Sequence

from proconsul.rpc.client.liveness import PING_TIMEOUT_S
from proconsul.rpc.client.pool import PROBE_ROUND_TRIPS, ConnectionPool
from proconsul.rpc.dialer import Destination
from proconsul.rpc.routing.outages import SERVERS_MAX
from proconsul.rpc.yamux.core import ROUND_TRIPS_KEPT
from proconsul.runtime.scope import TaskScope

URGENT_QUIET_S = 6.0
"""The silence after which a link is pinged if its failure would move calls elsewhere."""
RESPONSE_S = 1.5
"""With `PROBE_ROUND_TRIPS`, this leaves a ping the time for two retransmissions."""


class PingTable:
    """All times are in seconds."""

    def __init__(self, pool: ConnectionPool) -> None:
        self._pool = pool

    def silence_s(self, to: Destination) -> float:
        """Returns the time since the server's last byte, or infinity without a working connection."""
        if (connection := self._pool.established(to)) is None:
            return math.inf
        return connection.loop.time() - connection.session.core.heard_at

    def round_trip_s(self, to: Destination) -> float | None:
        """Returns the shortest of the last three round trips, which are at most 30 s apart."""
        connection = self._pool.established(to)
        return min(connection.session.core.round_trips_s, default=None) if connection else None

    def is_replacement(self, to: Destination) -> bool:
        """Returns True if the connection to the server has replaced a silent one."""
        connection = self._pool.established(to)
        return connection is not None and connection.is_replacement

    def check_silent(self, is_at_risk: Callable[[str], bool]) -> None:
        """Checks the open connections to these datacenters that have been silent for `URGENT_QUIET_S`."""
        self._pool.check(
            lambda to: is_at_risk(to.datacenter) and self.silence_s(to) >= URGENT_QUIET_S
        )

    async def responds(
        self,
        servers: Sequence[Destination],
        timeout_s: float,
        quiet_s: float = 0.0,
    ) -> bool:
        """Returns True if one of the servers was heard in the last `quiet_s`, or responds now."""
        return await self.is_prompt(servers, quiet_s) or await self.call_any(servers, timeout_s)

    async def is_prompt(self, servers: Sequence[Destination], quiet_s: float) -> bool:
        """Asks only the connection that was heard last, and keeps it open. False is only a suspicion."""
        to = min(servers, key=self.silence_s, default=None)
        if to is None or (connection := self._pool.established(to)) is None:
            return False
        connection.last_used = connection.loop.time()
        session = connection.session
        if self.silence_s(to) < quiet_s and len(session.core.round_trips_s) == ROUND_TRIPS_KEPT:
            return True
        session.probe(PING_TIMEOUT_S)
        timeout_s = RESPONSE_S + PROBE_ROUND_TRIPS * connection.round_trip_s
        return not await session.stays_silent(session.core.heard_at, timeout_s) and session.usable

    async def call_any(self, servers: Sequence[Destination], timeout_s: float) -> bool:
        """Returns True once one of the first servers responds to a call, which may need a new connection."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        async with TaskScope("pings") as scope:
            calls = [
                scope.spawn(to.node, self._pool.is_responsive(to, deadline))
                for to in servers[:SERVERS_MAX]
            ]
            for call in asyncio.as_completed(calls):
                if await call:
                    return True
        return False
