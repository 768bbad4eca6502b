"""Errors of calls to other servers that got no response. An error in a response is a `RemoteError`."""

from __future__ import annotations

from proconsul.util.errors import ProconsulError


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
