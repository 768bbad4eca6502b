"""The WAN pool's transport: who goes by gateway, packets on pooled connections, bounds, ends."""

import asyncio
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest

from proconsul.federation.transport import packet_peer, wan_transport
from proconsul.federation.transport.names import NodeNameError
from proconsul.federation.transport.packet_peer import ACK, QUEUE_PACKETS
from proconsul.federation.transport.wan_transport import WanTransport
from proconsul.net.stream import PeerInfo, Stream, StreamError
from proconsul.rpc.dialer import Destination, DialStage, HopError, Purpose
from proconsul.telemetry.metrics import Metrics
from proconsul.wire.memberlist_packet import PACKET_BYTES_MAX
from tests.support.federation_support import soon
from tests.support.gossip_in_memory import MemoryNetwork, MemoryTransport
from tests.support.memory_stream import MemoryStream, memory_pair
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time(deadline_s=20)


type Address = tuple[str, int]
NOWHERE = ("192.0.2.2", 8302)


@dataclass
class FakeDialer:
    """Gives memory streams, and keeps their far ends."""

    dialled: list[tuple[Destination, Purpose]] = field(default_factory=list)
    far: list[MemoryStream] = field(default_factory=list)
    fails: bool = False
    gate: asyncio.Event | None = None

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> Stream:
        self.dialled.append((to, purpose))
        if self.gate is not None:
            await self.gate.wait()
        if self.fails:
            raise HopError(DialStage.NO_GATEWAY, to.datacenter, "none")
        near, far = memory_pair()
        self.far.append(far)
        return near


@dataclass
class Fixture:
    transport: WanTransport
    dialer: FakeDialer
    network: MemoryNetwork
    metrics: Metrics
    packets: list[tuple[bytes, Address]] = field(default_factory=list)
    streams: list[Stream] = field(default_factory=list)
    recovered: list[str] = field(default_factory=list)


@asynccontextmanager
async def started_transport() -> AsyncIterator[Fixture]:
    network = MemoryNetwork()
    dialer = FakeDialer()
    metrics = Metrics()
    recovered: list[str] = []
    transport = WanTransport(MemoryTransport(network), "dc1", dialer, metrics, recovered.append)
    wan = Fixture(transport, dialer, network, metrics, recovered=recovered)

    async def on_stream(stream: Stream) -> None:
        wan.streams.append(stream)

    await transport.start(lambda data, source: wan.packets.append((data, source)), on_stream)
    try:
        yield wan
    finally:
        await transport.aclose()


async def packet(far: MemoryStream) -> bytes:
    (length,) = struct.unpack(">I", await far.read_exactly(4))
    return await far.read_exactly(length)


async def test_our_own_datacenter_is_untouched() -> None:
    async with started_transport() as wan:
        peer = MemoryTransport(wan.network, "10.0.0.2")
        got: list[bytes] = []

        async def on_stream(stream: Stream) -> None:
            wan.streams.append(stream)

        await peer.start(lambda data, _: got.append(data), on_stream)
        wan.transport.send_packet("s2.dc1", peer.address, b"hello")
        await until(lambda: got == [b"hello"])
        await wan.transport.open_stream("s2.dc1", peer.address, soon())
        await until(lambda: wan.streams)
        assert wan.dialer.dialled == []
        await peer.aclose()


async def test_packets_share_one_connection_and_keep_their_order() -> None:
    async with started_transport() as wan:
        for number in range(10):
            wan.transport.send_packet("s1.dc2", NOWHERE, b"%d" % number)
        await until(lambda: wan.dialer.far)
        far = wan.dialer.far[0]
        assert [await packet(far) for _ in range(10)] == [b"%d" % i for i in range(10)]
        wan.transport.send_packet("s1.dc2", NOWHERE, b"")
        assert await packet(far) == b""
        assert wan.dialer.dialled == [
            (Destination("dc2", "s1", NOWHERE), Purpose.WAN_GOSSIP_PACKET)
        ]
        assert wan.transport.connections() == 1


async def test_members_of_one_datacenter_have_connections_of_their_own() -> None:
    async with started_transport() as wan:
        wan.transport.send_packet("s1.dc2", NOWHERE, b"a")
        wan.transport.send_packet("s2.dc2", NOWHERE, b"b")
        wan.transport.send_packet("s1.dc3", NOWHERE, b"c")
        await until(lambda: wan.transport.connections() == 3)
        names = {(to.node, to.datacenter) for to, _ in wan.dialer.dialled}
        assert names == {("s1", "dc2"), ("s2", "dc2"), ("s1", "dc3")}


