"""Answers equal reads together if they arrive in the same loop iteration.

All of them have arrived before their response is looked up or computed, so it is as new as if each had its
own. This module compares bytes and knows nothing of the API: `BatchPolicy` says which responses may be used
again.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sized
from functools import partial
from typing import TYPE_CHECKING, Protocol

from proconsul.net.http.message import Response
from proconsul.net.http.outgoing import CHUNK_BYTES, head_of
from proconsul.runtime.scheduler import SLICE_S

if TYPE_CHECKING:
    from proconsul.net.http.protocol import HttpConnection
    from proconsul.net.http.server import HttpServer

REQUEST_BYTES_MAX = 4096
"""Longer requests are not compared, as that takes time, too."""
BATCHED_MAX = 256
"""How many different requests are looked up in one loop iteration. Further ones are answered in the ordinary
way."""
BATCH_S = 0.02
"""If nothing changes, a blocking query waits at most this much longer than it would alone."""


class BatchPolicy(Protocol):
    """Classifies requests by their bytes, before they are parsed. No method may block."""

    def lookup(self, requests: Mapping[bytes, Sized], /) -> Mapping[bytes, Response]:
        """Returns the responses that are known. Each request comes with the connections that have sent it."""
        ...

    def revalidate(self, data: bytes, count: int, done: Callable[[object], None], /) -> bool:
        """Returns True if it has a response for these `count` requests that has to be confirmed first.

        `done` is then called once, now or later: with the `Response`, or with `Request.prefetched`.
        """
        ...

    def may_share(self, data: bytes, /) -> bool:
        """Returns True if one run of the handler may answer several such requests."""
        ...

    def may_wait_together(self, data: bytes, /) -> bool:
        """Returns True for a blocking query that may share its evaluation with equal ones."""
        ...


class GetBatcher:
    """The reads that wait for the end of this loop iteration. A connection has one here at most."""

    def __init__(self, server: HttpServer, batch_policy: BatchPolicy) -> None:
        self._server, self._policy = server, batch_policy
        self._loop = asyncio.get_running_loop()
        self._batched: dict[bytes, list[HttpConnection]] = {}
        self._small: deque[tuple[HttpConnection, Response, bytes]] = deque()
        """Responses that are not sent yet, with their encodings."""
        self._large: deque[tuple[HttpConnection, Response, bytes]] = deque()
        """Unsent responses without encodings. Their own queue keeps them from delaying small ones."""
        self._waits = _BlockingQueries()
        self._latest: HttpConnection | None = None
        self._is_scheduled = False

    def add(self, connection: HttpConnection, data: bytes) -> None:
        """Takes a request. Either `connection.send_shared` or `connection.parse_batched` will be called."""
        if len(self._batched) >= BATCHED_MAX:
            connection.parse_batched()
            return
        self._batched.setdefault(data, []).append(connection)
        is_alone, self._latest = connection is self._latest, connection
        if self._is_scheduled:
            return
        if is_alone:  # nobody else has asked since its last request, so it does not wait for others
            self._is_scheduled = True
            self._work()
        else:
            self._schedule()

    def respond(self, connections: Iterable[HttpConnection], response: Response) -> None:
        """Sends the same response on all connections."""
        body, queue, encoded = response.body, self._large, b""
        if len(body) <= CHUNK_BYTES and not response.chunks and not response.close:
            queue = self._small
            encoded = head_of(response, self._server.date(), len(body), close=False) + body
        for connection in connections:
            queue.append((connection, response, encoded))
        if not self._is_scheduled:
            self._schedule()

    def _revalidated(self, connections: list[HttpConnection], outcome: object) -> None:
        if isinstance(outcome, Response):
            self.respond(connections, outcome)
        elif remaining := [connection for connection in connections if connection.is_open]:
            remaining[0].parse_batched(remaining[1:], outcome)

    def _schedule(self) -> None:
        self._is_scheduled = True
        self._loop.call_soon(self._work)

    def _work(self) -> None:
        """Finds responses, and sends them afterwards: a burst of writes wakes a client less often."""
        batched, self._batched = self._batched, {}
        try:
            known = self._policy.lookup(batched)
            for data, connections in batched.items():
                if (response := known.get(data)) is not None:
                    self.respond(connections, response)
                elif self._policy.revalidate(
                    data, len(connections), partial(self._revalidated, connections)
                ):
                    continue
                elif len(connections) > 1 and self._policy.may_share(data):
                    connections[0].parse_batched(connections[1:])
                elif self._policy.may_wait_together(data):
                    self._waits.add(data, connections)
                else:
                    for connection in connections:
                        connection.parse_batched()
            for queue in (self._small, self._large):
                until = time.perf_counter() + SLICE_S
                while queue and time.perf_counter() < until:
                    connection, response, encoded = queue.popleft()
                    connection.send_shared(response, encoded)
        finally:
            self._is_scheduled = False
            if self._batched or self._small or self._large:
                self._schedule()


class _BlockingQueries:
    """Lets equal blocking queries wait as one, so that a change costs one evaluation for many clients.

    While one is in flight, equal ones form a batch. That begins after `BATCH_S`, or as soon as an equal query
    returns, so the news of a change is never delayed.
    """

    def __init__(self) -> None:
        self._waiting: Counter[bytes] = Counter()
        """The number of evaluations in progress, for requests that have any."""
        self._batched: dict[bytes, tuple[list[HttpConnection], asyncio.TimerHandle]] = {}

    def add(self, data: bytes, connections: list[HttpConnection]) -> None:
        """Takes the connections that have just sent the request `data`."""
        if data in self._batched:
            self._batched[data][0].extend(connections)
        elif data in self._waiting:
            timer = asyncio.get_running_loop().call_later(BATCH_S, self._begin_batch, data)
            self._batched[data] = connections, timer
        else:
            self._begin(data, connections)

    def _begin_batch(self, data: bytes) -> None:
        connections, timer = self._batched.pop(data)
        timer.cancel()
        self._begin(data, connections)

    def _begin(self, data: bytes, connections: list[HttpConnection]) -> None:
        remaining = [connection for connection in connections if connection.is_open]
        if remaining and (task := remaining[0].parse_batched(remaining[1:])) is not None:
            self._waiting[data] += 1
            task.add_done_callback(lambda _: self._finish_request(data))

    def _finish_request(self, data: bytes) -> None:
        if others := self._waiting.pop(data) - 1:
            self._waiting[data] = others
        if data in self._batched:
            self._begin_batch(data)
