"""Errors of a request, and how Consul's HTTP layer translates them (`agent/http.go`, `wrap`)."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from proconsul.domain import errors
from proconsul.domain.catalog.definitions import UnknownIdError
from proconsul.domain.golang.parse import GoDecodeError
from proconsul.runtime.clients import PoolFullError
from proconsul.util.errors import ProconsulError

_STATUSES = {
    UnknownIdError: 404,
    errors.AccessDeniedError: 403,
    errors.PeeringTokenRefusedError: 403,
    errors.GrantRefusedError: 400,
    errors.TrustRequiredError: 409,
    errors.AccessChoiceError: 409,
    errors.ForeignSnapshotError: 409,
    errors.RowChangedError: 409,
    errors.RetryElsewhereError: 429,
    errors.OverBudgetError: 429,
    errors.OutcomeUnknownError: 500,  # a 503 would invite the client to repeat the write
    PoolFullError: 500,
    errors.OverloadedError: 503,
    errors.RetryLaterError: 503,
}
"""The first class that an error has decides its status."""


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


def refused(text: str) -> HttpError:
    """Returns a 400 with the prefix that Consul's ACL endpoints and its later handlers use."""
    return bad_request(f"Bad request: {text}")


@contextmanager
def refusing(caught: type[Exception]) -> Iterator[None]:
    """Turns an error that the request has caused into a 400 with the prefix of `refused`."""
    try:
        yield
    except caught as error:
        raise refused(str(error)) from None


@contextmanager
def decode_errors(prefix: str, *others: type[Exception]) -> Iterator[None]:
    """Turns a `GoDecodeError` and `others` into a 400. The `prefix` differs between Consul's handlers."""
    caught: tuple[type[Exception], ...] = (GoDecodeError, *others)
    try:
        yield
    except caught as error:
        raise bad_request(f"{prefix}: {error}") from None


def method_not_allowed(method: str, allowed: Iterable[str]) -> HttpError:
    """Returns a 405 with the Allow header."""
    allow = ",".join(("OPTIONS", *allowed)).encode("ascii")
    return HttpError(405, f"method {method} not allowed", b"Allow: " + allow + b"\r\n")


def translate(error: Exception) -> HttpError:
    """Returns the HTTP form of an error that a handler raised."""
    if isinstance(error, HttpError):
        return error
    if isinstance(error, errors.RateExceededError):
        return HttpError(429, "")
    if isinstance(error, errors.RateLimitedError) and error.is_bare:
        return HttpError(429, str(error))
    status = next((status for kind, status in _STATUSES.items() if isinstance(error, kind)), 500)
    return HttpError(status, str(error))
