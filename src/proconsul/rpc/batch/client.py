"""The caller's side of a batch stream. It needs no task, and one timer serves the deadlines of all calls."""

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from functools import partial

from msgspec import Struct

from proconsul.domain.error_decoder import remote_error
from proconsul.net.buffer import StreamError
from proconsul.rpc.batch.outbox import Outbox
from proconsul.rpc.errors import TransportError
from proconsul.rpc.etag import ConditionalBody
from proconsul.rpc.methods import policy_of
from proconsul.rpc.yamux.progress import QUEUE_FACTOR
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.util.errors import WireError
from proconsul.wire.batch import CALLS_MAX, REQUEST_BYTES_MAX, BatchCall, BatchReply, reply_decoder

UNANSWERED_BYTES_MAX = 96 << 10
"""Unanswered requests stay below half of a yamux window. The cancellation of a write therefore reaches a
paused server, which would otherwise carry out the write long after its caller has given up."""

type Outcome = bytes | YamuxStream | Exception
"""The body of a response, the stream that carries a long one, or the error. The receiver closes a stream."""


class _Pending(Struct):
    method: str
    size: int
    began: float
    idle_s: float
    deadline: float
    done: Callable[[Outcome], None] | None
    """None once the caller has an outcome or has left. The call still counts until its final reply."""


class BatchClient:
    """Makes calls on a stream whose server has accepted `wire.batch.OFFER`."""

    def __init__(self, stream: YamuxStream, *, is_remote: bool = False) -> None:
        """If the server `is_remote`, replies may be queued behind others on a slow link."""
        self._stream = stream
        self._is_remote = is_remote
        self._loop = asyncio.get_running_loop()
        self._outbox = Outbox(self._write)
        self._decoder = reply_decoder()
        self._pending: dict[int, _Pending] = {}
        self._pushed: dict[int, YamuxStream] = {}
        """Streams that the server has opened, until a reply names them."""
        self._number = self._bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        self.closed = False
        stream.attach(self)

    def accepts(self, body: bytes) -> bool:
        """Returns True if `send` may be called with this request."""
        return (
            len(body) <= REQUEST_BYTES_MAX
            and len(self._pending) < CALLS_MAX
            and self._bytes < UNANSWERED_BYTES_MAX
            and not self.closed
            and self._stream.session.usable
        )

    def send(
        self,
        method: str,
        body: bytes,
        etag: bytes,
        deadline: float,
        done: Callable[[Outcome], None],
    ) -> int:
        """Starts a call, and returns its number. `done` is called once, unless the call is cancelled.

        The errors are `RemoteError`, `TransportError`, and `TimeoutError` at `deadline` (loop's clock),
        or later if the call is making progress.
        """
        number = self._number = self._number + 1
        size = len(body)
        now = self._loop.time()
        self._pending[number] = _Pending(method, size, now, deadline - now, deadline, done)
        self._bytes += size
        if deadline < self._timer_at:
            self._set_timer(deadline)
        corked = not policy_of(method).is_read
        self._outbox.add(BatchCall(number, method, body, etag), size, corked=corked)
        return number

    async def call(self, method: str, body: bytes, deadline: float) -> Outcome:
        """Makes a call and returns its outcome. If the caller is cancelled, so is the server's work."""
        etag = body.etag if isinstance(body, ConditionalBody) else b""
        future: asyncio.Future[Outcome] = self._loop.create_future()
        number = self.send(method, bytes(body), etag, deadline, partial(_settle, future))
        try:
            return await future
        except BaseException:
            self.cancel(number)
            if future.done() and not future.cancelled():
                _settle(future, future.result())
            raise

    def cancel(self, number: int, error: Exception | None = None) -> None:
        """Asks the server to stop a call that has no outcome yet. The caller gets `error`, if given."""
        if (call := self._pending.get(number)) is not None and (done := call.done) is not None:
            call.done = None
            self._outbox.add(BatchCall(number))
            if error is not None:
                done(error)

    def fail_reads(self) -> None:
        """Ends all calls except writes with `TransportError`."""
        for number, call in list(self._pending.items()):
            if policy_of(call.method).is_read:
                self.cancel(number, _lost("stream closed"))

    def accept(self, stream: YamuxStream) -> None:
        """Takes a stream that the server has opened. Raises `StreamError` if no call can need it."""
        if len(self._pushed) >= len(self._pending):
            raise StreamError("unexpected stream")
        self._pushed[stream.stream_id] = stream

    # -- Receiver

    def data_received(self, data: bytes) -> None:
        try:
            for reply in self._decoder.feed(data):
                self._deliver(reply)
        except WireError as error:
            self.connection_lost(error)
        if not self._pending and self._stream.session.core.has_grown(self._stream.stream_id):
            self.eof_received()  # only closing returns the window to its budget

    def eof_received(self) -> None:
        self.connection_lost(StreamError("EOF"))

    def connection_lost(self, error: Exception) -> None:
        self.closed = True
        self._set_timer(math.inf)
        for stream in (self._stream, *self._pushed.values()):
            stream.close_nowait()
        pending = self._pending
        self._pending = {}
        self._pushed = {}
        for call in pending.values():
            if call.done is not None:
                call.done(_lost(str(error)))

    # -- inner workings

    def _deliver(self, reply: BatchReply) -> None:
        call = self._pending.get(reply.number)
        if call is None or (reply.stream_id and reply.stream_id not in self._pushed):
            raise WireError("reply to an unknown call")
        done, call.done = call.done, None
        if reply.stream_id:
            (done or YamuxStream.close_nowait)(self._pushed.pop(reply.stream_id))
            return
        del self._pending[reply.number]
        self._bytes -= call.size
        if done is not None:
            done(remote_error(reply.error) if reply.error else reply.body)

    def _write(self, message: bytes) -> None:
        try:
            self._stream.write_nowait(message, flush=True)
        except StreamError as error:
            self.connection_lost(error)

    def _set_timer(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._timer_at = when
        if when < math.inf:
            self._timer = self._loop.call_at(when, self._expire, context=Context())

    def _expire(self) -> None:
        now = max(self._timer_at, self._loop.time())
        for number, call in list(self._pending.items()):
            if call.deadline <= now:
                call.deadline = self._stalls_at(call)
            if call.deadline <= now:
                self.cancel(number, TimeoutError())
        waiting = (call.deadline for call in self._pending.values() if call.done is not None)
        self._set_timer(min(waiting, default=math.inf))

    def _stalls_at(self, call: _Pending) -> float:
        """Returns the extended deadline of an overdue call, which may be in the past.

        All batched calls share one stream, so its bytes say nothing about this call. Across a WAN, the call
        waits for a limited time while the connection is busy. Otherwise, it waits while heartbeats arrive.
        """
        if self._is_remote:
            queued_until = call.began + QUEUE_FACTOR * call.idle_s
            return min(queued_until, self._stream.session.progress.stalls_at(call.idle_s))
        return self._stream.heartbeat_at + call.idle_s


def _settle(future: asyncio.Future[Outcome], outcome: Outcome) -> None:
    if not future.done():
        future.set_result(outcome)
    elif isinstance(outcome, YamuxStream):  # the caller has left
        outcome.close_nowait()


def _lost(reason: str) -> TransportError:
    return TransportError(f"rpc error making call: {reason}", safe_to_retry=False)
