"""The response cache. It finds responses by the bytes of their requests, before these are parsed.

Clients with kept-alive connections send the same bytes again and again. The invariant: **a stored response is
given only if the ordinary way would give the same one at this moment.** A response is therefore stored with
its dependencies, and each time they are compared with the present: the state, leadership, and the permissions
of the token. The headers about the contact to the leader are written anew. Everything else that a response
depends on is part of the request's bytes, or needs a restart to change. Metrics count a repeated response
like any other.

A response is stored only if it comes from this agent's state or views, without waiting, and from one query.
Reads that need another server or a quorum are left to `interfaces.http.revalidation`. A request is stored
when it comes for the second time, so that a client that sends ever new requests drives out no others.
"""

from __future__ import annotations

import mmap
import re
import time
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Hashable, Mapping, Sized
from contextlib import nullcontext
from typing import Any, cast
from weakref import WeakValueDictionary

from msgspec import Struct

from proconsul.agent.agent import Agent
from proconsul.interfaces.http.responses import contact_head, without_contact
from proconsul.interfaces.http.revalidation import Exchange, RevalidatedResponses
from proconsul.net.http import Request, RequestHandler, Response
from proconsul.net.http.batching import REQUEST_BYTES_MAX
from proconsul.rpc.dependencies import Dependencies, Validator, collecting
from proconsul.telemetry.recording import MetricsRecording, record_metrics

BYTES_MAX = 32 << 20
"""The memory of all stored responses."""
ENTRY_FRACTION = 32
"""An entry may need this part of the memory. A larger one would drive out too many others."""
ENTRY_COST_BYTES = 2048
"""The memory of an entry in addition to its request and its response."""
SLOTS = 1 << 20
"""How many recent requests are recognised when they come again. Two in one slot drive each other out."""
_STORED = frozenset({200, 404})
"""Other responses are errors, and are logged each time."""
_SHARED = re.compile(
    rb"GET /v1/(?:kv|health|catalog)/[^ ?]*(?:\?(?![^ ]*(?:index|near|cached))[^ %]*)? "
)
"""Reads that neither wait nor depend on the client's address. Escapes could hide such a parameter."""
_WAITING = re.compile(
    rb"GET /v1/(?:kv|health|catalog)/[^ ?]*\?(?![^ ]*(?:near|cached|%))(?:[^ ]*&)?index=[1-9]"
)
"""Blocking queries whose responses do not depend on the client's address or on the cache."""
_OF_REQUESTS = tuple(f"consul.{part}." for part in ("http", "client.api"))
"""The metrics that count requests. Others count work, which shared requests cause only once."""


class _Family(Struct, eq=False, weakref=True):
    """Responses that depend on the same leadership and permissions, and count in the same metrics.

    Reads of different keys with one token are an example. They are checked and counted together.
    """

    dependencies: Dependencies
    """The dependencies of the first member."""
    counted: MetricsRecording
    default_token: str


class _Entry(Struct):
    """A response with everything that it depends on."""

    family: _Family
    watch: Validator
    index: int | None
    response: Response
    head: tuple[bytes, bytes]
    """The headers before and after those about the contact to the leader."""
    size: int
    contact: tuple[bool, int] | None = None
    """The contact that the headers of `response` tell; None if they do not have it yet."""


