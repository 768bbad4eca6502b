"""Copies bytes between an SSH channel and a connection in the mesh. Each direction ends on its own.

A direction whose receiver does not keep up stops reading from its sender, and counts as a stall meanwhile.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import override

import asyncssh

from proconsul.mesh.builtin_proxy.http_exchanges import HttpExchanges
from proconsul.mesh.entrance.ssh_library import PACKET_BYTES, ForwardChannel
from proconsul.net.stream import PushStream, StreamError
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal

FLUSH_POLL_S = 0.05
LINGER_S = 60.0
"""How long the service may take to read the rest after the client has closed the channel."""
RESPONSE_S = 30.0
"""For how much silence an HTTP request holds the end of the input back. A service may be waiting for it."""
_REQUESTS_MAX = 256
_CHUNKS_PER_TURN = 4
"""After these, a download lets the other connections run."""


class ChannelRelay(asyncssh.SSHTCPSession[bytes]):
    """The bytes of one forwarded connection."""

    def __init__(
        self,
        channel: ForwardChannel,
        stream: PushStream,
        stall: Callable[[], AbstractContextManager[None]],
        answered: Callable[[], None],
    ) -> None:
        """`stall` returns the block within which a direction waits. `answered` runs at the first response."""
        self._answered = answered
        self._channel = channel
        self._stream = stream
        self._stall = stall
        self.sent = 0
        """The bytes from the client to the service."""
        self.received = 0
        self._exchanges = HttpExchanges(_REQUESTS_MAX)
        self._changed = Signal()
        self._is_open = False
        self._has_input_ended = False
        self.is_closed_by_client = False
        self._is_broken = False
        """True if the input is incomplete, or the service takes no more of it."""
        self._is_input_paused = self._is_output_paused = False
        channel.on_close = self._client_has_closed

    async def run(self) -> None:
        """Returns when both directions have ended, or one has failed. The caller closes both sides."""
        await self._until(lambda: self._is_open)
        async with TaskScope("relay") as scope:
            download = scope.spawn("download", self._download())
            upload = scope.spawn("upload", self._upload(download))
            upload.add_done_callback(lambda _: self._changed.fire())
            download.add_done_callback(lambda _: self._changed.fire())

            def has_ended() -> bool:
                if self.is_closed_by_client:
                    return True
                return download.done() and (upload.done() or not download.result())

            await self._until(has_ended)
            if self.is_closed_by_client:
                await asyncio.wait([upload], timeout=LINGER_S)

    async def _upload(self, download: asyncio.Task[bool]) -> None:
        """Waits for the service while `data_received` has paused the channel, and then ends the input."""
        stream = self._stream
        with suppress(StreamError):
            while True:
                await self._until(
                    lambda: self._is_input_paused or self._has_input_ended or self._is_broken
                )
                if not self._is_input_paused:
                    break
                with self._stall():
                    await stream.drain()
                self._is_input_paused = False
                self._channel.resume_reading()
            if self._is_broken:  # An orderly end would pass a part of the input off as the whole.
                return
            await self._await_responses(download)
            await stream.write_eof()
            while stream.write_buffer_size:  # noqa: ASYNC110 - transports have no event for this
                await asyncio.sleep(FLUSH_POLL_S)

    async def _await_responses(self, download: asyncio.Task[bool]) -> None:
        """Waits while the end of the input would cancel an HTTP request."""

        def may_end() -> bool:
            return (
                self.is_closed_by_client or download.done() or not self._exchanges.awaits_response
            )

        while not may_end():
            received = self.received
            with suppress(TimeoutError):
                async with asyncio.timeout(RESPONSE_S):
                    await self._until(may_end)
            if self.received == received and not self._is_output_paused:
                return

    async def _download(self) -> bool:
        """Returns True if the service has closed its side in order."""
        try:
            while True:
                for _ in range(_CHUNKS_PER_TURN):
                    data = await self._stream.read(PACKET_BYTES)
                    if not data:
                        self._channel.write_eof()
                        return True
                    if not self.received:
                        self._answered()
                    self.received += len(data)
                    self._channel.write(data)
                    self._exchanges.note_received(data)
                    if self._has_input_ended:
                        self._changed.fire()
                    if self._is_output_paused:
                        with self._stall():
                            await self._until(lambda: not self._is_output_paused)
                await asyncio.sleep(0)
        except StreamError, BrokenPipeError:
            return False

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait(None)

    def _client_has_closed(self) -> None:
        """No more input can come, so the stream takes all that the channel still holds."""
        self.is_closed_by_client = True
        self._channel.resume_reading()
        self.eof_received()

    @override
    def session_started(self) -> None:
        self._is_open = True
        self._changed.fire()

    @override
    def data_received(self, data: bytes, datatype: asyncssh.DataType) -> None:
        try:
            self._stream.write_nowait(data)
        except StreamError:  # The other direction still delivers what the service has sent.
            self._is_broken = True
            self._changed.fire()
            return
        self.sent += len(data)
        self._exchanges.note_sent(data)
        if self._stream.write_paused and not self.is_closed_by_client:
            self._is_input_paused = True
            self._channel.pause_reading()
            self._changed.fire()

    @override
    def eof_received(self) -> bool:
        self._has_input_ended = True
        self._changed.fire()
        return True  # keeps the other direction open

    @override
    def pause_writing(self) -> None:
        self._is_output_paused = True

    @override
    def resume_writing(self) -> None:
        self._is_output_paused = False
        self._changed.fire()
