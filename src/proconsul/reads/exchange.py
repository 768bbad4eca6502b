"""Connects the response cache with the RPC that an HTTP handler makes.

The cache knows only requests and responses. Through an `Exchange` it learns whether the RPC is cacheable, and
the entity tag of its result. It also passes in a changed result that a revalidation has fetched already.
"""

from contextvars import ContextVar

from proconsul.domain.base import encode
from proconsul.domain.options import QueryOptions
from proconsul.rpc.admission import decode_response
from proconsul.rpc.etag import ConditionalReader, TaggedRead, etag_of
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError

type Prefetched = tuple[TaggedRead, bytes | ProconsulError]
"""A read that was made for this very request, with its outcome."""


class Exchange:
    """The RPC behind one HTTP request. Within `with`, `announce_read` finds it."""

    __slots__ = ("_prefetched", "_token", "is_cacheable", "is_open", "read", "reader")

    def __init__(self, reader: ConditionalReader | None, prefetched: Prefetched | None) -> None:
        """Without `reader`, the handler makes an ordinary RPC."""
        self.reader = reader
        self._prefetched = prefetched
        self.is_open = self.is_cacheable = False
        self.read: TaggedRead | None = None
        """Set after the call if the response can be revalidated."""

    def __enter__(self) -> None:
        self.is_open = True
        self._token = _current.set(self)

    def __exit__(self, *_: object) -> None:
        self.is_open = False  # callbacks and tasks may have copied the context
        _current.reset(self._token)

    async def call[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT
    ) -> ResponseT:
        """Returns the result of the read, and notes its tag. Raises `ProconsulError`."""
        assert self.reader is not None
        body = encode(request)
        earlier, outcome = self._prefetched or (None, b"")
        self._prefetched = None
        if earlier is None or (earlier.method, earlier.body) != (method, body):
            response, etag = await self.reader.fetch(method, request, body)
        elif isinstance(outcome, ProconsulError):
            raise outcome
        else:
            response = await decode_response(method, outcome, request)
            etag = etag_of(method.name, body, [outcome])
        if etag:
            self.read = TaggedRead(method, getattr(request, method.datacenter_field), body, etag)
        return response


_current: ContextVar[Exchange | None] = ContextVar("exchange", default=None)


def announce_read(method: Method, request: QueryOptions) -> Exchange | None:
    """Reports that the HTTP response follows only from this RPC and from the HTTP request.

    Returns the exchange that should make the call if the agent cannot answer by itself, or None.
    """
    exchange = _current.get()
    if exchange is None or not exchange.is_open:
        return None
    exchange.is_cacheable = method.is_cacheable and not request.min_query_index
    is_tagged = exchange.is_cacheable and not request.allow_stale  # a stale result includes its age
    return exchange if is_tagged and exchange.reader is not None else None
