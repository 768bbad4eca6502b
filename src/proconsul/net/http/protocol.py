"""One HTTP/1.1 connection. It receives a request, lets the handler answer it, and sends the response.

If a handler returns a `Response`, it is sent within the same callback, without a task. If it returns a
coroutine, that runs as a task in the server's scope. With a future, a handler waits without a task. As
pipelining requires, the requests of one connection are answered in order. Bytes that arrive meanwhile are
kept up to a limit, and then the client has to wait. Large responses are written in chunks, as fast as the
client receives them.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, cast, override

from proconsul.net.http.incoming import BODY, HEADERS, IDLE, Incoming, forget, not_kept
from proconsul.net.http.message import Request, Response, plain_error
from proconsul.net.http.outgoing import Outgoing
from proconsul.runtime.scheduler import throttle

if TYPE_CHECKING:
    from proconsul.net.http.server import HttpServer

log = logging.getLogger("proconsul.http")

type _Result = Response | Coroutine[Any, Any, Response]
type RequestHandler = Callable[[Request], _Result | asyncio.Future[_Result]]
type Admit = Callable[[Request], Response | None]
"""Called after the headers of a request with a body. If it returns a response, the body is refused."""

CHUNK_COST_BYTES = 64
"""The memory of a received chunk in addition to its content."""
_SHUTTING_DOWN = "agent is shutting down"
LARGE_READ_S = 0.0005
"""The estimated cost of reading up to 256 KiB in the next loop iteration, once a connection resumes."""
COUNTED_BYTES_MIN = 4096
"""Smaller amounts are not counted."""


class HttpConnection(asyncio.Protocol):
    """The server's side of one connection."""

    __slots__ = (
        "_at",
        "_chunks",
        "_closing",
        "_counted",
        "_eof",
        "_incoming",
        "_last",
        "_outgoing",
        "_paused_reading",
        "_phase",
        "_server",
        "_task",
        "_unread",
        "deadline",
        "is_stream",
    )  # fmt: skip

    def __init__(self, server: HttpServer, *, is_stream: bool = False) -> None:
        self._server = server
        self.is_stream = is_stream
        """True if the transport is a stream of HTTP/2. The limits then count its connection instead."""
        self._incoming: Incoming
        """Made in `connection_made`, because only `connection_lost` breaks its cycles."""
        self._outgoing = Outgoing(server)
        self._phase = IDLE
        """The phase for which `deadline` was set."""
        self._chunks: list[bytes] = []
        self._at = 0
        """Where the next request begins in the first chunk."""
        self._unread = 0
        """The memory of all chunks."""
        self._counted = False
        self._task: asyncio.Future[Any] | None = None
        """The task or the handler's future that the response in progress waits for."""
        self._paused_reading = False
        self._last = False
        """True if the response in progress is the last."""
        self._eof = False
        self._closing = False
        self.deadline = 0.0

    @property
    def client(self) -> str:
        """The address for connection limits; "" for Unix sockets."""
        return self._incoming.peer[0]

    @property
    def _busy(self) -> bool:
        """True while a response is being computed or sent."""
        return self._task is not None or self._outgoing.busy

    # -- transport callbacks

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._incoming = Incoming(self._server, self._spool_written)
        # uvloop's transports are not subclasses of asyncio's.
        self._outgoing.opened(cast(asyncio.Transport, transport))
        name = transport.get_extra_info("peername")
        if isinstance(name, tuple):
            self._incoming.peer = (name[0], name[1])
        self.deadline = self._server.now() + self._server.limits.idle_timeout_s
        if (refusal := self._server.connection_opened(self)) is not None:
            self.refuse(refusal)

    @override
    def connection_lost(self, error: Exception | None) -> None:
        self._closing = True
        self._drop_received()
        self._incoming.close()
        self._outgoing.lost()
        self._server.sent(self)
        self._server.connection_closed(self)
        if self._task is not None:
            # After its first step: before it, Python would warn that inner coroutines were never awaited.
            asyncio.get_running_loop().call_soon(self._task.cancel)

    @override
    def eof_received(self) -> bool:
        self._eof = True
        if self._task is not None:
            self.deadline = self._server.now() + self._server.limits.half_close_grace_s
        elif self._closing:
            return self._busy
        elif not self._busy and not self._chunks:
            self._proceed()
        return True

    @override
    def pause_writing(self) -> None:
        self._outgoing.pause()
        self.deadline = self._server.now() + self._server.limits.write_timeout_s

    @override
    def resume_writing(self) -> None:
        self._outgoing.resume()
        if self._outgoing.unfinished:
            self._send_more()
        elif self._task is None:
            self._finish_request()
        elif not self._eof:
            self.deadline = float("inf")

    @override
    def data_received(self, data: bytes) -> None:
        if self._closing:
            self._discard(data)
            return
        if not (self._task or self._chunks or self._outgoing.busy):
            if (
                len(data) < self._server.limits.read_ahead_bytes_max
                and self._server.scheduler.has_time()
            ):
                self._receive(data, 0)
                return
            self._server.continue_later(self)
        self._chunks.append(data)
        self._unread += len(data) + CHUNK_COST_BYTES
        self._count()
        if self._unread >= self._server.limits.read_ahead_bytes_max:
            self._pause_reading()

    # -- one request after the other

    def continue_work(self) -> None:
        """Sends more of a response or receives the next request."""
        if self._outgoing.unfinished:
            self._send_more()
        elif self._closing:
            self._discard_more()
        elif self._busy:
            return
        elif self._chunks:
            chunk = self._chunks.pop(0)
            start = self._at
            self._unread -= len(chunk) + CHUNK_COST_BYTES
            self._at = 0
            self._receive(chunk, start)
            if self._paused_reading:
                self._resume_reading()
        else:
            self._proceed()

    def _receive(self, data: bytes, start: int) -> None:
        """Parses up to one request, and begins to answer it if it is complete."""
        end = self._incoming.feed(data, start)
        if end < len(data):
            self._put_back(data, end)
        self._proceed()
        if self._chunks or self._counted:
            self._count()

    def _put_back(self, data: bytes, start: int) -> None:
        self._at = start
        self._chunks.insert(0, data)
        self._unread += len(data) + CHUNK_COST_BYTES

    def _proceed(self) -> None:
        """Answers the next request if it is complete; otherwise waits for the rest."""
        incoming = self._incoming
        if self._eof and not self._chunks:
            incoming.end()
        if (request := incoming.complete) is not None:
            incoming.complete = None
            self._dispatch(request)
        elif incoming.refusal is not None:
            self._send(incoming.refusal, None)
        elif self._chunks:
            self._continue_later()
        elif self._eof:
            self._close()
        else:
            if incoming.phase is not self._phase:
                self._limit_time()
            self._count()

    def _continue_later(self) -> None:
        if not self._busy and not self._closing and not self._incoming.stalled:
            self._server.continue_later(self)

    def _limit_time(self) -> None:
        """Sets the time limit for the present phase."""
        incoming = self._incoming
        limits = self._server.limits
        self._phase = incoming.phase
        if self._phase is IDLE:
            self.deadline = self._server.now() + limits.idle_timeout_s
        elif self._phase is HEADERS:
            self.deadline = self._server.now() + limits.header_timeout_s
        else:
            self.deadline = self._server.now() + limits.body_timeout_s
            if incoming.expects and not incoming.held:
                incoming.expects = False
                self._outgoing.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def _spool_written(self, error: OSError | None) -> None:
        """Continues after a part of a body was written to its file, or could not be."""
        if self._closing:
            return
        if self._incoming.phase is BODY:
            if error is not None:
                self._incoming.refuse(not_kept(error))
            # A large body may take long in total, as long as it makes progress.
            self.deadline = self._server.now() + self._server.limits.body_timeout_s
        self._resume_reading()
        self._continue_later()

    def _pause_reading(self) -> None:
        transport = self._outgoing.transport
        if transport is not None and not self._paused_reading and not self._closing:
            self._paused_reading = True
            transport.pause_reading()

    def _resume_reading(self) -> None:
        """Continues reading unless there is still a reason to wait."""
        transport = self._outgoing.transport
        if (
            self._paused_reading
            and transport is not None
            and not self._closing
            and self._unread < self._server.limits.read_ahead_bytes_max
            and not self._incoming.stalled
        ):
            self._paused_reading = False
            transport.resume_reading()
            self._server.scheduler.spend(LARGE_READ_S)

    # -- responses

    def _dispatch(self, request: Request) -> None:
        try:
            result = self._server.handler(request)
        except Exception:
            log.exception("handler of %s failed", request.method)
            result = plain_error(500)
        self._respond(request, result)

    def _respond(self, request: Request, result: _Result | asyncio.Future[_Result]) -> None:
        if isinstance(result, Response) and result.stream is None:
            forget(request)
            self._send(result, request)
            return
        grace_s = self._server.limits.half_close_grace_s
        self.deadline = self._server.now() + grace_s if self._eof else math.inf
        if isinstance(result, asyncio.Future):
            self._task = result
            result.add_done_callback(partial(self._resume, request))
            return
        self._task = self._server.scope.spawn("request", throttle(self._finish(result, request)))
        self._task.add_done_callback(partial(self._task_done, request))
        if len(request.body) >= COUNTED_BYTES_MIN:
            self._server.count_in_flight(self, len(request.body))

    def _resume(self, request: Request, future: asyncio.Future[_Result]) -> None:
        if future.cancelled() and not self._server.closing:
            return  # the connection is lost
        self._task = None
        result = plain_error(503, _SHUTTING_DOWN) if future.cancelled() else future.result()
        if not isinstance(result, Response) and (self._closing or self._server.scope.closed):
            result.close()
            result = plain_error(503, _SHUTTING_DOWN)
        self._respond(request, result)

    async def _finish(self, result: _Result, request: Request) -> Response:
        """Waits for the response, and sends it if it is a stream."""
        try:
            response = result if isinstance(result, Response) else await result
        except asyncio.CancelledError:
            if self._server.closing:
                self._send(plain_error(503, _SHUTTING_DOWN), request)
            raise
        except Exception:
            log.exception("handler of %s failed", request.method)
            response = plain_error(500)
        if response.stream is not None:
            await self._outgoing.send_stream(response, request)
            self._closing = self._last or response.close or not request.keep_alive
        return response

    def _task_done(self, request: Request, task: asyncio.Future[Response]) -> None:
        """Sends the response, and continues with the next request.

        The responses of one loop iteration thus leave together. If each woke its client between two
        computations, those would run with cold caches.
        """
        self._task = None
        forget(request)
        if len(request.body) >= COUNTED_BYTES_MIN:
            self._server.count_in_flight(self, 0)
        if task.cancelled() or task.exception() is not None:
            self._close()
        elif (response := task.result()).stream is None:
            self._send(response, request)
        elif not self._busy:
            self._finish_request()

    def _finish_request(self) -> None:
        """Closes the connection or continues with the next request, after the client has the response."""
        if self._closing or self._last:
            self._close()
            return
        self._limit_time()
        if self._chunks or self._incoming.refusal is not None:
            self._continue_later()
        elif self._eof:
            self._close()

    def _send(self, response: Response, request: Request | None) -> None:
        if self._outgoing.transport is None:
            return
        close = response.close or request is None or not request.keep_alive or self._last
        if close:
            self._closing = True
            self._drop_received()
        outgoing = self._outgoing
        silent = request is not None and request.method == "HEAD"
        outgoing.send(response, silent=silent, close=close)
        if not outgoing.busy:
            self._finish_request()
        elif outgoing.unfinished:
            self._server.sending(self, response)
            # Hundreds of tasks may get this response in one loop iteration.
            if self._server.scheduler.has_time():
                self._send_more()
            else:
                self._server.continue_later(self)

    def _send_more(self) -> None:
        if not self._outgoing.send_more():
            self._server.continue_later(self)
        elif not self._outgoing.unfinished:
            self._server.sent(self)
            if not self._outgoing.busy:
                self._finish_request()

    # -- memory

    def _count(self) -> None:
        """Tells the server how much memory this client's requests use."""
        size = self._unread + self._incoming.held
        if size >= COUNTED_BYTES_MIN or self._counted:
            self._counted = size >= COUNTED_BYTES_MIN
            self._server.receiving(self, size if self._counted else 0)

    def _drop_received(self) -> None:
        """Forgets requests that will not be answered."""
        self._incoming.drop()
        self._chunks.clear()
        self._at = self._unread = 0
        if self._counted:
            self._counted = False
            self._server.receiving(self, 0)

    def refuse(self, response: Response) -> None:
        """Sends `response` without reading a request, and closes the connection."""
        self._send(response, None)

    def evict(self) -> None:
        """Drops this client's unanswered requests, because the server uses too much memory."""
        self._drop_received()
        if self._busy:
            self._last = True
        else:
            self._send(plain_error(503, "too much is being received, try again later"), None)

    # -- ends

    def _close(self) -> None:
        self._closing = True
        transport = self._outgoing.transport
        if transport is None:
            return
        # A client that does not receive the rest must not keep the connection open.
        self.deadline = self._server.now() + self._server.limits.write_timeout_s
        if self._incoming.phase is BODY and not self._eof:
            self._close_later(transport)
        else:
            transport.close()

    def _close_later(self, transport: asyncio.Transport) -> None:
        """Closes after a refusal while the client still sends its body, as Go's server does.

        The body is thrown away. Otherwise, the operating system would answer it with a reset, which can
        destroy the refusal before the client has read it.
        """
        self._incoming.phase = IDLE
        self._server.continue_later(self)
        if transport.can_write_eof():
            transport.write_eof()
        asyncio.get_running_loop().call_later(self._server.limits.linger_s, transport.close)

    def _discard(self, data: bytes) -> None:
        """Ignores bytes of a refused body, and pauses, because uvloop would read 8 MB in one loop
        iteration."""
        transport = self._outgoing.transport
        is_large = len(data) >= self._server.limits.read_ahead_bytes_max
        if is_large and transport is not None and not transport.is_closing():
            self._paused_reading = True
            transport.pause_reading()
            self._server.continue_later(self)

    def _discard_more(self) -> None:
        transport = self._outgoing.transport
        if self._paused_reading and transport is not None and not transport.is_closing():
            self._paused_reading = False
            transport.resume_reading()
            self._server.scheduler.spend(LARGE_READ_S)

    def abort(self) -> None:
        """Ends the connection and its request immediately."""
        if self._task is not None:
            self._task.cancel()
        if self._outgoing.transport is not None:
            self._outgoing.transport.abort()

    def expire(self) -> None:
        """Closes the connection after a time limit, with an error if possible."""
        if self._busy or self._closing:
            self.abort()
        elif self._phase is IDLE:
            self._close()
        else:
            self._send(plain_error(408), None)

    def shut(self, *, cancel: bool) -> None:
        """Closes an idle connection. A busy one ends after its response, or immediately with `cancel`."""
        if not self._busy:
            self._close()
            return
        self._last = True
        self._drop_received()
        if cancel and self._task is not None:
            self._task.cancel()