async def test_a_peer_that_closes_is_noticed_before_a_packet_is_lost_on_it() -> None:
    async with started_transport() as wan:
        wan.transport.send_packet("s1.dc2", NOWHERE, b"one")
        await until(lambda: wan.dialer.far)
        assert await packet(wan.dialer.far[0]) == b"one"
        wan.dialer.far[0].abort()
        await until(lambda: wan.transport.connections() == 0)
        assert wan.recovered == []
        wan.transport.send_packet("s1.dc2", NOWHERE, b"two")
        await until(lambda: len(wan.dialer.far) == 2)
        assert await packet(wan.dialer.far[1]) == b"two"
        assert wan.recovered == ["s1.dc2"]


async def test_a_half_closed_peer_is_noticed_too() -> None:
    async with started_transport() as wan:
        wan.transport.send_packet("s1.dc2", NOWHERE, b"one")
        await until(lambda: wan.dialer.far)
        await wan.dialer.far[0].write_eof()
        await until(lambda: wan.transport.connections() == 0)


async def test_without_a_route_packets_are_lost_silently_and_tried_again() -> None:
    async with started_transport() as wan:
        wan.dialer.fails = True
        wan.transport.send_packet("s1.dc2", NOWHERE, b"one")
        await until(lambda: len(wan.dialer.dialled) == 1 and not wan.transport._peers)
        wan.dialer.fails = False
        wan.transport.send_packet("s1.dc2", NOWHERE, b"two")
        await until(lambda: wan.dialer.far)
        assert await packet(wan.dialer.far[0]) == b"two"
        assert wan.recovered == ["s1.dc2"]


async def test_the_queue_is_bounded_and_drops_the_oldest() -> None:
    async with started_transport() as wan:
        wan.dialer.gate = asyncio.Event()
        wan.transport.send_packet("s1.dc2", NOWHERE, b"first")
        await until(lambda: wan.dialer.dialled)
        for number in range(QUEUE_PACKETS + 5):
            wan.transport.send_packet("s1.dc2", NOWHERE, b"%d" % number)
        wan.dialer.gate.set()
        await until(lambda: wan.dialer.far)
        assert await packet(wan.dialer.far[0]) == b"first"
        assert await packet(wan.dialer.far[0]) == b"5"


@pytest.mark.parametrize("breaks", [False, True])
async def test_unacknowledged_packets_are_sent_again_on_a_new_connection(
    breaks: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(packet_peer, "ACK_S_MAX", 0.5)
    async with started_transport() as wan:
        wan.transport.send_packet("s1.dc2", NOWHERE, b"before the offer")
        await until(lambda: wan.dialer.far)
        far = wan.dialer.far[0]
        assert await packet(far) == b"before the offer"
        for data in (b"confirmed", b"lost"):
            await far.write(ACK)
            await asyncio.sleep(0.01)
            wan.transport.send_packet("s1.dc2", NOWHERE, data)
            assert [await packet(far), await packet(far)] == [data, b""]
        if breaks:
            far.abort()
        await until(lambda: len(wan.dialer.far) == 2)
        assert await packet(wan.dialer.far[1]) == b"lost"


async def test_an_idle_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packet_peer, "IDLE_S", 0.02)
    async with started_transport() as wan:
        wan.transport.send_packet("s1.dc2", NOWHERE, b"one")
        await until(lambda: wan.dialer.far)
        far = wan.dialer.far[0]
        assert await packet(far) == b"one"
        with pytest.raises(StreamError):
            await far.read()
        await until(lambda: not wan.transport._peers)


async def test_a_peer_that_takes_nothing_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packet_peer, "WRITE_S", 0.03)
    async with started_transport() as wan:
        for _ in range(20):
            wan.transport.send_packet("s1.dc2", NOWHERE, b"x" * 65536)
        await until(lambda: wan.transport.connections() == 1)
        await until(lambda: wan.transport.connections() == 0)


async def test_names_without_datacenter_are_dropped() -> None:
    async with started_transport() as wan:
        wan.transport.send_packet("s1", NOWHERE, b"x")
        with pytest.raises(NodeNameError):
            await wan.transport.open_stream("s1", NOWHERE, soon())
        assert wan.dialer.dialled == []


async def test_members_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wan_transport, "PEERS_MAX", 2)
    async with started_transport() as wan:
        for number in range(4):
            wan.transport.send_packet(f"s{number}.dc2", NOWHERE, b"x")
        await until(lambda: len(wan.dialer.dialled) == 2)
        assert len(wan.transport._peers) == 2


