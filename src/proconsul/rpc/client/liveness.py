"""Detects connections to other datacenters whose packets are dropped silently.

A firewall that has lost its state does this, and TCP needs ten seconds or more to give up. A short timeout
cannot tell such a connection from a busy server or a congested link. A second connection can: the first one
is replaced only if it stays silent while the same server answers on the second. Any received byte counts as
an answer, because a ping may wait behind a long response. `rpc.routing.outages` handles servers that answer
nowhere.
"""

import asyncio
from collections.abc import Awaitable, Callable

from proconsul.rpc.client.connection import PooledConnection
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.errors import ProconsulError

QUIET_S = 20.0
"""While blocking queries wait, a connection is checked after this much silence. Each new call starts a
check, too."""
AWAITED_QUIET_S = 1.75
"""The same while any other call waits."""
RESPONSE_S = 0.25
"""A check sends no ping if something arrives within this time."""
PING_TIMEOUT_S = 30.0
"""A silent connection for which no replacement is found is closed after this time."""
SECOND_PING_TIMEOUT_S = 5.0
RETRANSMISSION_S_MIN = 0.25
BUSY_DELAY_S = 4.0
"""After a late response, a second connection waits this much longer. Handshakes add to an overload."""
BUSY_S = 60.0
"""That delay ends once the server has responded promptly for this long."""

type Dial = Callable[[], Awaitable[PooledConnection]]
"""Opens another connection to the same server. Raises `ProconsulError`."""


async def watch(connection: PooledConnection, dial: Dial) -> PooledConnection | None:
    """Returns a working replacement as soon as `connection` needs one, or None after it has closed."""
    session = connection.session
    clock = asyncio.get_running_loop().time
    session.probe(PING_TIMEOUT_S)  # measures the round-trip time
    busy_until = 0.0
    while not session.closed:
        quiet_s = _quiet_s(connection)
        timeout_s = (
            session.core.heard_at + quiet_s - clock() if connection.calls else PING_TIMEOUT_S
        )
        is_called = await wait_for_event(connection.called, max(0.0, timeout_s))
        connection.called.clear()
        heard_at = session.core.heard_at
        await asyncio.sleep(RESPONSE_S)
        is_due = is_called or clock() - heard_at >= _quiet_s(connection)
        is_needed = connection.calls or connection.needs_check
        connection.needs_check = False
        if session.closed or not is_needed or session.core.heard_at != heard_at or not is_due:
            continue
        session.probe(PING_TIMEOUT_S)
        if not await session.stays_silent(heard_at, 2 * _retransmission_s(connection)):
            continue
        pause_s = BUSY_DELAY_S if clock() < busy_until else 0.0
        while await session.stays_silent(heard_at, pause_s):
            if (replacement := await _try_second(connection, heard_at, dial)) is not None:
                return replacement
            pause_s = 2 * _retransmission_s(connection)
        busy_until = clock() + BUSY_S
    return None


def _quiet_s(connection: PooledConnection) -> float:
    return AWAITED_QUIET_S if connection.short_calls else QUIET_S


async def _try_second(
    first: PooledConnection, heard_at: float, dial: Dial
) -> PooledConnection | None:
    """Returns a new connection if it answers, and `first` has still received nothing after `heard_at`."""
    try:
        second = await dial()
    except ProconsulError:
        return None
    session = second.session
    is_better = False
    try:
        session.probe(SECOND_PING_TIMEOUT_S)
        await session.stays_silent(session.core.heard_at, SECOND_PING_TIMEOUT_S)
        is_better = (
            session.core.round_trip_s is not None
            # A server that was busy answers on both connections, in any order.
            and await first.session.stays_silent(heard_at, _retransmission_s(first))
            and second.usable
        )
    finally:
        if not is_better:
            session.go_away()
            session.abort()
    return second if is_better else None


def _retransmission_s(connection: PooledConnection) -> float:
    """Returns about how long TCP needs to repair one lost packet (the probe timeout of RFC 8985)."""
    return RETRANSMISSION_S_MIN + 2 * connection.round_trip_s
