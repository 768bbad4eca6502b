"""Stored responses that the responsible server has to confirm before each use (ADR 29).

These are reads that neither block nor allow stale data, and that this agent cannot answer by itself. The RPC
is repeated after the request has arrived, with the tag of the stored response. If the result has changed, the
request is parsed, and its ordinary handler renders the response that came back.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine, Hashable
from contextvars import ContextVar
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from msgspec import Struct

from proconsul.domain.base import encode
from proconsul.domain.options import QueryOptions
from proconsul.net.http import Response
from proconsul.rpc.admission import decode_response
from proconsul.rpc.etag import NOT_MODIFIED, ConditionalReader, Revalidated, TaggedRead, etag_of
from proconsul.rpc.table import Method, QueryT, ResponseT
from proconsul.runtime.clients import client, set_if_changed
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.recording import MetricsRecording
from proconsul.util.errors import ProconsulError
from proconsul.util.sized_lru import SizedLru

BYTES_MAX, ENTRY_COST_BYTES = 32 << 20, 1024
"""The memory of all entries, and of one in addition to its messages."""
BODY_BYTES_MAX = 1 << 20
IN_FLIGHT_MAX = 1024
"""A revalidation continues if its client disconnects. Beyond this number, requests take the ordinary way."""


class Exchange:
    """The RPC behind one HTTP request. Within `with`, `exchange_for` returns it."""

    __slots__ = ("_prefetched", "_reader", "_token", "is_open", "is_used", "read")

    def __init__(
        self,
        reader: ConditionalReader,
        prefetched: tuple[TaggedRead, bytes | ProconsulError] | None = None,
    ) -> None:
        """`prefetched` is a read that was made for this very request, with its outcome."""
        self._reader, self._prefetched = reader, prefetched
        self.is_open = self.is_used = False
        self.read: TaggedRead | None = None
        """Set after the call if the response can be revalidated."""

    def __enter__(self) -> None:
        self.is_open, self._token = True, _current.set(self)

    def __exit__(self, *_: object) -> None:
        self.is_open = False  # callbacks and tasks may have copied the context
        _current.reset(self._token)

    def query(
        self,
        method: Method[QueryT, ResponseT],
        request: QueryT,
        render: Callable[[ResponseT], Response],
    ) -> Coroutine[Any, Any, Response]:
        """Makes the read. `render` may depend only on its result and on the HTTP request."""
        self.is_used = True
        return self._query(method, request, render)

    async def _query(
        self,
        method: Method[QueryT, ResponseT],
        request: QueryT,
        render: Callable[[ResponseT], Response],
    ) -> Response:
        body = encode(request)
        earlier, outcome = self._prefetched or (None, b"")
        self._prefetched = None
        if earlier is None or (earlier.method, earlier.body) != (method, body):
            response, etag = await self._reader.fetch(method, request, body)
        elif isinstance(outcome, ProconsulError):
            raise outcome
        else:
            response = await decode_response(method, outcome)
            etag = etag_of(method.name, body, [outcome])
        if etag:
            self.read = TaggedRead(method, getattr(request, method.datacenter_field), body, etag)
        return render(response)


_current: ContextVar[Exchange | None] = ContextVar("exchange", default=None)


def exchange_for(request: QueryOptions) -> Exchange | None:
    """Returns the exchange that should make this read; None if its response will not be stored."""
    exchange = _current.get()
    if exchange is None or not exchange.is_open or request.allow_stale or request.min_query_index:
        return None
    return exchange


class _Family(Struct, eq=False, weakref=True):
    """What the entries of one client and one endpoint have in common."""

    client: Hashable
    default_token: str
    counted: MetricsRecording


class _Entry(Struct, gc=False):
    family: _Family
    read: TaggedRead
    response: Response


class RevalidatedResponses:
    """Responses by the bytes of their requests."""

    def __init__(
        self, reader: ConditionalReader, default_token: Callable[[], str], metrics: Metrics
    ) -> None:
        self._reader, self._default_token, self._metrics = reader, default_token, metrics
        self._entries = SizedLru[bytes, _Entry](BYTES_MAX)
        self._families: WeakValueDictionary[Hashable, _Family] = WeakValueDictionary()
        self._in_flight = 0

    def store(
        self,
        data: bytes,
        read: TaggedRead,
        response: Response,
        default_token: str,
        counted: MetricsRecording,
    ) -> None:
        """Keeps the current client's response to the request `data`. Each use repeats `counted`."""
        if (size := len(response.body) + sum(map(len, response.chunks))) > BODY_BYTES_MAX:
            return
        key = client.get(), default_token, *counted.counters, *counted.timers
        family = self._families.setdefault(key, _Family(client.get(), default_token, counted))
        size += ENTRY_COST_BYTES + len(data) + len(read.body) + len(response.head)
        self._entries.put(data, _Entry(family, read, response), size)

    def revalidate(self, data: bytes, count: int, done: Callable[[object], None]) -> bool:
        """Returns True if it takes over `count` equal requests.

        `done` then gets their `Response`, or else the `Exchange` with which to run their handler.
        """
        entry = self._entries.get(data)
        if entry is None or self._in_flight >= IN_FLIGHT_MAX:
            return False
        if entry.family.default_token != self._default_token():
            return False
        self._in_flight += 1
        set_if_changed(client, entry.family.client)
        finish = partial(self._finish, data, entry, count, time.perf_counter(), done)
        self._reader.revalidate(entry.read, finish)
        return True

    def _finish(
        self,
        data: bytes,
        entry: _Entry,
        count: int,
        started: float,
        done: Callable[[object], None],
        outcome: Revalidated,
    ) -> None:
        self._in_flight -= 1
        read = entry.read
        # Consul always sends the whole response, but an equal one need not be rendered again.
        if outcome == NOT_MODIFIED or (
            isinstance(outcome, bytes)
            and etag_of(read.method.name, read.body, [outcome]) == read.etag
        ):
            entry.family.counted.repeat((time.perf_counter() - started) * 1000, count)
            self._metrics.incr("consul.http.revalidated", count)
            done(entry.response)
        else:
            self._entries.discard(data)
            done(Exchange(self._reader, None if outcome is None else (read, outcome)))
