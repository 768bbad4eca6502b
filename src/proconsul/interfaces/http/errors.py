"""Errors of a request, and how Consul's HTTP layer translates them (`agent/http.go`, `wrap`)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from proconsul.domain.catalog.definitions import UnknownIdError
from proconsul.domain.errors import (
    ACL_NOT_FOUND,
    PERMISSION_DENIED,
    RATE_LIMITED,
    RETRY_ELSEWHERE,
    RETRY_LATER,
    RPC_RATE_EXCEEDED,
    is_outcome_unknown,
)
from proconsul.domain.golang.parse import GoDecodeError
from proconsul.runtime.clients import BUSY
from proconsul.runtime.scheduler import OVER_BUDGET
from proconsul.util.errors import ProconsulError


class HttpError(ProconsulError):
    """Ends the request with this status and text."""

    def __init__(self, status: int, text: str = "", head: bytes = b"") -> None:
        super().__init__(text)
        self.status = status
        self.text = text
        self.head = head


def bad_request(text: str) -> HttpError:
    """Returns a 400 with nothing but the text, like most of Consul's handlers."""
    return HttpError(400, text)


@contextmanager
def decode_errors(prefix: str) -> Iterator[None]:
    """Turns a `GoDecodeError` into a 400. The `prefix` differs between Consul's handlers."""
    try:
        yield
    except GoDecodeError as error:
        raise bad_request(f"{prefix}: {error}") from None


def method_not_allowed(method: str, allowed: Iterable[str]) -> HttpError:
    """Returns a 405 with the Allow header."""
    allow = ",".join(("OPTIONS", *allowed)).encode("ascii")
    return HttpError(405, f"method {method} not allowed", b"Allow: " + allow + b"\r\n")


def translate(error: Exception) -> HttpError:
    """Returns the HTTP form of an error that a handler raised. RPC carries only its message."""
    if isinstance(error, HttpError):
        return error
    text = str(error)
    if isinstance(error, UnknownIdError):
        return HttpError(404, text)
    if PERMISSION_DENIED in text or ACL_NOT_FOUND in text:
        return HttpError(403, text)
    if RPC_RATE_EXCEEDED in text:
        return HttpError(429, "")
    if text == RATE_LIMITED:
        return HttpError(429, text)
    if RETRY_ELSEWHERE in text or OVER_BUDGET in text:
        return HttpError(429, text)
    if (BUSY in text or RETRY_LATER in text) and not is_outcome_unknown(error):
        return HttpError(503, text)
    return HttpError(500, text)
