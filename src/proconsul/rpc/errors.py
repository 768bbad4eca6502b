"""Errors of calls to other servers that got no response. An error in a response is a `RemoteError`."""

import asyncio
from collections.abc import Awaitable

from proconsul.util.errors import ProconsulError

GRACE_S = 0.1
"""`complete_by` waits this much longer, so that a call without any response raises its own, clearer error."""


class TransportError(ProconsulError):
    """The connection failed before a response came. `safe_to_retry`: the call was certainly not executed."""

    def __init__(self, message: str, *, safe_to_retry: bool) -> None:
        super().__init__(message)
        self.safe_to_retry = safe_to_retry


class ConnectionReplacedError(TransportError):
    """The connection fell silent, and the call can be repeated on its replacement."""


class DeadlineError(TransportError):
    """No response came before the deadline. The call may have been executed."""

    def __init__(self, message: str) -> None:
        super().__init__(message, safe_to_retry=False)


async def complete_by(deadline: float, call: Awaitable[bytes]) -> bytes:
    """Returns the response, or raises `DeadlineError` at the call's `deadline` even if it is making progress.

    It is for reports and probes, which one slow or hostile site must not hold up.
    """
    try:
        async with asyncio.timeout_at(deadline + GRACE_S):
            return await call
    except TimeoutError:
        raise DeadlineError("rpc error making call: the response takes too long") from None
