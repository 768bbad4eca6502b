"""Moves the channels of views away from a server that is cut off from its leader (docs/design/reads.md).

Such a server still answers polls, so no error makes its callers choose another one.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.subscriptions import ChannelEvents
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.util.errors import ProconsulError

CUT_OFF_NS = 3 * 10**9
PROBE_S = 2.0
"""The probe delays a heartbeat, so it must end before the client gives up the channel."""
_HEARTBEAT_BYTES_MAX = 256


def is_cut_off(response: bytes) -> bool:
    """Returns True if a poll got the heartbeat of a server without a leader. Raises `WireError`."""
    if len(response) > _HEARTBEAT_BYTES_MAX:
        return False
    heartbeat = decode(response, ChannelEvents)
    return not heartbeat.known_leader and heartbeat.last_contact_ns > CUT_OFF_NS


async def servers_to_skip(
    servers: Sequence[Destination],
    poll: int,
    send: Callable[[Destination, str, bytes, float], Awaitable[bytes]],
) -> int:
    """Probes a server after the first, by the poll's number. Returns its position if it has a leader.

    Otherwise it returns 0: without any leader, another server may have an older state, or none.
    """
    if len(servers) > 1:
        position = 1 + poll % (len(servers) - 1)
        name = methods.STATUS_LEADER.name
        request = encode(DCSpecificRequest())
        deadline = asyncio.get_running_loop().time() + PROBE_S
        with suppress(ProconsulError, TimeoutError):
            if decode(await send(servers[position], name, request, deadline), str):
                return position
    return 0
