"""Repeats a request that an outside service has turned away, and obeys `Retry-After` (RFC 9110, 10.2.3).

Each caller chooses the statuses, because only the caller knows whether a request may take effect twice.
"""

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable, Collection
from email.utils import parsedate_to_datetime

from proconsul.runtime.backoff import remote_backoff
lazy from proconsul.net.http.client import ClientResponse

THROTTLED = frozenset({429})
"""The service has not acted on the request, so any request may be repeated."""
TRANSIENT = THROTTLED | {500, 502, 503, 504}
"""The outcome may be unknown. Never use this for a code's exchange, a login or a key's generation."""
NO_RESPONSE = 0
"""Stands for a connection that has failed or timed out. The outcome is unknown."""
UNINVITED_RETRIES_MAX = 3
"""Without `Retry-After`, nothing says that the service will recover soon."""
ATTEMPT_S_MIN = 1.0
"""A retry needs this much time before the deadline. Otherwise a timeout would hide the service's error."""


async def with_retries(
    send: Callable[[], Awaitable[ClientResponse]], statuses: Collection[int], deadline: float
) -> ClientResponse:
    """Calls `send` until the status is not among `statuses`, or a retry would come too late.

    Returns the last response, or raises the last error of `send`. `deadline` is on the event loop's clock,
    and does not interrupt an attempt.
    """
    backoff = remote_backoff()

    async def paused(demanded_s: float) -> bool:
        if not demanded_s and backoff.failures >= UNINVITED_RETRIES_MAX:
            return False
        pause_s = max(demanded_s, backoff.fail())
        if asyncio.get_running_loop().time() + pause_s + ATTEMPT_S_MIN > deadline:
            return False
        await asyncio.sleep(pause_s)
        return True

    while True:
        try:
            response = await send()
        except OSError as error:
            is_untrusted = isinstance(error, ssl.SSLCertVerificationError)
            if NO_RESPONSE not in statuses or is_untrusted or not await paused(0.0):
                raise
        else:
            if response.status not in statuses or not await paused(retry_after_s(response)):
                return response


def retry_after_s(response: ClientResponse) -> float:
    """Returns the pause that a response demands, as seconds or as a date. Returns 0 for anything else."""
    value = dict(response.headers).get(b"retry-after", "")
    if value.isdecimal():
        return float(value)
    try:
        return max(0.0, parsedate_to_datetime(value).timestamp() - time.time())
    except ValueError, OverflowError:
        return 0.0
