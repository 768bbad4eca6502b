"""Connects Serf's machine with a transport and real time.

Nothing is polled: the machine runs when a packet, bytes of a stream or a request arrive, or when its timer is
due.
"""

import asyncio
import logging
from collections.abc import Callable

from proconsul.gossip.core.memberlist import (
    CloseStream,
    JoinDone,
    LeaveDone,
    OpenStream,
    SendPacket,
    WriteStream,
)
from proconsul.gossip.core.serf import Serf
from proconsul.gossip.core.serf.events import SerfOutput
from proconsul.gossip.core.serf.machine import Output
from proconsul.gossip.streams import GossipStream
from proconsul.gossip.transport import GossipTransport
from proconsul.net.stream import Stream, StreamError
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.scheduler import queue_steps, running_scheduler, start_steps
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Labels, Metrics
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps

log = logging.getLogger("proconsul.memberlist")

STREAM_GRACE_S = 5.0
"""The machine has timeouts for its streams. This much later, the driver closes those that did not end."""
REST_S_MAX = 0.01
"""After its timer, the machine rests for as long as it has worked, up to this time. Timers drive the merging
of large tables, and a thread that never rests delays every system call of the main thread."""
WAITING_PACKET_BYTES_MAX = 2048
"""Members send at most 1,400 bytes. Larger datagrams are dropped while others are queued."""
UNREAD_BYTES_MAX = 64 << 20
"""The limit for the responses on all accepted streams. A request of 30 bytes gets our whole state."""


