"""One gossip stream of the machine. It carries bytes in both directions until the machine closes it."""

import asyncio
from collections import deque
from collections.abc import Callable

from proconsul.net.stream import Stream, StreamError
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.scope import TaskScope

READ_BYTES = 64 * 1024
PENDING_BYTES_MAX = 64 * 1024 * 1024
"""Limit for bytes that the peer has not accepted yet. A push/pull of a very large cluster needs as much."""


class GossipStream:
    """The bytes that the machine wants to write, and whether it has closed the stream."""

    def __init__(self, on_data: Callable[[bytes], None], on_eof: Callable[[], None]) -> None:
        self._on_data = on_data
        self._on_eof = on_eof
        self._pending: deque[bytes] = deque()
        self._pending_bytes = 0
        self._wake = asyncio.Event()
        self._closing = False

    def write(self, data: bytes) -> None:
        """Queues bytes for the peer."""
        self._pending.append(data)
        self._pending_bytes += len(data)
        self._wake.set()

    def close(self) -> None:
        """Closes the stream after writing the queued bytes. Further bytes from the peer are ignored."""
        self._closing = True
        self._wake.set()

    async def run(self, stream: Stream) -> None:
        """Runs until the machine closes the stream. Raises `StreamError` if it fails before."""
        async with TaskScope("gossip-stream") as scope:
            reader = scope.spawn("reader", self._read(stream))
            try:
                await self._write(stream, reader)
            finally:
                reader.cancel()
        await stream.aclose()

    async def _read(self, stream: Stream) -> StreamError | None:
        try:
            while data := await stream.read(READ_BYTES):
                await checkpoint()
                if self._closing:
                    return None
                self._on_data(data)
        except StreamError as error:
            self._wake.set()
            return error
        if not self._closing:
            self._on_eof()
        return None

    async def _write(self, stream: Stream, reader: asyncio.Task[StreamError | None]) -> None:
        while True:
            while self._pending:
                if self._pending_bytes > PENDING_BYTES_MAX:
                    raise StreamError("peer does not take what is written")
                data = self._pending.popleft()
                await stream.write(data)
                self._pending_bytes -= len(data)
            if self._closing:
                return
            if reader.done() and (error := reader.result()) is not None:
                raise error
            self._wake.clear()
            await self._wake.wait()
