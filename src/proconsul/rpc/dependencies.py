"""The dependencies of a cached response. It stays valid for as long as they are unchanged.

A caller that wants to repeat responses runs a request within `with Dependencies()`. The endpoints' reads and
`Forwarder.try_call` then note what they used. Later, `Forwarder.still_holds` and the watch compare it
with the present.
This is not for blocking queries, which wait for a change (`rpc.blocking`).

A response holds if its index would be the same now, and nothing has touched its watch. The watch alone is not
enough, since watches call back a few at a time. Responses in the order of `?near`, and the few whose index is
not computed anew, end with any commit. The lists of the catalog end with each write to their tables.
"""

from contextvars import ContextVar
from typing import Any, Protocol, Self

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc.table import Method


class Validator(Protocol):
    """The watch of a query on a server, or the version of a view on a client."""

    def is_current(self, index: int | None, /) -> bool:
        """Returns True if the query would give the same value with the same `index` now."""
        ...


class Dependencies:
    """The call behind a response, the permissions of its token, and the watch of its query.

    It collects them within `with`, which may be entered again to continue.
    """

    __slots__ = (
        "_calls", "_token", "_watches", "authorizer", "index", "is_open", "method", "request", "watch",
    )  # fmt: skip

    method: Method
    request: Any
    authorizer: Authorizer | None
    """None if the server of a view checks the token."""
    watch: Validator
    index: int | None
    """The index of the response; None if it also depends on rows that the watch does not know."""

    def __init__(self) -> None:
        self._calls = self._watches = 0
        self.is_open = True
        """False once the response is made. Tasks that the request has started still have these
        dependencies."""

    def __enter__(self) -> Self:
        self.is_open = True
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.is_open = False
        _current.reset(self._token)
        del self._token  # it would keep the request's context in a cache

    @property
    def are_complete(self) -> bool:
        """True if the response follows from exactly one call with one query."""
        return self._calls == self._watches == 1

    def compact(self) -> None:
        """Drops the fields of the request that no validation needs, since they may take much memory."""
        request = self.request
        self.request = DCSpecificRequest(
            datacenter=request.datacenter,
            token=request.token,
            allow_stale=request.allow_stale,
            max_stale_duration_ns=request.max_stale_duration_ns,
            require_consistent=request.require_consistent,
        )

    def read(self, watch: Validator, index: int | None) -> None:
        """Notes the watch of a query and the index of its response."""
        self._watches += 1
        self.watch = watch
        self.index = index

    def called(self, method: Method, request: Any, authorizer: Authorizer | None) -> None:
        """Notes a call that this agent has answered from its own state or from a view."""
        self._calls += 1
        self.method = method
        self.request = request
        self.authorizer = authorizer


_current: ContextVar[Dependencies | None] = ContextVar("dependencies", default=None)


def current() -> Dependencies | None:
    """Returns the dependencies to complete, or None if nobody collects them."""
    dependencies = _current.get()
    return dependencies if dependencies is not None and dependencies.is_open else None
