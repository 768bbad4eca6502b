"""Serves HTTP/2 (RFC 9113) by presenting each stream as an HTTP/1.1 connection with one request.

Handlers, limits, batching and the response cache are therefore the same for both versions.
"""

import asyncio
import logging
import math
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from h2 import events
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes

from proconsul.net.http.message import Response, plain_error
from proconsul.net.http.protocol import HttpConnection
from proconsul.net.http.syntax import BadRequestError
from proconsul.net.http.translation import ResponseTranslator, translate_head
from proconsul.net.http2 import Http2Driver
from proconsul.net.stream import StreamError
from proconsul.net.tls import TlsStream
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import WireError

if TYPE_CHECKING:
    from proconsul.net.http.server import HttpServer

log = logging.getLogger("proconsul.http")

WINDOW_BYTES = 1 << 20
"""How much of a body a client may send ahead, as in Go."""
CONNECTION_WINDOW_BYTES = 1 << 30
"""It never closes, so large bodies cannot starve small ones. TCP and `received_bytes_max` bound memory."""
STREAM_COST_BYTES = 16 << 10
"""The memory of a request in flight, in addition to three copies of its head."""
_TOO_MANY = "Too many requests are in flight: try again later"


class StreamSession:
    """One HTTP/2 connection. The server counts, expires and shuts it like an `HttpConnection`."""

    is_stream = False

    def __init__(self, server: HttpServer, tls: TlsStream) -> None:
        self.server = server
        self.tls = tls
        limits = server.limits
        self.client = tls.peer.address[0]
        self.deadline = server.now() + limits.idle_timeout_s
        settings = {
            SettingCodes.MAX_CONCURRENT_STREAMS: limits.streams_max,
            SettingCodes.MAX_HEADER_LIST_SIZE: limits.header_bytes_max,
            SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
        }
        # `h2` would end the connection for one malformed request.
        self.driver = Http2Driver(
            tls, settings, stall_s=limits.write_timeout_s, validates_headers=False
        )
        self.scope = TaskScope("http2")
        self._streams: dict[int, _Stream] = {}
        self._refusal: Response | None = None
        """The response to all further requests. The connection then ends once it has no streams."""
        self._is_closing = False

    async def serve(self) -> None:
        """Serves the connection until it ends. Raises `StreamError`."""
        self._refusal = self.server.connection_opened(self)
        if self._refusal is not None:
            self.deadline = self.server.now() + self.server.limits.linger_s
        try:
            async with self.scope:
                try:
                    self._open_window()
                    await throttle(self.driver.receive(self._on_event), self.client)
                finally:
                    for stream in list(self._streams.values()):
                        stream.abort()
        except (H2Error, WireError, TimeoutError) as error:
            # The messages of `h2` may quote headers, and so tokens.
            log.debug("HTTP/2 failed: from=%s error=%s", self.client, type(error).__name__)
        finally:
            self.server.connection_closed(self)

    def expire(self) -> None:
        """Sends GOAWAY, and drops the connection if the client has not closed it by the next call."""
        if self._is_closing:
            self.tls.abort()
            return
        self._is_closing = True
        self.deadline = self.server.now() + self.server.limits.linger_s
        self.driver.http2.close_connection()
        self.driver.flush()
        self.tls.close_write()

    def shut(self, *, cancel: bool) -> None:
        """Refuses further requests, and closes the connection after the last response."""
        self._refusal = plain_error(503, "agent is shutting down")
        if not self._streams:
            self.expire()

    def remove(self, stream_id: int) -> None:
        """Reports that a stream has ended."""
        del self._streams[stream_id]
        if not self._streams:
            self.deadline = self.server.now() + self.server.limits.idle_timeout_s
            if self._refusal is not None:
                self.expire()

    def _on_event(self, event: events.Event) -> None:
        stream = self._streams.get(getattr(event, "stream_id", 0))
        match event:
            case events.RequestReceived():
                self._begin(event)
            case events.DataReceived():
                self._open_window()
                if stream:
                    stream.receive(event.data, event.flow_controlled_length)
            case events.StreamEnded() if stream:
                stream.end_request()
            case events.StreamReset() if stream:
                stream.abort()
            case _:
                pass

    def _open_window(self) -> None:
        http2 = self.driver.http2
        half = CONNECTION_WINDOW_BYTES // 2
        if http2.inbound_flow_control_window < half:
            http2.increment_flow_control_window(half)

    def _begin(self, event: events.RequestReceived) -> None:
        if len(self._streams) >= self.server.limits.streams_max:
            self.driver.http2.reset_stream(event.stream_id, ErrorCodes.REFUSED_STREAM)
            return
        stream = self._streams[event.stream_id] = _Stream(self, event)
        self.deadline = math.inf  # each stream has its own
        try:
            head, length = translate_head(event.headers, has_body=event.stream_ended is None)
        except BadRequestError as error:
            stream.connection.refuse(plain_error(error.status, str(error)))
            return
        if self._refusal is None and stream.reserve(STREAM_COST_BYTES + 3 * len(head)):
            stream.begin_request(head, length)
        else:
            stream.connection.refuse(self._refusal or plain_error(429, _TOO_MANY))


