"""The HTTP server: listeners, counts and time limits of connections, and a graceful end."""

import asyncio
import logging
import os
import ssl
import stat
import time
from collections import Counter
from collections.abc import Callable, Collection
from functools import partial

from proconsul.net.dual_stack import BACKLOG, bound_address, listen_tcp
from proconsul.net.http.limits import HttpLimits
from proconsul.net.http.message import Request, Response
from proconsul.net.http.protocol import Admit, HttpConnection, RequestHandler
from proconsul.net.http.spool import Spools
from proconsul.net.http.tls_listener import TlsListener
from proconsul.net.tcp_server import set_permissions
from proconsul.net.tls import TlsStream
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scheduler import running_scheduler
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.workers import load
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import Address
lazy from proconsul.net.http.streams import StreamSession

log = logging.getLogger("proconsul.http")

SWEEP_INTERVAL_S = 1.0
_TOO_MANY = b"Your IP is issuing too many concurrent connections, please rate limit your calls\n"


class HttpServer:
    """Serves `handler` on any number of TCP, TLS and Unix listeners.

    Create and use it within a running loop. `handler` is called for each request, in order per connection
    (see `protocol`). `admit` may refuse a body before it is read. If `spools` returns True, a request's body
    is kept in a temporary file (`Request.spool`), and one such file is reserved for requests that
    `is_authorized` accepts.
    """

    def __init__(
        self,
        handler: RequestHandler,
        *,
        limits: HttpLimits | None = None,
        admit: Admit | None = None,
        spools: Callable[[Request], bool] | None = None,
        is_authorized: Callable[[Request], bool] = lambda _: False,
        metrics: Metrics | None = None,
    ) -> None:
        self.handler = handler
        self.admit = admit
        self.spools = spools
        self.is_authorized = is_authorized
        self.limits = limits or HttpLimits()
        self.kept = Spools(self.limits.spools_max)
        self.scope = TaskScope("http")
        self.closing = False
        self._metrics = metrics
        self._loop = asyncio.get_running_loop()
        self.now = self._loop.time
        self._listeners: list[asyncio.Server] = []
        self._tls_listeners: list[TlsListener] = []
        self._unix_paths: list[tuple[str, int]] = []
        self._connections: set[HttpConnection | StreamSession] = set()
        self._streams = 0
        """How many of `_connections` are streams of HTTP/2."""
        self.stream_memory = ByteBudget[str](self.limits.streams_bytes_max)
        """The memory of those streams, by client."""
        self._per_client: Counter[str] = Counter()
        self._received = ByteBudget[HttpConnection](self.limits.received_bytes_max)
        self._in_flight = ByteBudget[HttpConnection](self.limits.received_bytes_max)
        self._unsent = ByteBudget[HttpConnection](self.limits.unsent_bytes_max)
        self._later: set[HttpConnection] = set()
        """Connections that wait in the scheduler."""
        self.scheduler = running_scheduler()
        self._idle = asyncio.Event()
        self._idle.set()
        self._date_second = 0
        self._date = b""
        self._sweeper: asyncio.TimerHandle | None = None
        """Runs only while there are connections, because waking up is most of an idle agent's work."""

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._connections) - self._streams

    async def listen_tcp(
        self,
        host: str,
        port: int,
        configured: Collection[Address | str] = (),
        *,
        tls: Callable[[], ssl.SSLContext] | None = None,
        handshake_timeout_s: float = 5.0,
    ) -> tuple[str, int]:
        """Listens on an address and returns the bound one. Port 0 takes a free one. Raises OSError.

        `tls` returns the context for each new connection. Clients may choose HTTP/2 or HTTP/1.1 by ALPN.
        A wildcard stands for both IPv4 and IPv6, unless `configured` has an address of the other family.
        """
        if tls is not None:
            listener = self._add_tls_listener(tls, handshake_timeout_s)
            await listener.server.start(host, port, configured)
            return listener.server.address
        servers = await listen_tcp(partial(HttpConnection, self), (host, port), configured)
        self._listeners += servers
        return bound_address(servers[0])

    def _add_tls_listener(self, tls: Callable[[], ssl.SSLContext], timeout_s: float) -> TlsListener:
        listener = TlsListener(
            tls,
            lambda: HttpConnection(self),
            self._serve_http2,
            handshake_timeout_s=timeout_s,
            pending_max=lambda: self.limits.connections_per_client_max,
        )
        self._tls_listeners.append(listener)
        return listener

    async def _serve_http2(self, stream: TlsStream) -> None:
        await load("proconsul.net.http.streams")
        await StreamSession(self, stream).serve()

    async def listen_unix(
        self,
        path: str,
        *,
        mode: int | None = None,
        user: str = "",
        group: str = "",
        tls: Callable[[], ssl.SSLContext] | None = None,
        handshake_timeout_s: float = 5.0,
    ) -> None:
        """Listens on a Unix socket. Replaces one that a dead process left behind.

        `mode` has its permission bits. `user` and `group` are the names or numbers of its owner. Raises
        OSError, also if `path` exists and is not a socket, and LookupError for unknown names.
        """
        try:
            if stat.S_ISSOCK(os.stat(path).st_mode):
                os.unlink(path)
        except FileNotFoundError:
            pass
        if tls is None:
            serve = partial(HttpConnection, self)
            self._listeners.append(
                await self._loop.create_unix_server(serve, path, backlog=BACKLOG)
            )
        else:
            await self._add_tls_listener(tls, handshake_timeout_s).server.start_unix(path)
        set_permissions(path, mode, user, group)
        self._unix_paths.append((path, os.stat(path).st_ino))

    async def aclose(self, grace_s: float = 1.0) -> None:
        """Stops listening, lets requests finish for `grace_s`, and then ends the others with 503."""
        self.closing = True
        if self._sweeper is not None:
            self._sweeper.cancel()
        for listener in self._listeners:
            listener.close()
        for tls_listener in self._tls_listeners:
            tls_listener.server.stop_listening()
        for connection in list(self._connections):
            connection.shut(cancel=False)
        if self._connections and grace_s > 0:
            await wait_for_event(self._idle, grace_s)
        for connection in list(self._connections):
            connection.shut(cancel=True)
        await self.scope.aclose()
        if self._connections and not await wait_for_event(self._idle, 1.0):
            for connection in list(self._connections):
                connection.expire()
        for tls_listener in self._tls_listeners:
            await tls_listener.server.aclose()
        await self.kept.aclose()
        for listener in self._listeners:
            await listener.wait_closed()
        for path, inode in self._unix_paths:
            try:
                if os.stat(path).st_ino == inode:
                    os.unlink(path)
            except FileNotFoundError:
                pass

    def connection_opened(self, connection: HttpConnection | StreamSession) -> Response | None:
        """Counts a connection. Returns a response if it is refused."""
        self._connections.add(connection)
        self._idle.clear()
        self._plan_sweep()
        if connection.is_stream:
            self._streams += 1
            return None
        self._per_client[connection.client] += 1
        if self.closing or self.connections > self.limits.connections_max:
            return Response(503, b"", close=True)
        limit = self.limits.connections_per_client_max
        if connection.client and limit > 0 and self._per_client[connection.client] > limit:
            if self._metrics is not None:
                self._metrics.incr("consul.http.connections_refused")
            return Response(429, _TOO_MANY, b"Content-Type: text/plain\r\n", close=True)
        return None

    def connection_closed(self, connection: HttpConnection | StreamSession) -> None:
        """Reverts `connection_opened`."""
        self._connections.discard(connection)
        if connection.is_stream:
            self._streams -= 1
        elif left := self._per_client[connection.client] - 1:
            self._per_client[connection.client] = left
        else:
            del self._per_client[connection.client]
        if not self._connections:
            self._idle.set()

    # -- shared time and memory

    def continue_later(self, connection: HttpConnection) -> None:
        """Calls `connection.continue_work` when the scheduler has time for its client."""
        if connection not in self._later:
            self._later.add(connection)
            self.scheduler.defer(partial(self._continue, connection), connection.client)

    def _continue(self, connection: HttpConnection) -> None:
        self._later.remove(connection)
        connection.continue_work()

    def receiving(self, connection: HttpConnection, size: int) -> None:
        """Counts the memory of unanswered requests. If it is too much, the largest are dropped."""
        self._received.set(connection, size)
        self._bound_received()

    def count_in_flight(self, connection: HttpConnection, size: int) -> None:
        """Counts the body of a request that is being answered and therefore cannot be dropped."""
        self._in_flight.set(connection, size)
        if size:
            self._bound_received()

    def _bound_received(self) -> None:
        for largest in self._received.evict_largest(reserved=self._in_flight.total):
            self._dropped("received")
            largest.evict()

    def sending(self, connection: HttpConnection, response: Response) -> None:
        """Counts a large response. If there are too many, the slowest clients lose theirs."""
        body = response.chunks or response.body
        size = sum(map(len, response.chunks)) or len(response.body)
        self._unsent.set_shared(connection, body, size)
        for slowest in self._unsent.evict_slowest(lambda held: held.deadline):
            self._dropped("unsent")
            slowest.abort()

    def sent(self, connection: HttpConnection) -> None:
        """Reports that the client has received its response, or is gone."""
        self._unsent.release(connection)

    def _dropped(self, what: str) -> None:
        if self._metrics is not None:
            self._metrics.incr("consul.http.dropped", 1, (("memory", what),))

    def date(self) -> bytes:
        """Returns the value of the Date header, which is formatted once per second."""
        second = int(time.time())
        if second != self._date_second:
            self._date_second = second
            # `strftime` depends on the locale, which this process never sets.
            shown = time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(second))
            self._date = shown.encode("ascii")
        return self._date

    def _sweep(self) -> None:
        now = self._loop.time()
        for connection in [c for c in self._connections if c.deadline < now]:
            connection.expire()
        self._sweeper = None
        self._plan_sweep()

    def _plan_sweep(self) -> None:
        if self._sweeper is None and self._connections and not self.closing:
            self._sweeper = self._loop.call_later(SWEEP_INTERVAL_S, self._sweep)
