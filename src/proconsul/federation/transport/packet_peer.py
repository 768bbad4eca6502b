"""Sends gossip packets to one member of another datacenter, over a connection through gateways.

In Consul (`agent/consul/wanfed`) such a connection is one-way, so the sender does not notice if a firewall
drops it. Our receivers offer acknowledgements by sending one byte first, which Consul never reads. Only after
this offer, a sender adds an empty frame to each packet, and the receiver answers it with one byte. If that is
overdue or the connection breaks, the packets are sent again on a new one. Gossip tolerates duplicates.
"""

import asyncio
import logging
import struct
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from proconsul.net.stream import Stream, StreamError
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.runtime.channel import Channel, Overflow
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError
lazy from proconsul.telemetry.metrics import Metrics

log = logging.getLogger("proconsul.wanfed")

IDLE_S = 480.0
"""A packet connection is closed after this time without packets. It outlasts a slow round of probes."""
DIAL_S = 10.0
WRITE_S = 10.0
QUEUE_PACKETS = 128
"""For each member. Beyond this, the oldest are dropped, as in a full socket buffer."""

# An acknowledgement may take this many round trips, which is enough for two retransmissions.
ACK_S_MIN = 1.5
ACK_S_MAX = 4.0
ACK_ROUND_TRIPS = 9

LENGTH = struct.Struct(">I")
ACK = b"\x06"
_ACK_REQUEST = LENGTH.pack(0)


class PacketPeer:
    """Sends packets to one remote member, with a bounded queue, one task and at most one connection."""

    def __init__(
        self, to: Destination, dialer: Dialer, metrics: Metrics, reached: Callable[[bool], None]
    ) -> None:
        """`reached(ok)` is called when a connection succeeds, fails, or is closed by the peer."""
        self._to = to
        self._dialer = dialer
        self._metrics = metrics
        self._reached = reached
        self.queue: Channel[bytes] = Channel(QUEUE_PACKETS, Overflow.DROP_OLDEST)
        self.connected = False
        self._retired = False

    def retire(self, datacenter: str) -> None:
        """Uses a new connection for the next packet, if the member belongs to `datacenter`."""
        self._retired = self._retired or self._to.datacenter == datacenter

    async def run(self) -> None:
        """Sends queued packets. Ends after `IDLE_S` without packets, or when no connection succeeds."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                async with asyncio.timeout_at(loop.time() + IDLE_S):
                    first = await self.queue.get()
            except TimeoutError:
                return
            try:
                await self._dial_and_send(first)
            except (ProconsulError, TimeoutError) as error:
                # The packet is lost, like a datagram. Memberlist notices the missing acknowledgement.
                log.debug("packet to %s in %s lost: %s", self._to.node, self._to.datacenter, error)
                self._metrics.incr("consul.federation.packet.lost", 1)
                self._reached(False)
                return

    async def _dial_and_send(self, first: bytes) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        stream = await self._dialer.dial(self._to, Purpose.WAN_GOSSIP_PACKET, began + DIAL_S)
        acks = _Acknowledgements((loop.time() - began) / 2)  # TCP and TLS took a round trip each
        self._metrics.incr("consul.federation.packet_conn.opened", 1)
        self.connected = True
        self._retired = False
        self._reached(True)
        try:
            async with TaskScope("packet-conn") as scope:
                gone = scope.spawn("reader", acks.read(stream))
                with suppress(StreamError):
                    await self._send_queued(stream, first, acks, gone)
                    if not gone.done():
                        return
                    if gone.result():
                        self._metrics.incr("consul.federation.packet_conn.replaced", 1)
                self._reached(False)
                # `first` was sent before the offer and is not among them, so the repetitions end.
                for packet, _ in acks.pending:
                    self.queue.put_nowait(packet)
        finally:
            self.connected = False
            stream.abort()

    async def _send_queued(
        self, stream: Stream, first: bytes, acks: _Acknowledgements, gone: asyncio.Task[bool]
    ) -> None:
        """Sends packets until the connection is idle or the peer closes it."""
        loop = asyncio.get_running_loop()
        data = first
        while True:
            async with asyncio.timeout_at(loop.time() + WRITE_S):
                await stream.write(acks.frame(data))
            if gone.done() or (not len(self.queue) and not await self._wait_for_more(gone)):
                return
            if self._retired:
                return  # the packet stays queued for the next connection
            data = await self.queue.get()
            self._metrics.incr("consul.federation.packet_conn.reused", 1)

    async def _wait_for_more(self, gone: asyncio.Task[bool]) -> bool:
        """Returns True once a packet is queued; False if the peer closed first, or nothing came."""
        async with TaskScope("packet-wait") as scope:
            ready = scope.spawn("queue", self.queue.wait())
            await asyncio.wait((ready, gone), timeout=IDLE_S, return_when=asyncio.FIRST_COMPLETED)
            return ready.done() and not gone.done()


class _Acknowledgements:
    """The packets of one connection that the receiver has not confirmed."""

    def __init__(self, round_trip_s: float) -> None:
        self._round_trip_s = round_trip_s
        """The minimum of all samples."""
        self._clock = asyncio.get_running_loop().time
        self._limit: asyncio.Timeout | None = None
        """None before the receiver's offer, and after `read` has ended."""
        self.pending: deque[tuple[bytes, float]] = deque()
        """Each packet with the time at which it was sent."""

    def frame(self, packet: bytes) -> bytes:
        """Returns the bytes that send a packet, with a request for an acknowledgement if possible."""
        frame = LENGTH.pack(len(packet)) + packet
        if self._limit is None or len(self.pending) >= QUEUE_PACKETS:
            return frame
        self.pending.append((packet, self._clock()))
        if len(self.pending) == 1:
            self._restart_timer()
        return frame + _ACK_REQUEST

    async def read(self, stream: Stream) -> bool:
        """Returns True when an acknowledgement is overdue, or False when the peer closes."""
        limit = asyncio.timeout(None)
        with suppress(StreamError, TimeoutError):
            async with limit:
                while received := await stream.read():
                    self._limit = limit
                    for _ in range(min(len(received), len(self.pending))):
                        _, sent_at = self.pending.popleft()
                        self._round_trip_s = min(self._round_trip_s, self._clock() - sent_at)
                    self._restart_timer()
        self._limit = None
        return limit.expired()

    def _restart_timer(self) -> None:
        if self._limit is not None and not self._limit.expired():
            timeout_s = min(ACK_S_MAX, max(ACK_S_MIN, ACK_ROUND_TRIPS * self._round_trip_s))
            self._limit.reschedule(self._clock() + timeout_s if self.pending else None)
