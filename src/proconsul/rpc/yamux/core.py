"""A yamux session without I/O. Bytes go in; events and bytes come out.

Follows hashicorp/yamux with its defaults, as Consul uses it: window 256 KB, backlog 256, a keepalive ping
every 30 s, which must be answered within 10 s. Unlike there, windows can grow (`yamux.window`), bulk data
can be paced (`yamux.pacing`), and a ping does not time out while other bytes arrive. A window update of 0
bytes is our heartbeat, which Consul ignores. Every change of a stream's state happens in this file.

The states of a stream, depending on who has sent SYN, FIN or RST:

    open() -> opening --ACK--> open --FIN sent--> half closed --FIN received--> gone
    SYN    -> offered -accept()-> open --FIN received--> half closed --FIN sent--> gone
    any    --RST--> gone
"""

from msgspec import Struct

from proconsul.rpc.yamux.pacing import Pacer
from proconsul.rpc.yamux.window import WINDOW_BYTES_MAX, ReadRate
from proconsul.runtime.budget import ByteBudget
from proconsul.util.errors import ProconsulError, WireError
from proconsul.wire import yamux as wire

FRAMES_MAX = 500
"""Frames that one call of `receive` handles, in about 1 ms. A peer can send 20,000 at once."""
NEW_STREAM_FRAMES = 50
"""A new stream costs as much time as this many other frames."""
STREAMS_PER_FRAME = 512
"""A lookup among this many streams costs as much time as a frame, if the peer chooses IDs that collide."""
DATA_FRAMES = 8
"""A data frame costs as much time as this many other frames, because it wakes the reader of its stream."""
PACED = 1 << 31
"""This bit in the value of a ping asks the peer to pace its data, too. Consul counts its pings from 0."""


class SessionClosedError(ProconsulError):
    """The session has ended, or accepts no new streams."""


class YamuxConfig(Struct, frozen=True):
    """Settings of a session."""

    accept_backlog: int = 256
    """Limit for streams that the peer opened and we have not accepted, and the reverse."""
    streams_max: int = 4096
    """The peer may have this many open streams. Further ones are reset."""
    window: int = wire.INITIAL_WINDOW
    keepalive_interval_s: float = 30.0
    keepalive_timeout_s: float = 10.0


class StreamOffered(Struct, frozen=True):
    """The peer opened a stream. Call `accept` or `reset`."""

    stream_id: int


class StreamData(Struct, frozen=True):
    """Bytes from a stream. Call `consumed` after reading them, so that the peer may send more."""

    stream_id: int
    data: bytes


class StreamEnded(Struct, frozen=True):
    """The peer has closed its side of the stream."""

    stream_id: int


class StreamReset(Struct, frozen=True):
    """The peer reset the stream."""

    stream_id: int


class WindowOpened(Struct, frozen=True):
    """The stream may send more, or, with `acknowledged`, another stream may be opened."""

    stream_id: int
    acknowledged: bool = False


class Heartbeat(Struct, frozen=True):
    """The peer has nothing to send on the stream yet, but its work for it is making progress."""

    stream_id: int


class Acknowledged(Struct, frozen=True):
    """The peer has received `count` more bytes of the paced data."""

    count: int


class RemoteGoAway(Struct, frozen=True):
    """The peer accepts no new streams. Open ones continue."""


class SessionFailed(Struct, frozen=True):
    """The session has ended, with everything in it."""

    reason: str


type YamuxEvent = (
    StreamOffered
    | StreamData
    | StreamEnded
    | StreamReset
    | WindowOpened
    | Heartbeat
    | Acknowledged
    | RemoteGoAway
    | SessionFailed
)


class _Stream(Struct):
    send_window: int = wire.INITIAL_WINDOW
    receive_window: int = wire.INITIAL_WINDOW
    """How many bytes the peer may still send."""
    unreported: int = 0
    """Bytes that were consumed, but not yet added to the peer's window."""
    growth: int = 0
    """receive_window + unread bytes + unreported <= config.window + growth, unless it is abandoned."""
    rate: ReadRate | None = None
    """None if the window cannot grow."""
    acknowledged: bool = False
    fin_sent: bool = False
    fin_received: bool = False
    abandoned: bool = False
    """True if we closed the stream for reading, too. Further data on the peer's streams cause a reset. On our
    own streams, they are a response that nobody awaits, and are dropped, because Consul's servers log
    resets."""
    dropped: int = 0
    """The number of dropped bytes, at most `DROPPED_BYTES_MAX`."""


