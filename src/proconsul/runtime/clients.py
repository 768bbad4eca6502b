"""Identifies the client of the current request, so that time and memory can be shared fairly."""

from collections import Counter
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from proconsul.domain.errors import OverloadedError
from proconsul.util.defaults import ANONYMOUS_SECRET

client: ContextVar[Hashable] = ContextVar("client", default="")
"""The client of the current request. It is set where requests arrive, and inherited by their tasks."""
ANONYMOUS = ("", "")
"""All callers without a token, if ACLs are enabled. Together, they count as one client."""


class BusyError(OverloadedError):
    """A queue or a budget of this agent is full. The caller may try again later."""


class PoolFullError(BusyError):
    """All threads or slots for one purpose are taken. Its message has no fixed part."""

    MESSAGE = SEPARATOR = ""


def caller(address: str, token: str, *, acls: bool) -> Hashable:
    """Returns the `client` of a request.

    Without ACLs, any string is accepted as a token, so that it does not identify the caller.
    """
    if not acls:
        return (address,)
    return (address, token) if token and token != ANONYMOUS_SECRET else ANONYMOUS


def set_if_changed[T](variable: ContextVar[T], value: T) -> None:
    """Sets a variable. That copies the context, and most requests on a connection have the same values."""
    if variable.get() != value:
        variable.set(value)


@contextmanager
def counted[T](in_flight: Counter[T], key: T) -> Iterator[None]:
    """Counts a block while it runs. A key whose count returns to 0 is removed."""
    in_flight[key] += 1
    try:
        yield
    finally:
        in_flight[key] -= 1
        if not in_flight[key]:
            del in_flight[key]
