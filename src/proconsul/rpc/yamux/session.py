"""Runs `yamux.core` on a stream. The streams within it are `YamuxStream`s.

It is attached directly to the stream below and needs no task: bytes are parsed as they are delivered,
and the event loop runs its timers.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from proconsul.net.buffer import StreamError, WaiterSet
from proconsul.net.stream import Holder, PeerInfo, PushStream, hold_unfinished
from proconsul.rpc.yamux.core import (
    Acknowledged,
    Heartbeat,
    RemoteGoAway,
    SessionClosedError,
    SessionCore,
    SessionFailed,
    StreamData,
    StreamEnded,
    StreamOffered,
    StreamReset,
    WindowOpened,
    YamuxConfig,
    YamuxEvent,
)
from proconsul.rpc.yamux.progress import CONNECTION_BYTES_PER_S_MIN, TransferProgress
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scheduler import running_scheduler
from proconsul.util.address import host_port

log = logging.getLogger("proconsul.rpc")

CONTROL_BACKLOG_BYTES = 4 * 1024 * 1024
"""If a peer reads nothing but makes us answer (pings, resets), it is disconnected beyond this."""
LOST_STREAMS_MAX = 64
"""How many streams of a closed session are woken in one loop iteration."""

# While this much waits for the connection, streams hold their data back. The windows of a few dozen streams
# would otherwise exceed `CONTROL_BACKLOG_BYTES`. Writes of up to `SHORT_DATA_BYTES` wait only at twice that
# backlog, and are never paced.
DATA_BACKLOG_BYTES = 1024 * 1024
SHORT_DATA_BYTES = 4096


class Budget(NamedTuple):
    """How many bytes from the peer one connection may keep in memory, over all its streams.

    Every stream has its own window, and a message that has begun may be long. Without a common limit,
    thousands of streams could fill the memory.
    """

    unfinished: int
    """Bytes that are not read yet, or belong to unfinished messages. More of them end the connection."""
    busy: int
    """Bytes of requests in progress. While there are more, nothing is read."""


class YamuxSession:
    """One multiplexed connection. `on_stream` gets the streams that the peer opens.

    Without `on_stream`, or if it raises `StreamError`, they are reset. `on_progress` is called whenever
    `progress` has grown, and `on_heartbeat` for each heartbeat. Without the latter, heartbeats are ignored.
    """

    def __init__(
        self,
        stream: PushStream,
        *,
        client: bool,
        on_stream: Callable[[YamuxStream], None] | None = None,
        budget: Budget | None = None,
        everywhere: ByteBudget[Holder] | None = None,
        windows: ByteBudget[object] | None = None,
        on_progress: Callable[[], None] | None = None,
        on_heartbeat: Callable[[], None] | None = None,
    ) -> None:
        self.progress = TransferProgress(CONNECTION_BYTES_PER_S_MIN)
        """The data of all streams, in both directions."""
        self._on_progress = on_progress
        self._on_heartbeat = on_heartbeat
        self._budget = budget
        self._everywhere = everywhere
        self._unfinished = self._busy = 0
        self._overloaded = self._catching_up = self._reading_paused = False
        self.loop = asyncio.get_running_loop()
        self.lower = stream
        self.core = SessionCore(YamuxConfig(), client=client, now=self.loop.time(), windows=windows)
        self._streams: dict[int, YamuxStream] = {}
        self._on_stream = on_stream
        self._can_open = WaiterSet()
        self._over = WaiterSet()
        self._heard = WaiterSet()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._flush_scheduled = False
        self._queued = 0
        """The bytes that waited for the connection at the last flush, and the data that were sent since."""
        self._held_back: dict[int, None] = {}
        """The IDs of the streams that wait until fewer bytes are queued, the oldest first."""
        self._released = 0
        """The ID of the stream that may send although others are held back."""
        self._relieving: asyncio.Task[None] | None = None
        self._arm()
        stream.attach(self)

    @property
    def peer(self) -> PeerInfo:
        return self.lower.peer

    @property
    def closed(self) -> bool:
        """True if the session has ended."""
        return self.core.failure is not None

    @property
    def usable(self) -> bool:
        """True if a stream can be opened."""
        return self.core.failure is None and not self.core.remote_go_away

    def __len__(self) -> int:
        return len(self._streams)

    async def open_stream(self) -> YamuxStream:
        """Opens a stream. Waits while the peer has too many to acknowledge. Raises `StreamError`."""
        while self.usable and not self.core.can_open:
            await self._can_open.wait()
        try:
            stream_id = self.core.open()
        except SessionClosedError as error:
            raise StreamError(str(error)) from error
        stream = YamuxStream(self, stream_id)
        self._streams[stream_id] = stream
        self.flush_soon()
        return stream

    def probe(self, timeout_s: float) -> None:
        """Sends a ping, and closes the session if nothing arrives within `timeout_s`."""
        self.core.ping(self.loop.time(), timeout_s)
        self.flush()
        self._arm()

    async def stays_silent(self, heard_at: float, duration_s: float) -> bool:
        """Returns True after `duration_s`, or False once `core.heard_at` changes or the session ends."""
        with suppress(TimeoutError):
            async with asyncio.timeout(duration_s):
                while self.core.heard_at == heard_at and not self.closed:
                    await self._heard.wait()
        return self.core.heard_at == heard_at and not self.closed

    def stop_opening(self) -> None:
        """Makes `open_stream` fail, also for those that wait in it, as after the peer's go-away."""
        self.core.remote_go_away = True
        self._can_open.wake()

    def go_away(self) -> None:
        """Tells the peer to open no more streams."""
        self.core.go_away()
        self.flush()

    async def aclose(self) -> None:
        """Ends the session and closes the connection below."""
        self.core.go_away()
        self.flush()
        self._handle(self.core.connection_lost("session shutdown"))
        await self.lower.aclose()

    def abort(self) -> None:
        """Drops the session and its connection immediately."""
        self._handle(self.core.connection_lost("session shutdown"))
        self.lower.abort()

    async def wait_closed(self) -> None:
        """Returns when the session is over."""
        while not self.closed:
            await self._over.wait()

    # -- Receiver, called by the stream below

    def data_received(self, data: bytes) -> None:
        events = self.core.receive(data, self.loop.time())
        self._heard.wake()
        if events:
            self._handle(events)
        self.flush()
        if self.core.behind and not self._catching_up:
            self._catching_up = True
            self._apply_backpressure()
            running_scheduler().defer(self._catch_up, "yamux")

    def eof_received(self) -> None:
        self._handle(self.core.connection_lost("EOF"))

    def connection_lost(self, error: StreamError) -> None:
        self._handle(self.core.connection_lost(str(error)))

    # -- used by the streams

    def send(self, stream_id: int, data: bytes | memoryview) -> int:
        """Sends as much as the stream's window and the connection allow, and returns the number of bytes.

        The stream's `window_opened` is called when it may send more. Raises `SessionClosedError`.
        """
        queued = self._queued
        if queued > DATA_BACKLOG_BYTES and (
            len(data) > SHORT_DATA_BYTES or queued > 2 * DATA_BACKLOG_BYTES
        ):
            self._hold_back(stream_id)
            return 0
        if self.core.pacer is not None and len(data) > SHORT_DATA_BYTES:
            sent = self._send_paced(stream_id, data)
        elif (sent := self.core.send(stream_id, data)) > SHORT_DATA_BYTES:
            self.count_progress(sent)
        self._queued += sent
        return sent

    def count_progress(self, count: int) -> None:
        """Counts bytes that have arrived here or at the peer. Data that are not paced count when sent."""
        self.progress.add(count, self.loop.time())
        if self._on_progress is not None:
            self._on_progress()

    def flush(self) -> None:
        """Writes the bytes that the core has produced."""
        if not self.core.has_output:
            return
        try:
            self.lower.write_nowait(self.core.take_output())
        except StreamError as error:
            self._handle(self.core.connection_lost(str(error)))
            return
        self._queued = self.lower.write_buffer_size
        if self._queued > CONTROL_BACKLOG_BYTES:
            log.error(
                "closing an RPC connection whose peer does not read: from=%s",
                host_port(self.peer.address),
            )
            self.abort()

    def flush_soon(self) -> None:
        """Flushes at the end of this loop iteration, together with what is written until then."""
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self.loop.call_soon(self._flush_now)

    def account(self, unfinished: int, busy: int) -> None:
        """Adds to the bytes that a stream keeps. Negative numbers mean that it keeps less."""
        self._unfinished += unfinished
        self._busy += busy
        if self.closed:
            return
        if self._everywhere is not None and unfinished:
            hold_unfinished(self._everywhere, self, self._unfinished)
        if self._budget is None:
            return
        if self._unfinished > self._budget.unfinished:
            log.error(
                "closing an RPC connection that holds %d bytes of unfinished messages: from=%s",
                self._unfinished, host_port(self.peer.address),
            )  # fmt: skip
            self.abort()
        elif self._busy > self._budget.busy and not self._overloaded:
            self._overloaded = True
            self._apply_backpressure()
        elif self._overloaded and self._busy <= self._budget.busy // 2:
            self._overloaded = False
            self._apply_backpressure()

    def forget(self, stream_id: int) -> None:
        """Forgets a stream that has been closed on our side."""
        self._streams.pop(stream_id, None)
        self._held_back.pop(stream_id, None)
        self._can_open.wake()

    # -- inner workings

    def _send_paced(self, stream_id: int, data: bytes | memoryview) -> int:
        """Streams that compete send one chunk each in turn."""
        rest = memoryview(data)
        while rest and (not self._held_back or self._released == stream_id):
            self._released = 0
            if not (count := self.core.send_paced(stream_id, rest, self.loop.time())):
                break
            rest = rest[count:]
        if rest and self.core.has_window(stream_id):
            self._hold_back(stream_id)
        return len(data) - len(rest)

    def _hold_back(self, stream_id: int) -> None:
        self._held_back[stream_id] = None
        if self._relieving is None or self._relieving.done():
            self._relieving = self.loop.create_task(self._relieve())

    def _awaits_acknowledgement(self) -> bool:
        pacer = self.core.pacer
        return not (self.closed or pacer is None or pacer.next_chunk_bytes(self.loop.time()))

    async def _relieve(self) -> None:
        """Lets the waiting streams send, one in each loop iteration. Ends with the connection."""
        with suppress(StreamError):
            while self._held_back:
                self.flush()
                await self.lower.drain()
                while self._awaits_acknowledgement():
                    await self._heard.wait()
                if self.closed or not self._held_back:
                    return
                self._queued = self.lower.write_buffer_size
                stream_id = next(iter(self._held_back))
                del self._held_back[stream_id]
                if (stream := self._streams.get(stream_id)) is not None:
                    self._released = stream_id
                    stream.window_opened()
                    self._released = 0
                await asyncio.sleep(0)

    def _lose(self, streams: list[YamuxStream], error: StreamError) -> None:
        """Reports the end of the session. Thousands of streams learn of it over several loop iterations."""
        if rest := streams[LOST_STREAMS_MAX:]:
            self.loop.call_soon(self._lose, rest, error)
        for stream in streams[:LOST_STREAMS_MAX]:
            stream.lose(error)

    def _catch_up(self) -> None:
        """Handles frames that were left over, since each loop iteration handles a limited number."""
        self._catching_up = False
        if not self.closed:
            self.data_received(b"")
            self._apply_backpressure()

    def _apply_backpressure(self) -> None:
        """Pauses reading from the connection while the session cannot keep up."""
        pause = self._overloaded or self._catching_up
        if pause != self._reading_paused:
            self._reading_paused = pause
            if pause:
                self.lower.pause_reading()
            else:
                self.lower.resume_reading()

    def _flush_now(self) -> None:
        self._flush_scheduled = False
        self.flush()

    def _handle(self, events: list[YamuxEvent]) -> None:
        streams = self._streams
        for event in events:
            match event:
                case StreamData(stream_id, data):
                    if (stream := streams.get(stream_id)) is not None:
                        stream.feed(data)
                case WindowOpened(stream_id, acknowledged):
                    if acknowledged:
                        self._can_open.wake()
                    elif (stream := streams.get(stream_id)) is not None:
                        stream.window_opened()
                case StreamOffered(stream_id):
                    self._offer(stream_id)
                case StreamEnded(stream_id):
                    if (stream := streams.get(stream_id)) is not None:
                        stream.feed_eof()
                case StreamReset(stream_id):
                    if (stream := streams.pop(stream_id, None)) is not None:
                        stream.lose(StreamError("connection reset"))
                case Acknowledged(count):
                    self.count_progress(count)
                case Heartbeat(stream_id):
                    if (stream := streams.get(stream_id)) is not None and self._on_heartbeat:
                        stream.heartbeat_at = self.core.heard_at
                        self._on_heartbeat()
                case RemoteGoAway():
                    self._can_open.wake()
                case SessionFailed(reason):
                    self._failed(reason)

    def _offer(self, stream_id: int) -> None:
        if self._on_stream is None or self.closed:
            self.core.reset(stream_id)
            return
        stream = YamuxStream(self, stream_id)
        self._streams[stream_id] = stream
        self.core.accept(stream_id)
        try:
            self._on_stream(stream)
        except StreamError:
            stream.abort()

    def _failed(self, reason: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self.core.has_output:
            try:  # a go-away with the reason, if the connection still takes it
                self.lower.write_nowait(self.core.take_output())
            except StreamError:
                pass
        if self._everywhere is not None:
            hold_unfinished(self._everywhere, self, 0)
        streams, self._streams = self._streams, {}
        self._lose(list(streams.values()), StreamError(f"session shutdown: {reason}"))
        self._can_open.wake()
        self._over.wake()
        self._heard.wake()
        if reason == "keepalive timeout":
            self.lower.abort()

    def _arm(self) -> None:
        """Schedules `_on_timer` for the core's next timer. An early timer does no harm."""
        when = self.core.get_timer()
        if self._timer is not None:
            if self._timer_at <= when:
                return
            self._timer.cancel()
        self._timer_at = when
        self._timer = self.loop.call_at(when, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._handle(self.core.handle_timer(self.loop.time()))
        if not self.closed:
            self.flush()
            self._arm()