ROUND_TRIPS_KEPT = 3
DROPPED_BYTES_MAX = 64 << 20


class SessionCore:
    """One side of a session. `client` is the side that opened the connection, with odd stream IDs."""

    def __init__(
        self,
        config: YamuxConfig,
        *,
        client: bool,
        now: float,
        windows: ByteBudget[object] | None = None,
    ) -> None:
        """`windows` is for a session across a WAN, on which both sides pace their bulk data.

        The windows of streams that we open or accept may then grow, and are charged to it.
        """
        self.config = config
        self.pacer = None if windows is None else Pacer()
        self._windows = windows
        self._frame_bytes_max = config.window if windows is None else WINDOW_BYTES_MAX
        self.heard_at = self.data_at = now
        """When the last bytes arrived, and the last data of a stream."""
        self._next_id = 1 if client else 2
        self._peer_parity = 0 if client else 1
        self._streams: dict[int, _Stream] = {}
        self._unacknowledged = 0
        self._offered = 0
        self._peers_streams = 0
        self._input = b""
        self._handled = self._frames = 0
        """How many bytes of the input, and frames in this call of `receive`, have been handled."""
        self._data_left = 0
        """How many bytes are missing from the present data frame."""
        self._data_stream = 0
        self.behind = False
        """True if there are frames that `receive` has not handled yet. Call it again with b""."""
        self._out: list[bytes] = []
        self._events: list[YamuxEvent] = []
        self._pings_sent = 0
        self._keepalive_number = 0
        """The number of the last ping that checks liveness. The others belong to the pacer."""
        self.round_trips_s: tuple[float, ...] = ()
        """The times of the last pings."""
        self._ping_sent_at: float | None = None
        self._ping_deadline: float | None = None
        self._next_keepalive = now + config.keepalive_interval_s
        self.round_trip_s: float | None = None
        """The minimum over all answered pings, which leaves out the time in queues."""
        self.local_go_away = self.remote_go_away = False
        self.failure: str | None = None

    def __len__(self) -> int:
        return len(self._streams)

    # -- called by the application

    @property
    def can_open(self) -> bool:
        """False while too many of our streams wait for the peer's acknowledgement."""
        return self._unacknowledged < self.config.accept_backlog

    def open(self) -> int:
        """Opens a stream and returns its ID. Raises `SessionClosedError`."""
        if self.failure is not None:
            raise SessionClosedError(f"session shutdown: {self.failure}")
        if self.remote_go_away:
            raise SessionClosedError("remote end is not accepting connections")
        if self._next_id >= 0xFFFFFFFE:
            raise SessionClosedError("streams exhausted")
        if not self.can_open:
            raise SessionClosedError("too many streams wait for the peer")
        stream_id, self._next_id = self._next_id, self._next_id + 2
        rate = None if self._windows is None else ReadRate()
        self._streams[stream_id] = _Stream(receive_window=self.config.window, rate=rate)
        self._unacknowledged += 1
        self._frame(wire.WINDOW_UPDATE, wire.SYN, stream_id, self._extra_window())
        return stream_id

    def accept(self, stream_id: int) -> None:
        """Accepts a stream that the peer opened."""
        stream = self._streams.get(stream_id)
        if stream is not None and not stream.acknowledged:
            stream.acknowledged = True
            stream.rate = None if self._windows is None else ReadRate()
            self._offered -= 1
            self._frame(wire.WINDOW_UPDATE, wire.ACK, stream_id, self._extra_window())

    def send(self, stream_id: int, data: bytes | memoryview) -> int:
        """Sends as much of `data` as the peer's window allows. Returns the number of bytes."""
        stream = self._streams.get(stream_id)
        if stream is None or stream.fin_sent or self.failure is not None:
            raise SessionClosedError("stream closed")
        count = min(stream.send_window, len(data))
        if count:
            stream.send_window -= count
            self._frame(wire.DATA, 0, stream_id, count)
            self._out.append(bytes(data) if count == len(data) else bytes(data[:count]))
        return count

    def send_paced(self, stream_id: int, data: bytes | memoryview, now: float) -> int:
        """Sends at most one chunk of `data`, if the `pacer` allows. Returns the number of bytes.

        After 0, write the output, and try again as soon as the `pacer` allows a chunk.
        """
        pacer = self.pacer
        assert pacer is not None
        if pacer.needs_base(now) and not pacer.in_flight_bytes:
            # In one TLS record with a chunk, this ping would arrive only with the end of that record.
            pacer.sent(self._send_ping(), 0, now)
            return 0
        if count := self.send(stream_id, data[: pacer.next_chunk_bytes(now)]):
            pacer.sent(self._send_ping(), count, now)
        return count

    def has_window(self, stream_id: int) -> bool:
        """True if the peer's window allows the stream to send."""
        stream = self._streams.get(stream_id)
        return stream is not None and stream.send_window > 0

    def heartbeat(self, stream_id: int) -> None:
        """Tells the peer that our work for the stream is making progress."""
        if (stream := self._streams.get(stream_id)) is not None and not stream.fin_sent:
            self._frame(wire.WINDOW_UPDATE, 0, stream_id, 0)

    def consumed(self, stream_id: int, count: int) -> bool:
        """Reports that the application has read `count` bytes.

        Extends the window once half of its initial size is used, and returns True if it did.
        """
        stream = self._streams.get(stream_id)
        if stream is None or self.failure is not None:
            return False
        stream.unreported += count
        if stream.rate is not None and self.round_trip_s:
            stream.rate.add(count, self.heard_at, self.round_trip_s)
        if stream.unreported < self.config.window // 2 or stream.fin_received:
            return False
        credit = stream.unreported + self._resize_window(stream)
        stream.unreported = 0
        if credit:
            stream.receive_window += credit
            self._frame(wire.WINDOW_UPDATE, 0, stream_id, credit)
        return credit > 0

    def has_grown(self, stream_id: int) -> bool:
        """True if the stream holds a part of the budget for windows. Closing it frees that part."""
        stream = self._streams.get(stream_id)
        return stream is not None and stream.growth > 0

    def end(self, stream_id: int) -> None:
        """Closes our side of the stream."""
        stream = self._streams.get(stream_id)
        if stream is None or stream.fin_sent or self.failure is not None:
            return
        stream.fin_sent = True
        self._frame(wire.WINDOW_UPDATE, wire.FIN, stream_id, 0)
        if stream.fin_received:
            self._forget(stream_id)

    def abandon(self, stream_id: int) -> None:
        """Closes both sides. Sends FIN, and ignores what the peer still sends."""
        self.end(stream_id)
        stream = self._streams.get(stream_id)
        if stream is not None:
            stream.abandoned = True
            self._release_window(stream)

    def reset(self, stream_id: int) -> None:
        """Resets the stream immediately."""
        if stream_id in self._streams and self.failure is None:
            self._frame(wire.WINDOW_UPDATE, wire.RST, stream_id, 0)
            self._forget(stream_id)

    @property
    def pinging(self) -> bool:
        """True if the peer has not answered a ping yet."""
        return self._ping_deadline is not None

    def go_away(self) -> None:
        """Accepts no more new streams from the peer."""
        if not self.local_go_away and self.failure is None:
            self.local_go_away = True
            self._frame(wire.GO_AWAY, 0, 0, wire.GO_AWAY_NORMAL)

    def ping(self, now: float, timeout_s: float | None = None) -> None:
        """Sends a ping. If nothing arrives within `timeout_s`, the session fails."""
        deadline = now + (self.config.keepalive_timeout_s if timeout_s is None else timeout_s)
        if self._ping_deadline is not None:
            self._ping_deadline = min(self._ping_deadline, deadline)
            return
        if self.failure is not None:
            return
        self._ping_sent_at = now
        self._ping_deadline = deadline
        self._keepalive_number = self._send_ping()

    # -- called by the driver

    def receive(self, data: bytes, now: float) -> list[YamuxEvent]:
        """Handles bytes from the connection and returns events. If `behind`, call it again with b""."""
        if self.failure is not None:
            return []
        self.heard_at = now
        if self._ping_deadline is not None:  # the answer may wait behind a long response
            self._ping_deadline = max(self._ping_deadline, now + self.config.keepalive_timeout_s)
        try:
            self._parse(data, now)
        except WireError as error:
            self._frame(wire.GO_AWAY, 0, 0, wire.GO_AWAY_PROTOCOL_ERROR)
            self._fail(str(error))
        return self._take_events()

    def connection_lost(self, reason: str) -> list[YamuxEvent]:
        """Ends the session, because its connection has ended."""
        self._fail(reason)
        return self._take_events()

    def get_timer(self) -> float:
        """Returns when `handle_timer` must be called."""
        if self._ping_deadline is not None:
            return self._ping_deadline
        return self._next_keepalive

    def handle_timer(self, now: float) -> list[YamuxEvent]:
        """Sends a keepalive ping, or ends the session if the last one was not answered."""
        if self.failure is None:
            if self._ping_deadline is not None and now >= self._ping_deadline:
                self._fail("keepalive timeout")
            elif self._ping_deadline is None and now >= self._next_keepalive:
                self.ping(now)
        return self._take_events()

    @property
    def has_output(self) -> bool:
        return bool(self._out)

    def take_output(self) -> bytes:
        """Returns the bytes to write to the connection."""
        out, self._out = self._out, []
        return out[0] if len(out) == 1 else b"".join(out)

    # -- frames

    def _parse(self, data: bytes, now: float) -> None:
        buffer = data
        offset = 0
        if self._input:
            buffer = self._input
            offset = self._handled
            if data:
                buffer = buffer[offset:] + data
                offset = 0
        self._frames = 0
        size = len(buffer)
        self.behind = False
        while offset < size:
            if self._data_left:
                chunk = buffer[offset : offset + self._data_left]
                offset += len(chunk)
                self._data_left -= len(chunk)
                self.data_at = now
                self._deliver(self._data_stream, chunk)
                continue
            if size - offset < wire.HEADER_BYTES:
                break
            if self._frames >= FRAMES_MAX:
                self.behind = True
                break
            self._frames += 1 + len(self._streams) // STREAMS_PER_FRAME
            header = wire.decode_header(buffer, offset)
            offset += wire.HEADER_BYTES
            self._handle(header, now)
        self._input, self._handled = (buffer, offset) if self.behind else (buffer[offset:], 0)

    def _handle(self, header: wire.FrameHeader, now: float) -> None:
        if header.kind == wire.DATA:
            self._flags(header)
            stream = self._streams.get(header.stream_id)
            if stream is not None and header.length:
                if header.length > stream.receive_window:
                    raise WireError("yamux: recv window exceeded")
                stream.receive_window -= header.length
                self._frames += DATA_FRAMES
            elif header.length > self._frame_bytes_max:
                raise WireError("yamux: recv window exceeded")
            self._data_left = header.length
            self._data_stream = header.stream_id
        elif header.kind == wire.WINDOW_UPDATE:
            self._flags(header)
            stream = self._streams.get(header.stream_id)
            if stream is not None and header.length:
                stream.send_window += header.length
                if stream.send_window > 0xFFFFFFFF:
                    raise WireError("yamux: send window overflow")
                self._events.append(WindowOpened(header.stream_id))
            elif stream is not None and not header.flags:
                self._events.append(Heartbeat(header.stream_id))
        elif header.kind == wire.PING:
            self._handle_ping(header, now)
        else:
            self._handle_go_away(header.length)

    def _flags(self, header: wire.FrameHeader) -> None:
        flags = header.flags
        stream_id = header.stream_id
        if not flags:
            return
        if flags & wire.SYN:
            self._offer(stream_id)
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        if flags & wire.ACK and not stream.acknowledged and stream_id % 2 != self._peer_parity:
            stream.acknowledged = True
            self._unacknowledged -= 1
            self._events.append(WindowOpened(stream_id, acknowledged=True))
        if flags & wire.FIN:
            if stream.fin_received:
                raise WireError("yamux: unexpected flag")
            stream.fin_received = True
            if header.length == 0 or header.kind != wire.DATA:
                self._finish(stream_id, stream)
        if flags & wire.RST:
            self._forget(stream_id)
            self._events.append(StreamReset(stream_id))

    def _finish(self, stream_id: int, stream: _Stream) -> None:
        """Handles the peer's FIN after all its data."""
        if not stream.abandoned:
            self._events.append(StreamEnded(stream_id))
        if stream.fin_sent:
            self._forget(stream_id)

    def _offer(self, stream_id: int) -> None:
        if stream_id in self._streams:
            raise WireError("yamux: duplicate stream initiated")
        if stream_id == 0 or stream_id % 2 != self._peer_parity:
            raise WireError(f"yamux: stream id {stream_id} is not the peer's to open")
        full = (
            self.local_go_away
            or self._offered >= self.config.accept_backlog
            or self._peers_streams >= self.config.streams_max
        )
        if full:
            self._frame(wire.WINDOW_UPDATE, wire.RST, stream_id, 0)
            return
        self._streams[stream_id] = _Stream(receive_window=self.config.window)
        self._offered += 1
        self._peers_streams += 1
        self._frames += NEW_STREAM_FRAMES
        self._events.append(StreamOffered(stream_id))

    def _deliver(self, stream_id: int, chunk: bytes) -> None:
        stream = self._streams.get(stream_id)
        if stream is None:
            return  # we reset the stream while the peer was sending
        if stream.abandoned:
            self._drop(stream_id, stream, len(chunk))
            return
        self._events.append(StreamData(stream_id, chunk))
        if stream.fin_received and not self._data_left:
            self._finish(stream_id, stream)

    def _drop(self, stream_id: int, stream: _Stream, count: int) -> None:
        stream.dropped += count
        if stream_id % 2 == self._peer_parity or stream.dropped > DROPPED_BYTES_MAX:
            self.reset(stream_id)
            return
        self.consumed(stream_id, count)
        if stream.fin_received and not self._data_left:
            self._finish(stream_id, stream)

    def _send_ping(self) -> int:
        """Queues a ping, and returns its number. Only the low 31 bits of that number are sent."""
        self._pings_sent += 1
        value = self._pings_sent % PACED | (0 if self.pacer is None else PACED)
        self._frame(wire.PING, wire.SYN, 0, value)
        return self._pings_sent

    def _handle_ping(self, header: wire.FrameHeader, now: float) -> None:
        if header.flags & wire.SYN:
            self._frame(wire.PING, wire.ACK, 0, header.length)
            if header.length & PACED and self.pacer is None:
                self.pacer = Pacer()
            if self._peer_parity and self.round_trips_s:  # The client's pings serve both ends.
                self._next_keepalive = now + self.config.keepalive_interval_s
            return
        # The reply has 31 bits of the number, so take the latest ping that ends with those.
        number = self._pings_sent - (self._pings_sent - header.length) % PACED
        if self.pacer is not None and (count := self.pacer.acknowledge(number, now)):
            self._events.append(Acknowledged(count))
        if self._ping_sent_at is not None and number == self._keepalive_number:
            sample_s = now - self._ping_sent_at
            self.round_trip_s = min(sample_s, self.round_trip_s or sample_s)
            self.round_trips_s = (*self.round_trips_s, sample_s)[-ROUND_TRIPS_KEPT:]
            self._ping_sent_at = self._ping_deadline = None
            self._next_keepalive = now + self.config.keepalive_interval_s

    def _handle_go_away(self, reason: int) -> None:
        if reason == wire.GO_AWAY_NORMAL:
            self.remote_go_away = True
            self._events.append(RemoteGoAway())
        elif reason == wire.GO_AWAY_PROTOCOL_ERROR:
            self._fail("yamux protocol error")
        elif reason == wire.GO_AWAY_INTERNAL_ERROR:
            self._fail("remote yamux internal error")
        else:
            self._fail("unexpected go away received")

    def _resize_window(self, stream: _Stream) -> int:
        """Returns the change of the window in bytes. It can shrink only by withholding credit."""
        if stream.rate is None or self._windows is None:
            return 0
        wanted = max(0, stream.rate.window - self.config.window)
        change = max(wanted - stream.growth, -stream.unreported)
        if change <= 0:
            self._windows.add(self, change)
        elif not self._windows.try_add(self, change):
            return 0
        stream.growth += change
        return change

    def _release_window(self, stream: _Stream) -> None:
        if self._windows is not None:
            self._windows.add(self, -stream.growth)
            stream.growth = 0
            stream.rate = None

    def _extra_window(self) -> int:
        return self.config.window - wire.INITIAL_WINDOW

    def _frame(self, kind: int, flags: int, stream_id: int, length: int) -> None:
        self._out.append(wire.encode_header(kind, flags, stream_id, length))

    def _forget(self, stream_id: int) -> None:
        stream = self._streams.pop(stream_id)
        self._release_window(stream)
        if stream_id % 2 == self._peer_parity:
            self._peers_streams -= 1
            if not stream.acknowledged:
                self._offered -= 1
        elif not stream.acknowledged:
            self._unacknowledged -= 1
            self._events.append(WindowOpened(stream_id, acknowledged=True))

    def _fail(self, reason: str) -> None:
        if self.failure is None:
            self.failure = reason
            self._streams.clear()
            if self._windows is not None:
                self._windows.release(self)
            self._events.append(SessionFailed(reason))

    def _take_events(self) -> list[YamuxEvent]:
        events, self._events = self._events, []
        return events
