"""Received bytes are handled in chunks, within a time slice, and hosts are served round-robin."""

import asyncio
import socket
import ssl
import struct
from functools import partial
from itertools import accumulate, pairwise
from typing import override

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.net.backlog import Backlog
from proconsul.net.stream import StreamError
from proconsul.net.tcp import TcpStream, connect
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import TlsStream
from proconsul.runtime.clients import client as current_client
from proconsul.runtime.scheduler import running_scheduler
from tests.support.event_loops import on_both_loops
from tests.support.memory_stream import memory_pair
from tests.support.waiting import until


async def test_a_host_that_begins_to_wait_overtakes_those_that_send_all_the_time() -> None:
    order: list[str] = []
    scheduler = running_scheduler()
    scheduler.clock = lambda: len(order)

    def serve(host: str) -> None:
        order.append(host)

    for host in [f"busy{number}" for number in range(20)] * 5:
        scheduler.defer(partial(serve, host), host)
    while len(order) < 45:  # noqa: ASYNC110 - one is served in each loop iteration
        await asyncio.sleep(0)
    order.clear()
    scheduler.defer(partial(serve, "honest"), "honest")
    await until(lambda: not scheduler._flows)
    assert order.index("honest") <= 1


async def chunks(reads: list[bytes]) -> list[bytes]:
    """Returns what a TLS stream gets if each read is handled before the next one comes."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls = TlsStream(memory_pair()[0], context, server_side=True)
    backlog = Backlog()
    found = []
    for data in reads:
        backlog.append(data)
        while backlog.size:
            found.append(backlog.take(tls))
    return found


@pytest.mark.ci
@given(st.lists(st.integers(0, 300), min_size=1, max_size=8), st.integers(1, 700))
async def test_no_chunk_has_bytes_of_two_tls_records(sizes: list[int], read_bytes: int) -> None:
    records = [b"\x17\x03\x03" + size.to_bytes(2, "big") + bytes(size) for size in sizes]
    data = b"".join(records)
    found = await chunks([data[at : at + read_bytes] for at in range(0, len(data), read_bytes)])
    assert b"".join(found) == data
    ends = set(accumulate(map(len, records))) | set(range(read_bytes, len(data), read_bytes))
    assert set(accumulate(map(len, found))) == ends


async def test_a_record_of_ssl_2_cannot_hide_thousands_of_records_in_one_chunk() -> None:
    assert max(map(len, await chunks([b"\x80\x10\x01\xff\xff" + bytes(70_000)] * 2))) == 512


class SlowReceiver:
    """Takes one byte at a time, and each uses up the time of a loop iteration."""

    def __init__(self) -> None:
        self.received: list[bytes | None] = []
        self.clients: set[object] = set()
        self.now = 0.0

    def chunk_end(self, _data: bytes, start: int) -> int:
        return start + 1

    def data_received(self, data: bytes) -> None:
        self.received.append(data)
        self.clients.add(current_client.get())
        self.now += 1.0

    def eof_received(self) -> None:
        self.received.append(None)

    def connection_lost(self, error: StreamError) -> None:
        """Of no interest."""


@on_both_loops
async def test_a_loop_iteration_handles_one_slow_chunk_and_the_end_comes_last() -> None:
    receiver = SlowReceiver()
    counts = [0]

    async def handle(stream: TcpStream) -> None:
        await stream.peek()  # buffered bytes must be delivered in chunks, too
        stream.attach(receiver)
        await asyncio.Event().wait()

    running_scheduler().clock = lambda: receiver.now
    server = TcpServer(handle)
    await server.start("127.0.0.1", 0)
    client = await connect(server.address, asyncio.get_running_loop().time() + 30)
    await client.write(bytes(range(100)))
    await client.write_eof()
    async with asyncio.timeout(30):
        while None not in receiver.received:
            await asyncio.sleep(0)
            counts.append(len(receiver.received))
    client.abort()
    await server.aclose()
    assert receiver.received == [*(bytes((byte,)) for byte in range(100)), None]
    assert max(later - earlier for earlier, later in pairwise(counts)) <= 3  # new, queued, old


async def received_while_busy(receivers: list[SlowReceiver], *, resets: bool) -> None:
    """Sends ten bytes to each receiver, whose connection was opened for a client of its own."""

    async def attached(listener: socket.socket, receiver: SlowReceiver) -> TcpStream:
        current_client.set(receiver)
        stream = await connect(listener.getsockname(), asyncio.get_running_loop().time() + 30)
        stream.attach(receiver)
        return stream

    running_scheduler().clock = lambda: sum(receiver.now for receiver in receivers)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        streams = await asyncio.gather(*(attached(listener, r) for r in receivers))
        for _ in streams:
            with listener.accept()[0] as peer:
                peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
                peer.send(b"0123456789")
    await until(lambda: all(len(receiver.received) >= 10 for receiver in receivers))
    for stream in streams:
        stream.abort()


async def test_a_reset_does_not_overtake_bytes_that_wait() -> None:
    receiver = SlowReceiver()
    await received_while_busy([receiver], resets=True)
    assert receiver.received[:10] == [b"%d" % digit for digit in range(10)]


async def test_bytes_that_waited_are_handled_in_the_context_of_their_own_connection() -> None:
    receivers = [SlowReceiver(), SlowReceiver()]
    await received_while_busy(receivers, resets=False)
    assert [receiver.clients for receiver in receivers] == [{receiver} for receiver in receivers]


async def detached_stream() -> TcpStream:
    """Returns a stream whose transport is closed without telling it, so that a test can report the end."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        stream = await connect(listener.getsockname(), asyncio.get_running_loop().time() + 30)
        stream.transport.set_protocol(asyncio.Protocol())
        stream.transport.abort()
    return stream


async def test_resets_beyond_the_time_of_a_loop_iteration_are_reported_in_later_loop_iterations() -> (
    None
):
    lost: list[TcpStream] = []
    running_scheduler().clock = lambda: len(lost)
    streams = [await detached_stream() for _ in range(20)]
    for stream in streams:
        stream.on_lost = partial(lost.append, stream)
        stream.connection_lost(ConnectionResetError())
    counts = [0, len(lost)]
    async with asyncio.timeout(30):
        while len(lost) < len(streams):
            await asyncio.sleep(0)
            counts.append(len(lost))
    assert (
        max([later - earlier for earlier, later in pairwise(counts)]) <= 2
    )  # one as a new flow, one as an old one


async def test_a_receiver_that_is_attached_while_a_reset_waits_is_notified_once() -> None:
    errors: list[StreamError] = []

    class Receiver(SlowReceiver):
        @override
        def connection_lost(self, error: StreamError) -> None:
            errors.append(error)

    stream = await detached_stream()
    scheduler = running_scheduler()
    scheduler.has_time()
    scheduler.spend(1.0)
    stream.connection_lost(ConnectionResetError("reset by peer"))
    stream.attach(Receiver())
    await until(lambda: not scheduler._flows)
    assert [str(error).rpartition(": ")[2] for error in errors] == ["reset by peer"]
