"""The server's side of a batch stream.

Each call runs in a task of its own, through the same dispatcher as on an ordinary stream, so a slow call
delays no other. A long response gets a stream of its own, with its own flow control.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from proconsul.net.buffer import StreamError
from proconsul.rpc.batch.outbox import Outbox
from proconsul.rpc.etag import ConditionalBody
from proconsul.rpc.heartbeats import caller_stream
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.methods import policy_of
from proconsul.rpc.server.session import Dispatch, error_message, send_rest, until_stalled
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.runtime.scheduler import running_scheduler, throttle
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port
from proconsul.util.errors import WireError
from proconsul.wire.batch import CALLS_MAX, RESPONSE_BYTES_MAX, BatchCall, BatchReply, call_decoder
from proconsul.wire.netrpc import encode_response

log = logging.getLogger("proconsul.rpc")

LINGERING_MAX = 8192
"""How many streams of a session may be closed on our side, but not on the peer's."""
_ENDED = "rpc error making call: stream closed"
"""The final reply to a call that was cancelled, or whose response took another stream."""

type Confirm = Callable[[bytes, Callable[[bool], None]], None]
"""`confirm(etag, done)` calls `done` now or later, with True if that response is known to be current."""


class BatchServer:
    """Answers the calls of one batch stream."""

    def __init__(
        self,
        stream: YamuxStream,
        dispatch: Dispatch,
        confirm: Confirm,
        metrics: Metrics,
        shared: SharedLimits,
    ) -> None:
        self._stream = stream
        self.peer = stream.peer
        self._shared = shared
        self._dispatch = dispatch
        self._confirm = confirm
        self._metrics = metrics
        self._outbox = Outbox(self._write)
        self._decoder = call_decoder()
        self._scope = TaskScope("rpc-batch")
        self._scheduler = running_scheduler()
        self._calls: dict[int, asyncio.Task[None] | None] = {}
        """The calls without a final reply. None stands for one that waits for `confirm`."""
        self._cancelled: set[int] = set()
        self._received = 0
        """The items that arrived since the last message was written."""
        self._is_over = False
        self._wake = asyncio.Event()
        """Set when the stream has ended, or when the peer does not read."""

    async def serve(self) -> None:
        """Returns when the stream has ended. Calls in progress are cancelled."""
        stream = self._stream
        try:
            stream.attach(self)
            while await self._wake.wait() and not self._is_over:
                with until_stalled(stream, asyncio.get_running_loop().time()):
                    await stream.drain()
                self._shared.unsent.release(self)
                if not self._is_over:
                    self._wake.clear()
        except TimeoutError:
            self._refuse("its replies are not read")
        finally:
            self.eof_received()
            self._shared.unsent.release(self)
            await self._scope.aclose()

    # -- Receiver

    def data_received(self, data: bytes) -> None:
        was_unfinished = self._decoder.rest
        try:
            calls = self._decoder.feed(data)
            self._received += len(calls)
            if self._received > 3 * CALLS_MAX:  # cancellations may cross their replies
                raise WireError("too many calls")
            for call in calls:
                self._begin(call)
        except WireError as error:
            self._refuse(str(error))
        if (was_unfinished or self._decoder.rest) and not self._is_over:
            self._stream.hold(len(self._decoder.rest), 0)

    def eof_received(self) -> None:
        self._is_over = True
        self._stream.close_nowait()
        self._wake.set()

    def connection_lost(self, _error: StreamError, /) -> None:
        self.eof_received()

    abort = eof_received

    # -- calls

    def _begin(self, call: BatchCall) -> None:
        number = call.number
        if not call.method:
            if number in self._calls and number not in self._cancelled:
                self._cancelled.add(number)
                if (task := self._calls[number]) is not None:
                    task.cancel()
        elif number in self._calls or len(self._calls) >= CALLS_MAX:
            raise WireError("too many calls")
        elif call.etag:
            self._calls[number] = None
            done = partial(self._continue, call)
            if self._scheduler.has_time():
                self._confirm(call.etag, done)
            else:
                self._scheduler.defer(
                    partial(self._confirm, call.etag, done), self.peer.address[:1]
                )
        else:
            self._continue(call, is_current=False)

    def _continue(self, call: BatchCall, is_current: bool) -> None:
        if is_current:
            self._finish(call, BatchReply(call.number))
        elif not self._is_over:
            work = throttle(self._run(call), self.peer.address[0])
            self._calls[call.number] = self._scope.spawn("call", work)

    async def _run(self, call: BatchCall) -> None:
        reply = BatchReply(call.number, error=_ENDED)
        caller_stream.set(self._stream)
        try:
            # A write that was buffered until its sender gave up would now overwrite newer ones.
            if call.number in self._cancelled or self._is_over:
                return
            body = ConditionalBody.of(call.body, call.etag) if call.etag else call.body
            try:
                parts = await self._dispatch(call.method, body, self.peer)
                error = ""
            except Exception as failure:  # noqa: BLE001 - the edge where all errors become replies
                parts = []
                error = error_message(failure, call.method, self.peer, self._metrics)
            if sum(map(len, parts)) + 4 * len(error) <= RESPONSE_BYTES_MAX:
                reply.body = b"".join(parts)
                reply.error = error.encode(errors="replace").decode()
            else:
                await self._push(call, [encode_response(call.method, 0, b"", error), *parts])
        finally:
            self._finish(call, reply)

    def _finish(self, call: BatchCall, reply: BatchReply) -> None:
        del self._calls[call.number]
        self._cancelled.discard(call.number)
        size = len(reply.body) + 4 * len(reply.error)
        self._outbox.add(reply, size, corked=not policy_of(call.method).is_read)

    async def _push(self, call: BatchCall, parts: list[bytes]) -> None:
        """Sends an ordinary net/rpc response on a new stream."""
        session = self._stream.session
        if not session.core.can_open or len(session.core) - len(session) > LINGERING_MAX:
            session.abort()  # the peer does not acknowledge such streams, or never closes them
        with suppress(StreamError):
            stream = await session.open_stream()
            try:
                stream.on_end(stream.abort)
                self._outbox.add(BatchReply(call.number, stream_id=stream.stream_id))
                stream.write_nowait(parts[0])
                await send_rest(stream, parts, self._shared)
            finally:
                stream.close_nowait()

    def _write(self, message: bytes) -> None:
        stream = self._stream
        self._received = 0
        try:
            stream.write_nowait(message, flush=True)
        except StreamError:
            self.eof_received()
        if self._is_over or not stream.write_paused:
            return
        self._wake.set()
        if stream.queued_writes > 2 * CALLS_MAX:  # impossible if the peer waits for its replies
            self._refuse("its replies are not read")
        else:
            self._shared.hold_response(self, self, stream.write_buffer_size)

    def _refuse(self, reason: str) -> None:
        self._metrics.incr("consul.rpc.request_error")
        log.error("closing a batch stream: from=%s error=%s", host_port(self.peer.address), reason)
        self.eof_received()


class BatchStreams:
    """Serves the batch streams of a server. A connection may have only one, which bounds its calls."""

    def __init__(
        self, dispatch: Dispatch, confirm: Confirm, metrics: Metrics, shared: SharedLimits
    ) -> None:
        self._arguments = dispatch, confirm, metrics, shared
        self._by_session: dict[object, YamuxStream] = {}

    async def serve(self, stream: YamuxStream) -> None:
        """Returns when the stream has ended. Raises `WireError`, `StreamError`."""
        if (other := self._by_session.get(stream.session)) is not None and not other.broken:
            raise WireError("the connection has a batch stream already")
        self._by_session[stream.session] = stream
        try:
            await BatchServer(stream, *self._arguments).serve()
        finally:
            if self._by_session.get(stream.session) is stream:
                del self._by_session[stream.session]
