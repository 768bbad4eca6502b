"""Answers repeated reads from the validated cache, in front of the API (docs/design/reads.md).

The invariant: **a stored response is given only if the handler would give the same one at this moment.** The
key has every part of the request that the response depends on. The rest is validated at each use: by this
agent if the response came from its state or views, and otherwise by the leader, with an entity tag.

The key is the target, the client's IP address, the agent's default token, and the `KEYED_HEADERS`. It omits
other headers, so that a tracing header does not defeat the cache. The address is in the key because the RPC
carries it, and because time is shared by address.

Only the statuses 200 and 404 are stored, so errors and denials always reach the logs. A response is admitted
at its second request, and a revalidated read is at full speed from its fourth. A reload empties the cache.
With `limits.rpc_rate`, an agent does not revalidate. With `limits.request_limits`, a server evaluates every
call.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from typing import Any

from msgspec import Struct

from proconsul.agent.agent import Agent
from proconsul.interfaces.http.api import HandlerResult, complete
from proconsul.interfaces.http.responses import contact_head, without_contact
from proconsul.net.http import Request, Response
from proconsul.reads.cache import CachedRead, ValidatedCache
from proconsul.reads.exchange import Exchange, Prefetched
from proconsul.rpc.dependencies import Dependencies
from proconsul.rpc.etag import Revalidated, TaggedRead
from proconsul.runtime.clients import client, set_if_changed
from proconsul.telemetry.recording import MetricsRecording

BYTES_MAX = 48 << 20
"""The memory of all stored responses."""
KEY_BYTES_MAX = 4096
IN_FLIGHT_MAX = 1024
"""A revalidation continues if its client disconnects. Beyond this number, requests go to the handler."""
KEYED_HEADERS = (
    b"x-consul-token", b"authorization", b"accept-encoding", b"cache-control", b"x-forwarded-for",
    b"x-consul-namespace", b"x-consul-partition",
)  # fmt: skip
"""If the handler or the audit log looks at any other header, the response is not stored."""
CACHED_PATHS = (b"/v1/kv/", b"/v1/health/", b"/v1/catalog/")
"""The routes that query a method with `is_cacheable`. A test derives the same list from the handlers.

Other requests skip the lookup, and the recording that has to begin before a handler names its method."""
_STORED = frozenset({200, 404})
"""Other responses are errors, which are logged and audited each time."""
_OF_REQUESTS = tuple(f"consul.{part}." for part in ("api", "client.api"))
"""The metrics that every hit repeats."""
_OF_READS = (*_OF_REQUESTS, *(f"consul.{part}." for part in ("rpc", "health", "catalog", "cache")))
"""The metrics that a hit repeats if no server counts the read."""

type _Key = tuple[bytes | str | None, ...]


class _Local(Struct):
    """A response from this agent's state or views."""

    response: Response
    dependencies: Dependencies
    head: tuple[bytes, bytes]
    """The headers before and after those about the contact to the leader."""


class _Tagged(Struct, gc=False):
    """A response that needs another server or a quorum."""

    response: Response
    read: TaggedRead
    client: Hashable


class _Evaluation(Struct):
    """What is known about one run of the handler."""

    key: _Key
    headers_read: set[bytes]
    exchange: Exchange
    dependencies: Dependencies
    counted: MetricsRecording


