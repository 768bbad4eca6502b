"""The one table from which a server learns whether others respond, and how far away they are (ADR 82).

Its rows are the pooled connections. Any received byte is proof of life, so a ping is sent only after
silence, and concurrent callers share it. Callers differ only in the silence that they accept.
"""

from __future__ import annotations

import asyncio
import math

from proconsul.rpc.client.liveness import PING_TIMEOUT_S
from proconsul.rpc.client.pool import PROBE_ROUND_TRIPS, ConnectionPool
from proconsul.rpc.dialer import Destination

RESPONSE_S = 1.5
"""With `PROBE_ROUND_TRIPS`, this leaves a ping the time for two retransmissions."""


class PingTable:
    """All times are in seconds, and deadlines are on the event loop's clock."""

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

    async def is_alive(self, to: Destination, deadline: float, quiet_s: float = 0.0) -> bool:
        """Returns True if the server has sent anything in the last `quiet_s`, or responds promptly.

        It keeps the connection open, and dials until `deadline` if there is none. False is only a suspicion.
        """
        if (connection := self._pool.established(to)) is None:
            return await self._pool.ping(to, deadline)
        connection.last_used = connection.loop.time()
        if self.silence_s(to) < quiet_s:
            return True
        session = connection.session
        session.probe(PING_TIMEOUT_S)
        timeout_s = RESPONSE_S + PROBE_ROUND_TRIPS * connection.round_trip_s
        return not await session.stays_silent(session.core.heard_at, timeout_s) and session.usable

    async def responds(self, to: Destination, timeout_s: float, quiet_s: float) -> bool:
        """Is like `is_alive`, but follows a suspicion with a call, which may replace the connection."""
        clock = asyncio.get_running_loop().time
        if self._pool.established(to) and await self.is_alive(to, clock() + timeout_s, quiet_s):
            return True
        return await self._pool.is_responsive(to, clock() + timeout_s)