class Pump:
    """Runs one machine on one transport. `on_output` gets the outputs that are not for the transport."""

    def __init__(
        self,
        serf: Serf,
        transport: GossipTransport,
        scope: TaskScope,
        on_output: Callable[[SerfOutput | JoinDone | LeaveDone], None],
        metrics: Metrics,
        labels: Labels,
    ) -> None:
        self.serf = serf
        self.closed = False
        self._metrics = metrics
        self._labels = labels
        self._transport = transport
        self._scope = scope
        self._on_output = on_output
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        """Kept here, because uvloop returns no `when()` for a timer that is already due."""
        self._resting_until = 0.0
        self._streams: dict[int, GossipStream] = {}
        self._accepted: dict[int, Stream] = {}
        self._unread = ByteBudget[Stream](UNREAD_BYTES_MAX)
        self._accepted_sid = 1

    def start(self) -> None:
        """Runs the machine's first step."""
        self.serf.start(self._loop.time())
        self.run()

    def close(self) -> None:
        """Stops the machine. The owner closes the transport and the scope."""
        self.closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def run(self) -> None:
        """Executes the machine's outputs and sets its timer."""
        if self.closed:
            return
        for output in self.serf.take_outputs():
            try:
                self._execute(output)
            except Exception:
                log.exception("gossip failed to execute %s", type(output).__name__)
        at = self.serf.get_timer()
        if at is None or self.closed:
            return
        at = max(at, self._resting_until)
        timer = self._timer
        if timer is not None and self._timer_at == at:
            return
        if timer is not None:
            timer.cancel()
        self._timer_at = at
        self._timer = self._loop.call_at(at, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self.closed:
            return
        began = self._loop.time()
        try:
            self.serf.handle_timer(began)  # does nothing if its timer is now later
        except Exception:
            log.exception("a timer of gossip failed")
        ended = self._loop.time()
        self._resting_until = ended + min(ended - began, REST_S_MAX)
        self.run()  # also after an error, because gossip would stop without its timer

    def _execute(self, output: Output) -> None:
        match output:
            case SendPacket(node, address, data):
                self._metrics.incr("consul.memberlist.udp.sent", len(data), self._labels)
                self._transport.send_packet(node, address, data)
            case WriteStream(sid, data):
                if (stream := self._streams.get(sid)) is not None:
                    self._metrics.incr("consul.memberlist.tcp.sent", len(data), self._labels)
                    stream.write(data)
                    if (accepted := self._accepted.get(sid)) is not None:
                        self._count_response(accepted, data)
            case CloseStream(sid):
                if (stream := self._streams.pop(sid, None)) is not None:
                    stream.close()
            case OpenStream():
                work = self._run_opened(output, self._gossip_stream(output.sid))
                _ = self._scope.spawn(f"stream/{output.sid}", work)
            case _:
                self._on_output(output)

    def _count_response(self, stream: Stream, response: bytes) -> None:
        """Counts a response until its stream ends. Beyond the limit, the slowest streams are closed."""
        self._unread.set_shared(stream, response, len(response))
        for slowest in self._unread.evict_slowest():
            log.warning(
                "closing the slowest gossip stream, because responses are not read: from=%s",
                host_port(slowest.peer.address),
            )
            slowest.abort()

    def packet(self, data: bytes, source: Address) -> None:
        """Handles a datagram. If this loop iteration has no time left, it is queued fairly by sender."""
        if self.closed:
            return
        self._metrics.incr("consul.memberlist.udp.received", len(data), self._labels)
        has_time = running_scheduler().has_time()
        if (
            not has_time
            and running_scheduler().computations
            and len(data) > WAITING_PACKET_BYTES_MAX
        ):
            return
        previous_client = client.set(source[0])
        try:
            _ = (start_steps if has_time else queue_steps)(self._handle_packet(data, source))
        except BusyError:
            return  # It is lost, as it would be in a full socket buffer.
        finally:
            client.reset(previous_client)

    def _handle_packet(self, data: bytes, source: Address) -> Steps[None]:
        try:
            for _ in self.serf.packet_steps(data, source, self._loop.time()):
                yield
                if self.closed:
                    return
        except Exception:
            log.exception("gossip failed to handle a packet: from=%s", host_port(source))
        previous_client = client.set("")  # Tasks that the outputs start are the agent's own work.
        self.run()
        client.reset(previous_client)

    async def accept(self, stream: Stream) -> None:
        """Serves a stream that a peer opened, until it ends."""
        if self.closed:
            return
        self._metrics.incr("consul.memberlist.tcp.accept", 1, self._labels)
        sid, self._accepted_sid = self._accepted_sid, self._accepted_sid + 2
        gossip = self._gossip_stream(sid)
        now = self._loop.time()
        self.serf.stream_accepted(sid, stream.peer.address, now)
        self.run()
        deadline = now + self.serf.config.memberlist.tcp_timeout_s
        self._accepted[sid] = stream
        try:
            await self._run_stream(sid, gossip, stream, deadline)
        finally:
            del self._accepted[sid]
            self._unread.release(stream)
            stream.abort()

    async def _run_opened(self, order: OpenStream, gossip: GossipStream) -> None:
        self._metrics.incr("consul.memberlist.tcp.connect", 1, self._labels)
        try:
            stream = await self._transport.open_stream(order.node, order.address, order.deadline)
        except (ProconsulError, OSError, TimeoutError) as error:
            self._stream_failed(order.sid, str(error))
            return
        try:
            if order.sid in self._streams and not self.closed:
                self.serf.stream_connected(order.sid, self._loop.time())
                self.run()
            await self._run_stream(order.sid, gossip, stream, order.deadline)
        finally:
            stream.abort()

    async def _run_stream(
        self, sid: int, gossip: GossipStream, stream: Stream, deadline: float
    ) -> None:
        try:
            async with asyncio.timeout_at(deadline + STREAM_GRACE_S):
                await gossip.run(stream)
        except TimeoutError:
            self._stream_failed(sid, "i/o timeout")
        except StreamError as error:
            self._stream_failed(sid, str(error))

    def _gossip_stream(self, sid: int) -> GossipStream:
        def data(chunk: bytes) -> None:
            if not self.closed:
                self.serf.stream_data(sid, chunk, self._loop.time())
                self.run()

        def eof() -> None:
            if not self.closed:
                self.serf.stream_eof(sid, self._loop.time())
                self.run()

        stream = self._streams[sid] = GossipStream(data, eof)
        return stream

    def _stream_failed(self, sid: int, reason: str) -> None:
        if self._streams.pop(sid, None) is not None and not self.closed:
            self.serf.stream_failed(sid, reason, self._loop.time())
            self.run()