class _Stream:
    """One stream, with the methods of `asyncio.Transport` that `HttpConnection` uses."""

    def __init__(self, session: StreamSession, request: events.RequestReceived) -> None:
        self._session = session
        self._driver = session.driver
        self._id = request.stream_id
        self._missing = 0
        """The bytes that a body of declared length lacks; -1 for other bodies."""
        self._last_part = b""
        """Completes the request. It is held back until END_STREAM proves that the body is whole."""
        self._unacknowledged = self._reserved = 0
        self._response = ResponseTranslator(request.headers)
        self._sender: asyncio.Task[None] | None = None
        """Runs while a part of the response waits for the client."""
        self._is_reading = True
        self._is_closed = False
        self.connection = HttpConnection(session.server, is_stream=True)
        self.connection.connection_made(cast("asyncio.Transport", self))

    def reserve(self, size: int, *, is_moderate: bool = False) -> bool:
        """Counts memory until the stream ends. Returns False if its client uses too much."""
        session = self._session
        fits = session.server.stream_memory.try_add(session.client, size, is_moderate=is_moderate)
        self._reserved += size if fits else 0
        return fits

    # -- the request

    def begin_request(self, head: bytes, length: int) -> None:
        self._missing = length
        self._last_part = b"0\r\n\r\n" if length < 0 else b""
        self._deliver(head)

    def receive(self, data: bytes, window_bytes: int) -> None:
        self._unacknowledged += window_bytes
        if data and self._missing < 0:
            self._deliver(b"%x\r\n%b\r\n" % (len(data), data))
        elif len(data) > self._missing >= 0:
            self.abort(ErrorCodes.PROTOCOL_ERROR)
        elif data:
            self._missing -= len(data)
            self._deliver(data)
        self._acknowledge()

    def end_request(self) -> None:
        if self._missing > 0:
            self.connection.eof_received()
        else:
            self.connection.data_received(self._last_part)
            self._last_part = b""

    def _deliver(self, data: bytes) -> None:
        if self._missing:
            self.connection.data_received(data)
        else:
            self._last_part = data

    def _acknowledge(self) -> None:
        if self._is_reading and self._unacknowledged > WINDOW_BYTES // 4 and not self._is_closed:
            with suppress(H2Error):  # the connection has ended
                self._driver.http2.increment_flow_control_window(self._unacknowledged, self._id)
            self._unacknowledged = 0
            self._driver.flush()

    # -- the response

    def write(self, data: bytes | memoryview) -> None:
        if self._is_closed:
            return
        try:
            if fields := self._response.feed(bytes(data)):
                self._driver.http2.send_headers(self._id, fields)
            if self._sender is None and not self._send_body():
                self.connection.pause_writing()
        except H2Error:
            self.abort()

    def _send_body(self) -> bool:
        """Sends the pending part of the body. Returns False if a task has to wait for the client."""
        body = self._response.take_body()
        is_complete = self._response.is_complete
        if not body or len(body) <= self._driver.capacity(self._id):
            if body or is_complete:
                self._driver.http2.send_data(self._id, body, end_stream=is_complete)
            if is_complete:
                self.abort(ErrorCodes.NO_ERROR)  # asks the client to stop sending a refused body
        elif self.reserve(len(body), is_moderate=True):
            self._sender = self._session.scope.spawn("response", self._send_later(body))
        else:
            self.abort(ErrorCodes.ENHANCE_YOUR_CALM)
        self._driver.flush()
        return self._sender is None

    async def _send_later(self, body: bytes) -> None:
        try:
            await self._driver.send_data(self._id, body)
            self._sender = None
            self._release(len(body))
            if self._send_body() and not self._is_closed:
                self.connection.resume_writing()
        except H2Error, StreamError, TimeoutError:
            self.abort()

    def _release(self, size: int) -> None:
        self._session.server.stream_memory.add(self._session.client, -size)
        self._reserved -= size

    # -- the rest of asyncio.Transport

    def get_extra_info(self, name: str) -> object:
        tls = self._session.tls
        return {"peername": tls.peer.address, "sslcontext": tls.context}.get(name)

    def set_write_buffer_limits(self, _high: int) -> None:
        """Does nothing, because writing pauses as soon as anything has to wait."""

    def writelines(self, chunks: Iterable[bytes | memoryview]) -> None:
        for chunk in chunks:
            self.write(chunk)

    def can_write_eof(self) -> bool:
        return False

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._acknowledge()

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._response.is_complete:
            self.abort()

    def abort(self, code: ErrorCodes = ErrorCodes.CANCEL) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        with suppress(H2Error):  # both sides have ended the stream
            self._driver.http2.reset_stream(self._id, code)
        self._driver.flush()
        if self._sender is not None:
            self._sender.cancel()
            self._sender = None
        self._release(self._reserved)
        self._session.remove(self._id)
        asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)
