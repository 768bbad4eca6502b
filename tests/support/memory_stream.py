"""Streams in memory. They pass the same conformance tests as TCP, TLS and yamux."""

from collections.abc import Callable

from proconsul.net.buffer import ReceiveBuffer, StreamError, WaiterSet
from proconsul.net.stream import PeerInfo, Receiver

_MEMORY_LIMIT = 256 * 1024


class MemoryStream:
    """One end of a `memory_pair`."""

    def __init__(self, peer: PeerInfo) -> None:
        self._peer = peer
        self._buffer = ReceiveBuffer(self._consumed)
        self._receiver: Receiver | None = None
        self._other: MemoryStream | None = None
        self.drained = WaiterSet()
        self._paused = self._eof_sent = self._closed = False
        self._held: list[bytes | None] = []

    def join(self, other: MemoryStream) -> None:
        """Makes `other` the far end."""
        self._other = other

    @property
    def peer(self) -> PeerInfo:
        return self._peer

    async def read(self, limit: int = 65536) -> bytes:
        return await self._buffer.read(limit)

    async def read_exactly(self, count: int) -> bytes:
        return await self._buffer.read_exactly(count)

    async def write(self, data: bytes) -> None:
        self.write_nowait(data)
        await self.drain()

    def write_nowait(self, data: bytes) -> None:
        if self._closed or self._eof_sent or self._other is None:
            raise StreamError("stream is closed")
        if data:
            self._other.deliver(bytes(data))

    @property
    def write_paused(self) -> bool:
        return not self._closed and self.write_buffer_size > _MEMORY_LIMIT

    @property
    def write_buffer_size(self) -> int:
        return 0 if self._other is None else self._other.backlog()

    async def drain(self) -> None:
        while self.write_paused:
            await self.drained.wait()
        if self._closed:
            raise StreamError("stream is closed")

    async def read_unhandled(self, handle: Callable[[bytes], bool], limit: int) -> bytes:
        return await self._buffer.read_unhandled(handle, limit)

    def attach(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._buffer.hand_over(receiver)

    def pause_reading(self) -> None:
        self._paused = True

    def resume_reading(self) -> None:
        self._paused = False
        held, self._held = self._held, []
        for item in held:
            self.deliver(item)

    def on_end(self, callback: Callable[[], None] | None) -> None:
        self._buffer.on_end = callback

    async def write_eof(self) -> None:
        if not self._eof_sent and not self._closed and self._other is not None:
            self._eof_sent = True
            self._other.deliver(None)

    async def aclose(self) -> None:
        await self.write_eof()
        self.lose(StreamError("stream is closed"), discard=True)

    def abort(self) -> None:
        other, self._other = self._other, None
        self.lose(StreamError("stream is closed"), discard=True)
        if other is not None:
            other.lose(StreamError("connection reset by peer"), discard=False)

    def backlog(self) -> int:
        """Returns the number of bytes that were delivered to this end and not read yet."""
        return self._buffer.size + sum(len(item) for item in self._held if item)

    def _consumed(self, _count: int) -> None:
        if self._other is not None:
            self._other.drained.wake()

    def deliver(self, item: bytes | None) -> None:
        """Accepts bytes, or None for the end of the peer's side."""
        if self._closed:
            return
        if self._paused:
            self._held.append(item)
        elif self._receiver is None:
            if item is None:
                self._buffer.feed_eof()
            else:
                self._buffer.feed(item)
        elif item is None:
            self._receiver.eof_received()
        else:
            self._receiver.data_received(item)

    def lose(self, error: StreamError, *, discard: bool) -> None:
        """Makes this end fail with `error`."""
        if self._closed:
            return
        self._closed = True
        self._buffer.fail(error, discard=discard)
        self.drained.wake()
        if self._receiver is not None:
            self._receiver.connection_lost(error)


def memory_pair(
    left: PeerInfo | None = None, right: PeerInfo | None = None
) -> tuple[MemoryStream, MemoryStream]:
    """Returns two connected streams. `left` describes the second end as the first one sees it."""
    left_stream = MemoryStream(left or PeerInfo(("memory", 1)))
    right_stream = MemoryStream(right or PeerInfo(("memory", 0)))
    left_stream.join(right_stream)
    right_stream.join(left_stream)
    return left_stream, right_stream
