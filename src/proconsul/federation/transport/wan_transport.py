"""The transport of the WAN pool. It sends gossip for other datacenters through mesh gateways.

The name of a member decides the route. Members of our own datacenter use the plain transport. For others,
each packet is sent with a 4-byte big-endian length over a connection that is kept for each member (ALPN
`consul/wan-gossip/packet`). Each stream has its own connection (`consul/wan-gossip/stream`).
Follows `agent/consul/wanfed`. `packet_peer` has the sending side, and describes our additions.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from operator import countOf

from proconsul.federation.transport.names import NodeNameError, split_wan_name
from proconsul.federation.transport.packet_peer import ACK, IDLE_S, LENGTH, WRITE_S, PacketPeer
from proconsul.net.stream import Stream, StreamError
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address
from proconsul.util.throttle import Throttle
from proconsul.wire.memberlist_packet import PACKET_BYTES_MAX
lazy from proconsul.federation.transport.routed import RoutedDatacenters
lazy from proconsul.gossip.transport import GossipTransport
lazy from proconsul.telemetry.metrics import Metrics

log = logging.getLogger("proconsul.wanfed")

PEERS_MAX = 4096

# How many members may wait for their first packet connection, in total and in one datacenter. A ping can name
# any member as its source, and each response then starts a TLS handshake.
DIALS_MAX = 256
DIALS_OF_DATACENTER_MAX = 32


class WanTransport:
    """A `GossipTransport` that uses gateways to reach other datacenters."""

    def __init__(
        self,
        inner: GossipTransport,
        datacenter: str,
        dialer: Dialer,
        metrics: Metrics,
        on_recovered: Callable[[str], None] = lambda _: None,
        routed: RoutedDatacenters | None = None,
    ) -> None:
        """`on_recovered(node)` is called when packets reach a member again after a failure."""
        self._routed = routed
        self._inner = inner
        self._datacenter = datacenter
        self._dialer = dialer
        self._metrics = metrics
        self._on_recovered = on_recovered
        self._unreached: set[str] = set()
        self._scope = TaskScope("wan-transport")
        self._peers: dict[str, PacketPeer] = {}
        self._dialling: dict[str, str] = {}
        """The names in `_peers` that have had no connection yet, with their datacenters."""
        self._throttle = Throttle()
        self._on_packet: Callable[[bytes, Address], None] | None = None
        self._on_stream: Callable[[Stream], Awaitable[None]] | None = None

    @property
    def address(self) -> Address:
        """The address of the plain transport."""
        return self._inner.address

    async def start(
        self,
        on_packet: Callable[[bytes, Address], None],
        on_stream: Callable[[Stream], Awaitable[None]],
    ) -> None:
        """Begins to receive, from the plain transport and through `ingest_packets` and `ingest_stream`."""
        self._on_packet = on_packet
        self._on_stream = on_stream
        if (routed := self._routed) is None:
            await self._inner.start(on_packet, on_stream)
            return

        def on_direct_packet(data: bytes, source: Address) -> None:
            routed.heard(source[0])
            on_packet(data, source)

        async def on_direct_stream(stream: Stream) -> None:
            routed.heard(stream.peer.address[0])
            await on_stream(stream)

        await self._inner.start(on_direct_packet, on_direct_stream)

    def send_packet(self, node: str, address: Address, data: bytes) -> None:
        """Queues one packet and never blocks. Like a datagram, it is lost if it cannot be delivered."""
        try:
            short, datacenter = split_wan_name(node)
        except NodeNameError as error:
            log.debug("packet dropped: %s", error)
            return
        if self._is_direct(datacenter):
            self._inner.send_packet(node, address, data)
            return
        peer = self._peers.get(node)
        if peer is None:
            if not self._may_add(datacenter):
                self._log_dropped(node)
                return
            to = Destination(datacenter, short, address)
            peer = PacketPeer(to, self._dialer, self._metrics, lambda ok: self._reached(node, ok))
            self._peers[node] = peer
            self._dialling[node] = datacenter
            _ = self._scope.spawn(f"packets/{node}", self._run_peer(node, peer))
        peer.queue.put_nowait(data)

    def _may_add(self, datacenter: str) -> bool:
        return (
            len(self._peers) < PEERS_MAX
            and len(self._dialling) < DIALS_MAX
            and countOf(self._dialling.values(), datacenter) < DIALS_OF_DATACENTER_MAX
        )

    def _log_dropped(self, node: str) -> None:
        if self._throttle.take(asyncio.get_running_loop().time()) is not None:
            log.error(
                "packet for %s dropped: already %d WAN peers, of which %d are being dialled; "
                "check the mesh gateways with `proconsul federation status`",
                node, len(self._peers), len(self._dialling),
            )  # fmt: skip

    def _is_direct(self, datacenter: str) -> bool:
        if datacenter == self._datacenter:
            return True
        return self._routed is not None and self._routed(datacenter)

    async def _run_peer(self, node: str, peer: PacketPeer) -> None:
        try:
            await peer.run()
        finally:
            del self._peers[node]
            self._dialling.pop(node, None)

    def _reached(self, node: str, ok: bool) -> None:
        self._dialling.pop(node, None)
        if not ok:
            if len(self._unreached) < PEERS_MAX:
                self._unreached.add(node)
        elif node in self._unreached:
            self._unreached.discard(node)
            self._on_recovered(node)

    async def open_stream(self, node: str, address: Address, deadline: float) -> Stream:
        """Opens a gossip stream to `node`. `address` matters only if no gateway is used."""
        short, datacenter = split_wan_name(node)
        if self._is_direct(datacenter):
            return await self._inner.open_stream(node, address, deadline)
        to = Destination(datacenter, short, address)
        return await self._dialer.dial(to, Purpose.WAN_GOSSIP_STREAM, deadline)

    async def ingest_packets(self, stream: Stream) -> None:
        """Serves an accepted `consul/wan-gossip/packet` connection until it ends or is idle."""
        loop = asyncio.get_running_loop()
        try:
            await stream.write(ACK)
            while True:
                async with asyncio.timeout_at(loop.time() + IDLE_S + WRITE_S):
                    (length,) = LENGTH.unpack(await stream.read_exactly(LENGTH.size))
                    if length > PACKET_BYTES_MAX:
                        log.error(
                            "gossip packet size %d exceeds threshold of %d, from %s",
                            length,
                            PACKET_BYTES_MAX,
                            stream.peer.dns_names,
                        )
                        return
                    data = await stream.read_exactly(length)
                    if not data:
                        await stream.write(ACK)
                if data and self._on_packet is not None:
                    self._on_packet(data, stream.peer.address)
                await asyncio.sleep(0)  # Reading does not suspend while frames are buffered.
        except StreamError, TimeoutError:
            # The sender opens a new connection, whatever the reason was
            return
        finally:
            stream.abort()

    async def ingest_stream(self, stream: Stream) -> None:
        """Serves an accepted `consul/wan-gossip/stream` connection."""
        if self._on_stream is None:
            stream.abort()
            return
        await self._on_stream(stream)

    def retire(self, datacenter: str) -> None:
        """Makes the next packet to each member of the datacenter use a new connection. Thread-safe."""
        for peer in list(self._peers.values()):
            peer.retire(datacenter)

    def connections(self) -> int:
        """Returns the number of open outgoing packet connections. Thread-safe."""
        return sum(peer.connected for peer in list(self._peers.values()))

    async def aclose(self) -> None:
        """Closes all connections and the plain transport."""
        await self._scope.aclose()
        await self._inner.aclose()
