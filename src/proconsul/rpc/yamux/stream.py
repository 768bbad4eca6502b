"""One stream of a yamux session, as a `PushStream`."""

import math
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from proconsul.net.buffer import ReceiveBuffer, StreamError, WaiterSet, copy_error
from proconsul.net.stream import PeerInfo, Receiver
from proconsul.rpc.yamux.core import SessionClosedError
from proconsul.rpc.yamux.progress import (
    COUNTED_BYTES_MIN,
    QUEUE_FACTOR,
    STREAM_BYTES_PER_S_MIN,
    TransferProgress,
)

if TYPE_CHECKING:
    from proconsul.rpc.yamux.session import YamuxSession


class YamuxStream:
    """One stream of a session, as a `PushStream`."""

    def __init__(self, session: YamuxSession, stream_id: int) -> None:
        self._session = session
        self.stream_id = stream_id
        self._buffer = ReceiveBuffer(self._consumed)
        self._receiver: Receiver | None = None
        self._window = WaiterSet()
        self._backlog: list[memoryview] = []
        """Written data that the peer's window does not allow yet."""
        self._eof_pending = self._closed = self._eof_sent = False
        self._error: StreamError | None = None
        self._unread = 0
        """Bytes that a paused receiver got. The peer's window grows by them when it resumes."""
        self._paused = False
        self._received = self._kept = self._busy = 0
        """Bytes that are not read yet; of an unfinished message; of a request in progress."""
        self.progress: TransferProgress | None = None
        """The data in both directions. It is None until a chunk is large enough to count."""
        self.heartbeat_at = -math.inf

    # -- called by the session

    def feed(self, data: bytes) -> None:
        size = len(data)
        if size >= COUNTED_BYTES_MIN:
            self._count_progress(size)
            self._session.count_progress(size)
        if self._receiver is None:
            self._keep(size)
            self._buffer.feed(data)
            return
        self._receiver.data_received(data)
        if self._paused:
            self._unread += size
            self._keep(size)
        else:
            self._grant(size)

    def feed_eof(self) -> None:
        if self._receiver is not None:
            self._receiver.eof_received()
        self._buffer.feed_eof()

    def window_opened(self) -> None:
        self._push()
        self._session.flush()
        self._window.wake()

    def lose(self, error: StreamError) -> None:
        if self._error is None:
            self._error = error
        self._backlog.clear()
        self._buffer.fail(error, discard=False)
        self._window.wake()
        if self._receiver is not None:
            self._receiver.connection_lost(error)

    # -- Stream

    @property
    def peer(self) -> PeerInfo:
        return self._session.peer

    @property
    def session(self) -> YamuxSession:
        return self._session

    def hold(self, unfinished: int, busy: int) -> None:
        """Reports how many bytes are kept after reading: of unfinished messages, of requests in progress."""
        self._session.account(unfinished - self._kept, busy - self._busy)
        self._kept = unfinished
        self._busy = busy

    def stalls_at(self, idle_s: float, queued_since: float | None = None) -> float:
        """Returns when the present message stalls, unless more bytes move or a heartbeat arrives.

        It stalls as soon as the connection or this stream has used up its earned time, or has been idle for
        `idle_s`. A heartbeat overrides both for `idle_s`.

        Across a WAN, a response may be queued behind those of other streams. Pass the time from which it is
        expected as `queued_since`. This stream may then be idle `QUEUE_FACTOR` times as long, provided that
        the connection makes progress. Times are on the event loop's clock.
        """
        queue_s = idle_s if queued_since is None else QUEUE_FACTOR * idle_s
        own = -math.inf if queued_since is None else queued_since + queue_s
        if self.progress is not None:
            own = max(own, self.progress.stalls_at(queue_s))
        return max(min(own, self._session.progress.stalls_at(idle_s)), self.heartbeat_at + idle_s)

    def send_heartbeat(self) -> None:
        """Tells the peer that its call is making progress. Does nothing if the stream has ended."""
        self._session.core.heartbeat(self.stream_id)
        self._session.flush_soon()

    @property
    def broken(self) -> bool:
        """True if the stream cannot be used any more because it was ended, reset or closed."""
        return self._closed or self._buffer.ended

    def read(self, limit: int = 65536) -> Coroutine[Any, Any, bytes]:
        return self._buffer.read(limit)

    async def read_exactly(self, count: int) -> bytes:
        return await self._buffer.read_exactly(count)

    async def write(self, data: bytes) -> None:
        self.write_nowait(data)
        if self._backlog or self._session.lower.write_paused:
            await self.drain()

    async def write_eof(self) -> None:
        self._check()
        if self._backlog:
            self._eof_pending = True
            return
        self._eof_sent = True
        self._session.core.end(self.stream_id)
        self._session.flush()

    async def aclose(self) -> None:
        self.close_nowait()

    def close_nowait(self) -> None:
        """Does the same as `aclose`, which never waits here."""
        # Data that the peer's window still holds back is lost, so the peer must see a reset.
        self._close(reset=bool(self._backlog))

    def abort(self) -> None:
        self._close(reset=True)

    def _close(self, *, reset: bool) -> None:
        if self._closed:
            return
        self._closed = True
        self._release()
        self._buffer.fail(StreamError("stream closed"), discard=True)
        if self._error is None:
            core = self._session.core
            (core.reset if reset else core.abandon)(self.stream_id)
            self._session.flush_soon()
        self._session.forget(self.stream_id)
        self._window.wake()

    # -- PushStream

    def attach(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._buffer.hand_over(receiver)

    async def read_unhandled(self, handle: Callable[[bytes], bool], limit: int) -> bytes:
        return await self._buffer.read_unhandled(handle, limit)

    def write_nowait(self, data: bytes, *, flush: bool = False) -> None:
        """Queues `data`. It leaves at the end of the loop iteration, or immediately with `flush`."""
        self._check()
        if not data:
            return
        if self._backlog:
            self._backlog.append(memoryview(data))
            return
        try:
            sent = self._session.send(self.stream_id, data)
        except SessionClosedError as error:
            raise StreamError(str(error)) from error
        if sent >= COUNTED_BYTES_MIN:
            self._count_progress(sent)
        if sent < len(data):
            self._backlog.append(memoryview(data)[sent:])
        if flush:
            self._session.flush()
        else:
            self._session.flush_soon()

    @property
    def queued_writes(self) -> int:
        """The number of writes that wait for the peer's window."""
        return len(self._backlog)

    @property
    def write_paused(self) -> bool:
        return bool(self._backlog) or self._session.lower.write_paused

    @property
    def write_buffer_size(self) -> int:
        return sum(map(len, self._backlog)) + self._session.lower.write_buffer_size

    async def drain(self) -> None:
        while self._backlog and self._error is None and not self._closed:
            await self._window.wait()
        if self._error is not None:
            raise copy_error(self._error)
        if self._closed:
            raise StreamError("stream closed")
        await self._session.lower.drain()

    def pause_reading(self) -> None:
        self._paused = True

    def resume_reading(self) -> None:
        self._paused = False
        if self._unread:
            unread, self._unread = self._unread, 0
            self._consumed(unread)

    def on_end(self, callback: Callable[[], None] | None) -> None:
        self._buffer.on_end = callback

    # -- inner workings

    def _check(self) -> None:
        if self._error is not None:
            raise copy_error(self._error)
        if self._closed or self._eof_sent or self._eof_pending:
            raise StreamError("stream closed")

    def _push(self) -> None:
        """Sends as much as the window now allows."""
        while self._backlog:
            data = self._backlog[0]
            sent = self._session.send(self.stream_id, data)
            if sent >= COUNTED_BYTES_MIN:
                self._count_progress(sent)
            if sent < len(data):
                self._backlog[0] = data[sent:]
                return
            del self._backlog[0]
        if self._eof_pending:
            self._eof_pending = False
            self._eof_sent = True
            self._session.core.end(self.stream_id)

    def _count_progress(self, count: int) -> None:
        if self.progress is None:
            self.progress = TransferProgress(STREAM_BYTES_PER_S_MIN)
        self.progress.add(count, self._session.loop.time())

    def _release(self) -> None:
        """Reports that this stream keeps no bytes any more."""
        self.hold(0, 0)
        self._session.account(-self._received, 0)
        self._received = 0

    def _keep(self, count: int) -> None:
        """Counts bytes that are not read yet. A negative number means that they have been read."""
        if not self._closed:
            self._received += count
            self._session.account(count, 0)

    def _consumed(self, count: int) -> None:
        self._keep(-count)
        self._grant(count)

    def _grant(self, count: int) -> None:
        """Lets the peer send `count` more bytes."""
        if self._session.core.consumed(self.stream_id, count):
            self._session.flush_soon()
