"""What is particular to TCP: bounds of the server, kinds of failure, peeking."""

import asyncio
import socket
import threading

import pytest

from proconsul.net.stream import Receiver, StreamError
from proconsul.net.tcp import ConnectError, TcpStream, connect
from proconsul.net.tcp_server import TcpServer
from proconsul.runtime.loops import LoopThread

pytestmark = pytest.mark.deadline(20)


def soon() -> float:
    return asyncio.get_running_loop().time() + 5


async def greet(stream: TcpStream) -> None:
    await stream.write(b"hello")
    await stream.read()


async def test_refused_is_distinguished_from_other_failures() -> None:
    server = TcpServer(greet)
    await server.start("127.0.0.1", 0)
    address = server.address
    await server.aclose()
    with pytest.raises(ConnectError, match="connection refused") as raised:
        await connect(address, soon())
    assert raised.value.refused
    with pytest.raises(ConnectError, match="i/o timeout") as raised:
        await connect(("192.0.2.1", 9), asyncio.get_running_loop().time())
    assert not raised.value.refused


async def test_local_address() -> None:
    server = TcpServer(greet)
    await server.start("127.0.0.1", 0)
    stream = await connect(server.address, soon(), ("127.0.0.3", 0))
    assert stream.local_address[0] == "127.0.0.3"
    assert stream.peer.address == server.address
    await stream.aclose()
    await server.aclose()


async def test_connections_are_bounded() -> None:
    server = TcpServer(greet, max_connections=1)
    await server.start("127.0.0.1", 0)
    first = await connect(server.address, soon())
    assert await first.read_exactly(5) == b"hello"
    second = await connect(server.address, soon())
    try:
        assert await second.read() == b""
    except StreamError:
        pass
    assert server.refused == 1
    await second.aclose()
    await first.aclose()
    await server.aclose()
    assert server.connections == 0


async def test_peek_leaves_the_byte() -> None:
    first: list[int | None] = []

    async def peek(stream: TcpStream) -> None:
        first.append(await stream.peek())
        await stream.write(await stream.read_exactly(3))

    server = TcpServer(peek)
    await server.start("127.0.0.1", 0)
    stream = await connect(server.address, soon())
    await stream.write(b"\x16ab")
    assert await stream.read_exactly(3) == b"\x16ab"
    assert first == [0x16]
    assert (stream.bytes_sent, stream.bytes_received) == (3, 3)
    await stream.aclose()
    await server.aclose()


async def test_closing_the_server_stops_its_handlers() -> None:
    server = TcpServer(greet)
    await server.start("127.0.0.1", 0)
    stream = await connect(server.address, soon())
    assert await stream.read_exactly(5) == b"hello"
    await server.aclose()
    try:
        assert await stream.read() == b""
    except StreamError:
        pass
    await stream.aclose()


async def test_a_receiver_that_pauses_while_it_gets_what_was_buffered_stays_paused() -> None:
    class Busy(Receiver):
        def data_received(self, data: bytes) -> None:
            received.append(data)
            stream.pause_reading()

        def eof_received(self) -> None: ...

        def connection_lost(self, error: StreamError) -> None: ...

    received: list[bytes] = []
    stream = TcpStream()
    server = TcpServer(greet)
    await server.start("127.0.0.1", 0)
    stream = await connect(server.address, soon())
    await stream.peek()
    stream.attach(Busy())
    assert received == [b"hello"]
    assert stream._transport is not None
    assert not stream._transport.is_reading()
    stream.abort()
    await server.aclose()


async def test_a_connection_that_arrives_as_the_server_closes_is_dropped() -> None:
    closed = TcpServer(greet)
    other = TcpServer(greet)
    await other.start("127.0.0.1", 0)
    stream = await connect(other.address, soon())
    await closed.aclose()
    closed._accepted(stream)
    with pytest.raises(StreamError, match="closed"):
        await stream.write(b"hello")
    await other.aclose()


async def test_a_move_that_is_cancelled_before_the_other_loop_begins_it_closes_the_connection() -> (
    None
):
    may_continue = threading.Event()
    other = LoopThread("other")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        stream = await connect(listener.getsockname(), soon())
        with listener.accept()[0] as peer:
            other.post(may_continue.wait, 20)
            moving = asyncio.create_task(stream.move_to(other))
            await asyncio.sleep(0)
            moving.cancel()
            await asyncio.sleep(0)
            may_continue.set()
            await asyncio.wait([moving])
            peer.settimeout(5)
            assert await asyncio.to_thread(peer.recv, 1) == b""
    await other.stop()