class ResponseCache:
    """The handler of an `HttpServer`. It calls `handler` for everything that it cannot answer."""

    def __init__(
        self,
        handler: Callable[[Request], HandlerResult],
        agent: Agent,
        default_token: Callable[[], str],
        bytes_max: int = BYTES_MAX,
    ) -> None:
        """`default_token()` returns the token of requests that have none."""
        self._handler = handler
        self._agent = agent
        self._default_token = default_token
        self._cache = ValidatedCache[_Local | _Tagged]("responses", bytes_max, agent.metrics)
        self._in_flight = 0

    def __len__(self) -> int:
        return len(self._cache)

    def __call__(self, request: Request) -> HandlerResult | asyncio.Future[HandlerResult]:
        """Answers a request. Returns a future while a server revalidates the stored response."""
        if request.method != "GET" or request.body or not request.target.startswith(CACHED_PATHS):
            return self._handler(request)
        started = time.perf_counter()
        key = self._key(request)
        if (entry := self._cache.get(key)) is None:
            return self._evaluate(request, key)
        stored = entry.value
        if isinstance(stored, _Local):
            if (response := self._validate(stored)) is not None:
                self._cache.count_hit(entry, (time.perf_counter() - started) * 1000)
                return response
        elif self._in_flight < IN_FLIGHT_MAX and not self._agent.counts_calls():
            self._in_flight += 1
            future: asyncio.Future[HandlerResult] = asyncio.Future()
            set_if_changed(client, stored.client)
            finish = partial(self._finish_revalidation, request, entry, started, future)
            self._agent.reader.revalidate(stored.read, finish)
            return future
        return self._evaluate(request, key)

    def _key(self, request: Request) -> _Key:
        """The address is part of the RPC, and identifies the client whose share of time a read uses."""
        headers = map(request.headers.get, KEYED_HEADERS)
        return request.target, request.peer[0], self._default_token(), *headers

    # -- hits

    def _validate(self, stored: _Local) -> Response | None:
        """Returns the response with the present contact to the leader; None if it may be outdated."""
        dependencies = stored.dependencies
        response = stored.response
        if not dependencies.watch.is_current(dependencies.index):
            return None
        if (contact := self._agent.contact_if_unchanged(dependencies)) is None:
            return None
        if 0 < dependencies.request.max_stale_duration_ns < contact[1]:
            return None
        head = contact_head(*contact).join(stored.head)
        return Response(response.status, response.body, head, chunks=response.chunks)

    def _finish_revalidation(
        self,
        request: Request,
        entry: CachedRead[Any],
        started: float,
        future: asyncio.Future[HandlerResult],
        outcome: Revalidated,
    ) -> None:
        self._in_flight -= 1
        stored: _Tagged = entry.value
        if future.cancelled():
            return
        if stored.read.is_confirmed_by(outcome):
            self._cache.count_hit(entry, (time.perf_counter() - started) * 1000)
            self._agent.metrics.incr("consul.http.revalidated")
            future.set_result(stored.response)
        else:
            prefetched = None if outcome is None else (stored.read, outcome)
            future.set_result(self._evaluate_later(request, prefetched))

    # -- misses

    async def _evaluate_later(self, request: Request, prefetched: Prefetched | None) -> Response:
        return await complete(self._evaluate(request, self._key(request), prefetched))

    def _evaluate(
        self, request: Request, key: _Key, prefetched: Prefetched | None = None
    ) -> HandlerResult:
        """Runs the handler, and stores the response if it can be validated and is likely to be used."""
        request.headers_read = set()
        self._cache.discard(key)
        is_wanted = self._cache.admit(key) or prefetched is not None
        is_tagged = is_wanted and not self._agent.counts_calls()
        exchange = Exchange(self._agent.reader if is_tagged else None, prefetched)
        with exchange, Dependencies() as dependencies, MetricsRecording() as counted:
            result = self._handler(request)
        if exchange.is_cacheable:
            self._cache.count_miss()
        if not (exchange.is_cacheable and is_wanted):
            return result
        evaluation = _Evaluation(key, request.headers_read, exchange, dependencies, counted)
        if not isinstance(result, Response):
            return self._store_later(evaluation, result)
        self._store(evaluation, result)
        return result

    async def _store_later(
        self, evaluation: _Evaluation, coming: Coroutine[Any, Any, Response]
    ) -> Response:
        """Waits for a response that is encoded in steps or comes from another server."""
        with evaluation.dependencies as dependencies, evaluation.counted:
            response = await coming
        # With `max_stale`, the local result may have been replaced by the leader's.
        if not (dependencies.are_complete and dependencies.request.max_stale_duration_ns):
            self._store(evaluation, response)
        return response

    def _store(self, evaluation: _Evaluation, response: Response) -> None:
        key = evaluation.key
        counted = evaluation.counted
        if response.status not in _STORED or not evaluation.headers_read.issubset(KEYED_HEADERS):
            return
        if (key_bytes := sum(map(len, filter(None, key)))) > KEY_BYTES_MAX:
            return
        # The RPC or the watch repeats the key, and a local response has its head twice.
        size = 2 * (key_bytes + len(response.head))
        size += len(response.body) + sum(map(len, response.chunks))
        if (read := evaluation.exchange.read) is not None:
            tagged = _Tagged(response, read, client.get())
            self._cache.put(key, tagged, size, counted.only(_OF_REQUESTS))
        elif evaluation.dependencies.are_complete and (head := without_contact(response.head)):
            evaluation.dependencies.compact()
            local = _Local(response, evaluation.dependencies, head)
            self._cache.put(key, local, size, counted.only(_OF_READS))
