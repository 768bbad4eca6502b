"""Runs one side of an HTTP/2 connection (RFC 9113) on a stream, for HTTPS and for gRPC.

`h2` implements the protocol. This module adds the I/O, backpressure, and limits for hostile peers.
"""

import asyncio
import itertools
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import override

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes, Settings

from proconsul.net.stream import EndOfStream, PushStream, StreamError
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.time_limit import TimeLimit
from proconsul.util.errors import WireError
from proconsul.util.synchronous import WOULD_WAIT, run_synchronously

FRAME_BYTES_MAX = 16 << 10
"""The payload of a frame. Every peer accepts this size, and we announce no larger one."""
UNPARSED_BYTES_MAX = 64 << 10
"""The limit for the frames of one block of headers. `h2` would collect 1 MiB."""
SETTINGS_MAX = 64
"""A change of settings visits every stream. gRPC sends about ten while its windows grow."""
SETTINGS_PER_FRAME_MAX = 100
"""Go has the same limit."""
HEADER_TABLE_BYTES = 4096
"""The size of HPACK's dynamic table in each direction. It is the protocol's default."""
INDEXED_BYTES_MAX = HEADER_TABLE_BYTES + 1024
"""How much of a request's headers may come from HPACK's tables. It allows each entry to be used once."""
UNSENT_BYTES_MAX = 512 << 10
"""Reading stops if the peer leaves this much unread. Bodies alone never get there, because a peer may be
unable to read until we have read its own writes."""
WRITE_BYTES_MAX = 128 << 10
"""A large body is written in batches of frames, which saves system calls."""
FRAMES_AHEAD_MAX = 32
"""Reading yields after this many frames, so that new requests start and count against their limits."""
CONNECTION_WINDOW_BYTES = 1 << 20
FRAME_HEADER_BYTES = 9
_PREFACE_BYTES = 24
_SETTINGS = 4
_CONTINUATION = 9
_SETTING = struct.Struct(">HI")
_KNOWN_SETTINGS = frozenset(SettingCodes)


def limit_settings(frame: bytes) -> bytes:
    """Returns a received frame without the settings that would cost memory. Raises `WireError`.

    `h2` keeps 800 bytes for each unknown identifier, although RFC 9113 says to ignore them. It would also
    keep as many of our own headers as the peer's table size allows.
    """
    size = len(frame) - FRAME_HEADER_BYTES
    if frame[3] != _SETTINGS:
        return frame
    if size > SETTINGS_PER_FRAME_MAX * _SETTING.size:
        raise WireError("a frame has too many settings")
    if size % _SETTING.size or frame[4] & 1:
        return frame  # an acknowledgement, or `h2` refuses it
    kept = b"".join(
        _SETTING.pack(
            code,
            min(value, HEADER_TABLE_BYTES) if code == SettingCodes.HEADER_TABLE_SIZE else value,
        )
        for code, value in _SETTING.iter_unpack(frame[FRAME_HEADER_BYTES:])
        if code in _KNOWN_SETTINGS
    )
    return len(kept).to_bytes(3) + frame[3:FRAME_HEADER_BYTES] + kept


class _Http2(H2Connection):
    """`h2` visits all streams for each new one, to count them and drop closed ones. This amortizes that."""

    MAX_CLOSED_STREAMS = 1024
    _open = 0

    @property
    @override
    def open_inbound_streams(self) -> int:
        if len(self.streams) > 2 * self._open:
            self._open = super().open_inbound_streams
        return 0  # `h2` would end the connection for one stream too many. Its users refuse only that stream