async def test_dials_are_limited_for_each_datacenter_and_in_total(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(wan_transport, "DIALS_MAX", 3)
    monkeypatch.setattr(wan_transport, "DIALS_OF_DATACENTER_MAX", 2)
    async with started_transport() as fixture:
        for name in ("a.dc2", "b.dc2", "c.dc2", "d.dc3", "e.dc4"):
            fixture.transport.send_packet(name, NOWHERE, b"x")
        await until(lambda: fixture.transport.connections() >= 3)
        fixture.transport.send_packet("later.dc2", NOWHERE, b"x")
        await until(lambda: fixture.transport.connections() >= 4)
        assert [to.node for to, _ in fixture.dialer.dialled] == ["a", "b", "d", "later"]


async def test_streams_go_by_gateway() -> None:
    async with started_transport() as wan:
        stream = await wan.transport.open_stream("*.dc2", NOWHERE, soon())
        await stream.write(b"push/pull")
        assert await wan.dialer.far[0].read() == b"push/pull"
        assert wan.dialer.dialled == [(Destination("dc2", "*", NOWHERE), Purpose.WAN_GOSSIP_STREAM)]


async def test_packets_that_came_in() -> None:
    async with started_transport() as wan:
        peer = PeerInfo(("10.0.0.9", 40000), ("s1.server.dc2.consul",))
        ours, theirs = memory_pair(peer)
        serving = asyncio.create_task(wan.transport.ingest_packets(ours))
        frames = [b"one", b"", b"x" * 65_536]
        data = b"".join(struct.pack(">I", len(f)) + f for f in frames)
        for start in range(0, len(data), 1000):
            await theirs.write(data[start : start + 1000])
        await until(lambda: len(wan.packets) == 2)
        assert wan.packets == [(f, peer.address) for f in frames if f]
        assert await theirs.read_exactly(2) == ACK * 2, "the offer, and the empty frame's"
        await theirs.write(b"\x00\x00")
        await theirs.write_eof()
        await serving


async def test_a_frame_beyond_the_limit_closes_the_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with started_transport() as wan:
        ours, theirs = memory_pair(PeerInfo(("10.0.0.9", 1), ("s1.server.dc2.consul",)))
        await theirs.write(struct.pack(">I", PACKET_BYTES_MAX + 1))
        await wan.transport.ingest_packets(ours)
        with pytest.raises(StreamError):
            await theirs.write(b"x")
        assert wan.packets == []
    assert "exceeds threshold" in caplog.text
    assert "s1.server.dc2.consul" in caplog.text


async def test_a_sender_that_vanishes_within_tls_is_no_error() -> None:
    async with started_transport() as wan:
        ours, theirs = memory_pair()
        serving = asyncio.create_task(wan.transport.ingest_packets(ours))
        theirs.abort()
        await serving


async def test_an_idle_sender_is_let_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wan_transport, "IDLE_S", 0.01)
    monkeypatch.setattr(wan_transport, "WRITE_S", 0.01)
    async with started_transport() as wan:
        ours, _theirs = memory_pair()
        await wan.transport.ingest_packets(ours)


async def test_closing_stops_everything() -> None:
    async with started_transport() as wan:
        wan.transport.send_packet("s1.dc2", NOWHERE, b"one")
        await until(lambda: wan.dialer.far)
        await wan.transport.aclose()
        assert wan.transport.connections() == 0
        with pytest.raises(StreamError):
            await wan.dialer.far[0].write(b"x")


async def test_a_retired_datacenter_gets_new_connections_and_loses_no_packet() -> None:
    async with started_transport() as wan:
        wan.transport.send_packet("s1.dc2", NOWHERE, b"old way")
        wan.transport.send_packet("s1.dc3", NOWHERE, b"stays")
        await until(lambda: len(wan.dialer.far) == 2)
        assert await packet(wan.dialer.far[0]) == b"old way"
        wan.transport.retire("dc2")
        wan.transport.send_packet("s1.dc2", NOWHERE, b"new way")
        wan.transport.send_packet("s1.dc3", NOWHERE, b"stays too")
        await until(lambda: len(wan.dialer.far) == 3)
        assert await packet(wan.dialer.far[2]) == b"new way"
        assert await packet(wan.dialer.far[1]) == b"stays"
        assert await packet(wan.dialer.far[1]) == b"stays too"


async def test_buffered_packets_are_handled_one_in_each_loop_iteration() -> None:
    async with started_transport() as wan:
        near, far = memory_pair()
        near.write_nowait((struct.pack(">I", 1) + b"x") * 100)
        await near.write_eof()
        serving = asyncio.create_task(wan.transport.ingest_packets(far))
        for _ in range(10):
            await asyncio.sleep(0)
        assert len(wan.packets) <= 10
        await serving
        assert len(wan.packets) == 100
