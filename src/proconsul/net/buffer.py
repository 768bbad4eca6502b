"""The receive buffer of all streams, and the errors that streams raise.

A layer adds bytes synchronously, and one reader takes them out. Chunks stay as they arrived, so that the
usual message, a single chunk that is read whole, is never copied.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.net.stream import Receiver

_MERGE_BELOW = 512
"""Smaller chunks are merged, so that a slow sender does not cost one object per byte."""


class StreamError(ProconsulError):
    """The stream cannot be used any more: it was reset or closed, or its transport failed."""


class EndOfStream(StreamError):
    """The peer closed the stream before all requested bytes had arrived."""


def copy_error(error: StreamError) -> StreamError:
    """Returns a copy of `error` to raise for the next caller.

    The traceback of the stored error would refer to the frames of all readers, and these to the stream and
    its buffers. An idle process does not collect such a cycle for hours.
    """
    kind = type(error)
    copy = kind.__new__(kind, *error.args)
    copy.__dict__.update(error.__dict__)
    copy.__cause__ = error.__cause__
    return copy


class WaiterSet:
    """Tasks that wait for the same condition. `wake` makes all of them check it again."""

    __slots__ = ("_waiters",)

    def __init__(self) -> None:
        self._waiters: list[asyncio.Future[None]] = []

    async def wait(self) -> None:
        """Returns after the next `wake`."""
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if waiter in self._waiters:
                self._waiters.remove(waiter)
            raise

    def wake(self) -> None:
        """Resumes all present waiters."""
        if self._waiters:
            waiters, self._waiters = self._waiters, []
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)


class ReceiveBuffer:
    """Received bytes that are not read yet. Only one task may read at a time.

    `on_consumed(count)` is called after every read, for flow control. `on_end` is called once, when the peer
    has closed its side or the stream has failed.
    """

    __slots__ = (
        "_chunks",
        "_eof",
        "_error",
        "_handle",
        "_on_consumed",
        "_waiter",
        "on_end",
        "size",
    )

    def __init__(self, on_consumed: Callable[[int], None] | None = None) -> None:
        self._chunks: deque[bytes] = deque()
        self.size = 0
        self._eof = False
        self._error: StreamError | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._handle: Callable[[bytes], bool] | None = None
        """The callback of the waiting `read_unhandled`, or None."""
        self._on_consumed = on_consumed
        self.on_end: Callable[[], None] | None = None

    def feed(self, data: bytes) -> None:
        """Adds bytes from the peer."""
        if self._handle is not None and self._try_handle(self._handle, data):
            return
        chunks = self._chunks
        if chunks and len(chunks[-1]) < _MERGE_BELOW:
            chunks[-1] += data
        else:
            chunks.append(data)
        self.size += len(data)
        self._wake()

    def feed_eof(self) -> None:
        """Reports that the peer has closed its side."""
        if not self._eof and self._error is None:
            self._eof = True
            self._ended()

    def fail(self, error: StreamError, *, discard: bool) -> None:
        """Makes reads raise `error`. Unless `discard`, the buffered bytes can be read first."""
        if discard:
            self._chunks.clear()
            self.size = 0
            self._eof = False
        if not self.size:
            self._on_consumed = None  # it refers to the stream, and that cycle would keep both
        if self._error is None or discard:
            self._error = error
            self._ended()

    @property
    def ended(self) -> bool:
        """True if the peer has closed its side or the stream has failed."""
        return self._eof or self._error is not None

    def take_all(self) -> bytes:
        """Removes and returns all bytes."""
        data = b"".join(self._chunks)
        self._chunks.clear()
        if data:
            self._took(len(data))
        return data

    def hand_over(self, receiver: Receiver) -> None:
        """Passes everything in the buffer to `receiver`, and the end if it has come."""
        if data := self.take_all():  # in one call, because receivers limit the work of each call
            receiver.data_received(data)
        if self._error is not None:
            receiver.connection_lost(self._error)
        elif self._eof:
            receiver.eof_received()

    async def peek(self) -> int | None:
        """Returns the first byte without consuming it; None at the end."""
        while not self._chunks:
            if self._at_end():
                return None
            await self._wait()
        return self._chunks[0][0]

    async def peek_bytes(self, count: int) -> bytes:
        """Returns the first `count` bytes without consuming them; fewer at the end."""
        while self.size < count and not self.ended:
            await self._wait()
        return b"".join(self._chunks)[:count]

    async def read(self, limit: int = 65536) -> bytes:
        """Returns at least one byte and at most `limit`; b"" at the end."""
        while not self._chunks:
            if self._at_end():
                return b""
            await self._wait()
        chunk = self._chunks.popleft()
        if len(chunk) > limit:
            self._chunks.appendleft(chunk[limit:])
            chunk = chunk[:limit]
        self._took(len(chunk))
        return chunk

    async def read_unhandled(self, handle: Callable[[bytes], bool], limit: int) -> bytes:
        """Does the same as `read`, but first offers arriving bytes to `handle`. Raises its errors.

        If `handle` returns True, the bytes count as read, and the reader goes on waiting.
        """
        self._handle = handle
        try:
            return await self.read(limit)
        finally:
            self._handle = None

    async def read_exactly(self, count: int) -> bytes:
        """Returns exactly `count` bytes. Raises `EndOfStream` if the peer closes before."""
        parts: list[bytes] = []
        missing = count
        while missing:
            chunk = await self.read(missing)
            if not chunk:
                raise EndOfStream(f"peer closed after {count - missing} of {count} bytes")
            parts.append(chunk)
            missing -= len(chunk)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _try_handle(self, handle: Callable[[bytes], bool], data: bytes) -> bool:
        # No variable may keep the waiter, because it would form a cycle with an error of `handle`.
        if self._waiter is None or self._waiter.done():  # earlier bytes are not read yet
            return False
        try:
            if not handle(data):
                return False
        except Exception as error:  # noqa: BLE001 - raised again in the reader
            if not self._waiter.done():
                self._waiter.set_exception(error)
        if self._on_consumed is not None:
            self._on_consumed(len(data))
        return True

    def _at_end(self) -> bool:
        if self._eof:
            return True
        if self._error is not None:
            raise copy_error(self._error)
        return False

    def _took(self, count: int) -> None:
        self.size -= count
        if self._on_consumed is not None:
            self._on_consumed(count)

    async def _wait(self) -> None:
        if self._waiter is not None:
            raise RuntimeError("two tasks read from one stream")
        self._waiter = asyncio.get_running_loop().create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _ended(self) -> None:
        self._wake()
        if (callback := self.on_end) is not None:
            self.on_end = None
            callback()