class Http2Driver:
    """One connection. Call `flush` after using `http2` directly."""

    def __init__(
        self,
        stream: PushStream,
        settings: dict[SettingCodes, int],
        *,
        stall_s: float,
        keepalive_s: tuple[float, float] | None = None,
        validates_headers: bool = True,
        is_client: bool = False,
    ) -> None:
        """`settings` must limit the size of headers. A peer may leave data unread for `stall_s`.

        `keepalive_s` is the silence after which it gets a ping, and the time that it then has to respond.
        """
        self._stream = stream
        self._stall_s = stall_s
        self._keepalive_s = keepalive_s
        self.http2 = _Http2(
            H2Configuration(
                client_side=is_client,
                validate_inbound_headers=validates_headers,
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
            )
        )
        self.http2.local_settings = Settings(client=is_client, initial_values=settings)
        self.http2.decoder.max_header_list_size = settings[SettingCodes.MAX_HEADER_LIST_SIZE]
        self.http2.initiate_connection()
        self._senders = asyncio.Lock()
        self._window_grew: dict[int, asyncio.Event] = {}
        """By the ID of each stream that waits for its window. 0 is the connection."""
        self._settings = self._unparsed = 0
        self._loop = asyncio.get_running_loop()
        self._silence = TimeLimit(self._loop)
        self._ping_at = 0.0
        self._ping_timer: asyncio.TimerHandle | None = None

    async def receive(self, on_event: Callable[[events.Event], None]) -> None:
        """Passes on events until the peer closes.

        Raises `H2Error` or `WireError` if it violates the protocol, `TimeoutError` and `StreamError`.
        """
        self.flush()
        try:
            if not self.http2.config.client_side:
                self.http2.receive_data(await self._read(_PREFACE_BYTES))
            for frames in itertools.count(1):
                for event in self.http2.receive_data(await self._read_frame()):
                    if isinstance(event, events.ConnectionTerminated):
                        return
                    if isinstance(event, events.RequestReceived):
                        self._check_expansion(event)
                    self._wake_senders(event)
                    on_event(event)
                self.flush()
                if self._stream.write_buffer_size > UNSENT_BYTES_MAX:
                    async with asyncio.timeout(self._stall_s):
                        await self._stream.drain()
                await (checkpoint() if frames % FRAMES_AHEAD_MAX else asyncio.sleep(0))
        except EndOfStream:
            return
        finally:
            self.flush()
            self._silence.close()
            if self._ping_timer is not None:
                self._ping_timer.cancel()

    def capacity(self, stream_id: int) -> int:
        """Returns how many bytes a stream may send now in one frame. Raises `H2Error` if it is closed."""
        if self._stream.write_paused:
            return 0
        return min(self.http2.local_flow_control_window(stream_id), FRAME_BYTES_MAX)

    async def send_data(self, stream_id: int, data: bytes) -> None:
        """Sends as fast as the peer reads. Raises `TimeoutError` if it stops, `H2Error` and `StreamError`."""
        at = 0
        while at < len(data):
            if self._senders.locked() or self.capacity(stream_id) <= 0:
                await self._wait_for_capacity(stream_id)
            window = min(self.http2.local_flow_control_window(stream_id), WRITE_BYTES_MAX)
            end = min(at + window, len(data))
            for start in range(at, end, FRAME_BYTES_MAX):
                self.http2.send_data(stream_id, data[start : min(start + FRAME_BYTES_MAX, end)])
            self.flush()
            if (at := end) < len(data):
                await checkpoint()

    def reopen_window(self) -> None:
        """Keeps the connection's window open, for users that limit each stream by its own window."""
        if self.http2.inbound_flow_control_window < CONNECTION_WINDOW_BYTES:
            self.http2.increment_flow_control_window(CONNECTION_WINDOW_BYTES)

    def flush(self) -> None:
        """Writes the pending frames. `receive` notices if the connection has failed."""
        if data := self.http2.data_to_send():
            with suppress(StreamError):
                self._stream.write_nowait(data)

    async def _wait_for_capacity(self, stream_id: int) -> None:
        async with asyncio.timeout(self._stall_s):
            await self._writable()
            while self.http2.local_flow_control_window(stream_id) <= 0:
                await self._wait_for_window(stream_id)
                await self._writable()

    async def _writable(self) -> None:
        """Waits until the connection can take data. Callers queue, which avoids a thundering herd."""
        async with self._senders:
            await self._stream.drain()
            while self.http2.outbound_flow_control_window <= 0:
                await self._wait_for_window(0)

    async def _wait_for_window(self, stream_id: int) -> None:
        grew = self._window_grew[stream_id] = asyncio.Event()
        try:
            await grew.wait()
        finally:
            del self._window_grew[stream_id]

    def _wake_senders(self, event: events.Event) -> None:
        if isinstance(event, events.WindowUpdated) and event.stream_id in self._window_grew:
            self._window_grew[event.stream_id].set()
        elif isinstance(event, events.RemoteSettingsChanged):
            self._settings += 1
            if self._settings > SETTINGS_MAX:
                raise WireError("too many changes of settings")
            for grew in self._window_grew.values():
                grew.set()

    def _check_expansion(self, request: events.RequestReceived) -> None:
        """Refuses an HPACK bomb, in which each byte repeats a long header.

        Huffman coding saves less than half, so it cannot make honest headers exceed the limit.
        """
        size = sum(len(name) + len(value) for name, value in request.headers)
        if size > 2 * self._unparsed + INDEXED_BYTES_MAX:
            raise WireError("the headers of a request repeat the same long field")

    async def _read_frame(self) -> bytes:
        """Reads exactly one frame, because `h2` parses all that it gets, and checks lengths too late."""
        header = await self._read(FRAME_HEADER_BYTES)
        size = int.from_bytes(header[:3])
        kind = header[3]
        self._unparsed = self._unparsed + size if kind == _CONTINUATION else size
        if size > FRAME_BYTES_MAX or self._unparsed > UNPARSED_BYTES_MAX:
            raise WireError("a frame is too large")
        return limit_settings(header + await self._read(size)) if size else header

    async def _read(self, count: int) -> bytes:
        if self._keepalive_s is None:
            return await self._stream.read_exactly(count)
        interval_s, timeout_s = self._keepalive_s
        self._ping_at = self._loop.time() + interval_s
        if self._ping_timer is None:
            self._ping_if_due(0.0)
        data = bytearray()
        try:
            with self._silence.until(self._ping_at + timeout_s):
                return await self._fill(data, count)
        except TimeoutError:
            # The data may have arrived in time, while this task waited for the scheduler.
            if run_synchronously(self._fill(data, count)) is WOULD_WAIT:
                raise
            return bytes(data)

    async def _fill(self, data: bytearray, count: int) -> bytes:
        """Reads until `data` has `count` bytes. Unlike `read_exactly`, it loses none if it is cancelled."""
        while len(data) < count:
            if not (chunk := await self._stream.read(count - len(data))):
                raise EndOfStream(f"peer closed after {len(data)} of {count} bytes")
            data += chunk
        return bytes(data)

    def _ping_if_due(self, now: float) -> None:
        """The timer moves only when it fires, because a new one for each frame is expensive."""
        if now < self._ping_at:
            self._ping_timer = self._loop.call_at(self._ping_at, self._ping_if_due, self._ping_at)
        else:
            self._ping_timer = None
            self.http2.ping(bytes(8))
            self.flush()