class ResponseCache:
    """The handler of an `HttpServer`, in front of the API. The server calls `lookup` before it parses."""

    def __init__(
        self,
        handler: RequestHandler,
        agent: Agent,
        default_token: Callable[[], str],
        bytes_max: int = BYTES_MAX,
    ) -> None:
        """`default_token()` returns the token of requests that have none."""
        self._handler, self._default_token = handler, default_token
        self._contact_if_unchanged = agent.contact_if_unchanged
        self._counts_calls = agent.counts_calls
        self._reader = agent.reader
        self._revalidated = RevalidatedResponses(agent.reader, default_token, agent.metrics)
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()
        """Responses by request. The one that was not used for the longest time is first."""
        self._families: WeakValueDictionary[Hashable, _Family] = WeakValueDictionary()
        self._bytes, self._bytes_max = 0, bytes_max
        self._seen = mmap.mmap(-1, SLOTS, mmap.MAP_PRIVATE)
        """A part of the hash of the last request in each slot. Pages take memory only once they are used."""

    def __len__(self) -> int:
        return len(self._entries)

    def may_share(self, data: bytes) -> bool:
        """Returns True if one evaluation may answer all such requests that have arrived before it."""
        return not self._counts_calls() and _SHARED.match(data) is not None

    def revalidate(self, data: bytes, count: int, done: Callable[[object], None]) -> bool:
        """Returns True if `done` will get the confirmed response, or else the RPC's new result."""
        return not self._counts_calls() and self._revalidated.revalidate(data, count, done)

    def may_wait_together(self, data: bytes) -> bool:
        """Returns True for a blocking query whose evaluation may answer all that have arrived before it."""
        return _WAITING.match(data) is not None and not self._counts_calls()

    def lookup(self, requests: Mapping[bytes, Sized]) -> dict[bytes, Response]:
        """Returns the responses that are known. Each request comes with the connections that have sent it."""
        started, responses = time.perf_counter(), {}
        contacts: dict[_Family, tuple[bool, int] | None] = {}
        counts: dict[_Family, int] = {}
        for data, connections in requests.items():
            if (entry := self._entries.get(data)) is None:
                continue
            family = entry.family
            contact = contacts[family] = contacts.get(family) or self._contact(family)
            if contact is None or not entry.watch.is_current(entry.index):
                self._forget(data)
                continue
            if contact != entry.contact:
                if 0 < family.dependencies.request.max_stale_duration_ns < contact[1]:
                    continue
                entry.contact = contact
                entry.response.head = contact_head(*contact).join(entry.head)
            self._entries.move_to_end(data)
            responses[data] = entry.response
            counts[family] = counts.get(family, 0) + len(connections)
        for family, count in counts.items():
            family.counted.repeat((time.perf_counter() - started) * 1000, count)
        return responses

    def _contact(self, family: _Family) -> tuple[bool, int] | None:
        """Returns the contact to the leader, or None if the family's responses may not be given any more."""
        if family.default_token != self._default_token():
            return None
        return self._contact_if_unchanged(family.dependencies)

    def __call__(self, request: Request) -> Response | Coroutine[Any, Any, Response]:
        """Answers a request in the ordinary way, and stores the response if it may be repeated."""
        data = request.received
        if request.method != "GET" or not request.keep_alive:
            return self._handler(request)
        if not self._came_before(data) and not request.copies and not request.prefetched:
            return self._handler(request)
        started, default_token = time.perf_counter(), self._default_token()
        exchange = cast("Exchange | None", request.prefetched) or Exchange(self._reader)
        offered = exchange if self.may_share(data) else nullcontext()
        with offered, collecting() as dependencies, record_metrics() as counted:
            result = self._handler(request)
        if exchange.is_used and not isinstance(result, Response):
            family = _Family(dependencies, counted, default_token)
            return self._store_tagged(request, family, exchange, result, started)
        if not dependencies.are_complete and not request.copies:
            return result
        family = _Family(dependencies, counted, default_token)
        if not isinstance(result, Response):
            return self._store_later(request, family, result, started)
        _count_copies(request, counted, started)
        self._store(data, family, result)
        return result

    async def _store_later(
        self,
        request: Request,
        family: _Family,
        coming: Coroutine[Any, Any, Response],
        started: float,
    ) -> Response:
        """Waits for a response that is encoded in steps or comes from another server."""
        with record_metrics(family.counted):
            result = await coming
        _count_copies(request, family.counted, started)
        # With `max_stale`, the leader may have been asked.
        if (
            family.dependencies.are_complete
            and not family.dependencies.request.max_stale_duration_ns
        ):
            self._store(request.received, family, result)
        return result

    async def _store_tagged(
        self,
        request: Request,
        family: _Family,
        exchange: Exchange,
        coming: Coroutine[Any, Any, Response],
        started: float,
    ) -> Response:
        """Waits for a response that has to be revalidated before it is given again."""
        with record_metrics(family.counted):
            result = await coming
        _count_copies(request, family.counted, started)
        if exchange.read is not None and result.status in _STORED:
            counted = family.counted.only(_OF_REQUESTS)
            self._revalidated.store(
                request.received, exchange.read, result, family.default_token, counted
            )
        return result

    def _came_before(self, data: bytes) -> bool:
        """Returns True if this request has probably come before, and not too long ago."""
        if not 0 < len(data) <= REQUEST_BYTES_MAX:
            return False
        rest, slot = divmod(hash(data), SLOTS)
        mark = rest & 0xFF
        came_before = self._seen[slot] == mark
        self._seen[slot] = mark
        return came_before

    def _store(self, data: bytes, family: _Family, result: Response) -> None:
        if result.status not in _STORED or result.close or result.stream is not None:
            return
        dependencies, counted = family.dependencies, family.counted
        head = without_contact(result.head)
        size = ENTRY_COST_BYTES + len(data) + len(result.body) + sum(map(len, result.chunks))
        if head is None or not dependencies.are_complete or size * ENTRY_FRACTION > self._bytes_max:
            return
        if self._contact(family) is None or not dependencies.watch.is_current(dependencies.index):
            return
        age_max = dependencies.request.max_stale_duration_ns
        key = (
            dependencies.circumstances,
            age_max,
            family.default_token,
            *counted.counters,
            *counted.timers,
        )
        family = self._families.setdefault(key, family)
        response = Response(result.status, result.body, chunks=result.chunks)
        self._forget(data)
        self._entries[data] = _Entry(
            family, dependencies.watch, dependencies.index, response, head, size
        )
        self._bytes += size
        while self._bytes > self._bytes_max:
            self._forget(next(iter(self._entries)))

    def _forget(self, data: bytes) -> None:
        if (entry := self._entries.pop(data, None)) is not None:
            self._bytes -= entry.size


def _count_copies(request: Request, counted: MetricsRecording, started: float) -> None:
    if request.copies:
        counted.only(_OF_REQUESTS).repeat((time.perf_counter() - started) * 1000, request.copies)
