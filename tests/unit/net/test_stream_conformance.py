"""What every `Stream` promises: memory, TCP, TLS and yamux are held to the same."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from proconsul.net.stream import EndOfStream, PushStream, Receiver, Stream, StreamError
from proconsul.net.tcp import TcpStream, connect
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import client_handshake, server_handshake
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.rpc.yamux.session import YamuxSession
from proconsul.rpc.yamux.stream import YamuxStream
from tests.support.certs import TestAuthority
from tests.support.memory_stream import memory_pair

pytestmark = pytest.mark.deadline(20)


type Pair = tuple[PushStream, PushStream]


@asynccontextmanager
async def memory(_directory: Path) -> AsyncIterator[Pair]:
    yield memory_pair()


@asynccontextmanager
async def tcp(_directory: Path) -> AsyncIterator[Pair]:
    loop = asyncio.get_running_loop()
    accepted: asyncio.Future[TcpStream] = loop.create_future()
    done = asyncio.Event()

    async def handle(stream: TcpStream) -> None:
        accepted.set_result(stream)
        await done.wait()

    server = TcpServer(handle)
    await server.start("127.0.0.1", 0)
    near = await connect(server.address, loop.time() + 5)
    try:
        yield near, await accepted
    finally:
        near.abort()
        done.set()
        await server.aclose()


@asynccontextmanager
async def tls(directory: Path) -> AsyncIterator[Pair]:
    files = TestAuthority(directory).server("s1", "dc1")
    contexts = TlsContexts(
        TlsConfig(ca_file=files.ca, cert_file=files.certificate, key_file=files.key)
    )
    deadline = asyncio.get_running_loop().time() + 5
    async with tcp(directory) as (near, far):
        async with asyncio.TaskGroup() as group:
            server = group.create_task(
                server_handshake(far, contexts.server(client_certificate=True), deadline=deadline)
            )
            client = group.create_task(client_handshake(near, contexts.client(), deadline=deadline))
        yield client.result(), server.result()


async def _yamux(stack: AsyncExitStack, lower: Pair) -> Pair:
    accepted: asyncio.Future[YamuxStream] = asyncio.get_running_loop().create_future()
    near = YamuxSession(lower[0], client=True)
    far = YamuxSession(lower[1], client=False, on_stream=accepted.set_result)
    stack.callback(near.abort)
    stack.callback(far.abort)
    return await near.open_stream(), await accepted


@asynccontextmanager
async def yamux(_directory: Path) -> AsyncIterator[Pair]:
    async with AsyncExitStack() as stack:
        yield await _yamux(stack, memory_pair())


@asynccontextmanager
async def yamux_over_tls(directory: Path) -> AsyncIterator[Pair]:
    async with AsyncExitStack() as stack:
        lower = await stack.enter_async_context(tls(directory))
        yield await _yamux(stack, lower)


KINDS = [memory, tcp, tls, yamux, yamux_over_tls]


@pytest.fixture(params=KINDS, ids=lambda kind: kind.__name__)
def stream_pair(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    """Returns a function that opens a connected pair of each kind, as a context manager."""
    return partial(request.param, tmp_path)


async def test_is_a_stream(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        assert isinstance(left, Stream)
        assert isinstance(right, PushStream)
        assert left.peer.address[0] != ""


async def test_bytes_arrive_in_order_both_ways(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        await left.write(b"abc")
        await left.write(b"def")
        assert await right.read_exactly(6) == b"abcdef"
        await right.write(b"xyz")
        assert await left.read_exactly(2) == b"xy"
        assert await left.read(100) == b"z"


async def test_read_gives_no_more_than_its_limit(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        await left.write(b"0123456789")
        assert len(await right.read(1)) == 1
        assert len(await right.read_exactly(3)) == 3
        assert await right.read_exactly(6) == b"456789"


async def test_half_close_lets_the_other_direction_go_on(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        await left.write(b"request")
        await left.write_eof()
        assert await right.read_exactly(7) == b"request"
        assert await right.read() == b""
        assert await right.read() == b""
        await right.write(b"answer" * 10000)
        assert await left.read_exactly(60000) == b"answer" * 10000
        await right.write_eof()
        assert await left.read() == b""


async def test_writing_after_eof_is_an_error(stream_pair: Any) -> None:
    async with stream_pair() as (left, _):
        await left.write_eof()
        with pytest.raises(StreamError):
            await left.write(b"more")


async def test_read_exactly_notices_an_early_end(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        await left.write(b"ab")
        await left.write_eof()
        with pytest.raises(EndOfStream):
            await right.read_exactly(3)


async def test_a_writer_waits_for_a_slow_reader_and_nothing_is_lost(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        block = bytes(range(256)) * 256
        count = 200
        written = 0

        async def write() -> None:
            nonlocal written
            for _ in range(count):
                await left.write(block)
                written += 1
            await left.write_eof()

        async with asyncio.TaskGroup() as group:
            group.create_task(write())
            await asyncio.sleep(0.05)
            assert written < count
            received = bytearray()
            while chunk := await right.read():
                received += chunk
        assert bytes(received) == block * count


async def test_close_is_seen_by_the_peer_and_idempotent(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        await left.write(b"last words")
        await left.aclose()
        await left.aclose()
        left.abort()
        assert await right.read_exactly(10) == b"last words"
        assert await right.read() == b""
        with pytest.raises(StreamError):
            await left.read()
        with pytest.raises(StreamError):
            await left.write(b"x")


async def test_close_wakes_a_local_reader(stream_pair: Any) -> None:
    async with stream_pair() as (left, _):
        reader = asyncio.ensure_future(left.read())
        await asyncio.sleep(0)
        await left.aclose()
        with pytest.raises(StreamError):
            await reader


async def test_abort_breaks_the_peer(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        left.abort()
        left.abort()
        try:
            assert await right.read() == b""  # TCP may end quietly where nothing was unread
        except StreamError:
            pass


async def test_a_cancelled_read_loses_nothing(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        reader = asyncio.ensure_future(right.read())
        await asyncio.sleep(0.01)
        reader.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reader
        await left.write(b"kept")
        assert await right.read_exactly(4) == b"kept"


async def test_end_is_reported_without_a_reader(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        ended = asyncio.Event()
        right.on_end(ended.set)
        await left.aclose()
        await ended.wait()


class Recorder(Receiver):
    def __init__(self) -> None:
        self.data = bytearray()
        self.ended = asyncio.Event()

    def data_received(self, data: bytes) -> None:
        self.data += data

    def eof_received(self) -> None:
        self.ended.set()

    def connection_lost(self, error: StreamError) -> None:
        self.ended.set()


async def test_a_receiver_gets_what_was_buffered_and_what_follows(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        await left.write(b"early")
        assert await right.read_exactly(1) == b"e"
        recorder = Recorder()
        right.attach(recorder)
        await left.write(b"late")
        await left.write_eof()
        await recorder.ended.wait()
        assert bytes(recorder.data) == b"arlylate"


async def test_handled_bytes_do_not_wake_the_reader_and_never_overtake_others(
    stream_pair: Any,
) -> None:
    async with stream_pair() as (left, right):
        offered: asyncio.Queue[bytes] = asyncio.Queue()

        def handle(data: bytes) -> bool:
            offered.put_nowait(data)
            return data == b"short"

        reading = asyncio.create_task(right.read_unhandled(handle, 4))
        await asyncio.sleep(0)
        for data in (b"short", b"short", b"different"):
            assert not reading.done()
            await left.write(data)
            assert await offered.get() == data
        await left.write(b"short")
        assert await reading + await right.read_exactly(10) == b"differentshort"
        assert offered.empty()


async def test_an_error_of_the_handler_is_raised_in_the_reader(stream_pair: Any) -> None:
    async with stream_pair() as (left, right):
        reading = asyncio.create_task(right.read_unhandled(lambda data: bool(int(data)), 100))
        await asyncio.sleep(0)
        await left.write(b"not a number")
        with pytest.raises(ValueError, match="not a number"):
            await reading
