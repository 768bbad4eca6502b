"""What one client can ask of the HTTP server's time and memory."""

import asyncio
import socket
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.net.http import HttpServer, Request, Response
from proconsul.net.http.protocol import LARGE_READ_S, HttpConnection
from proconsul.runtime.scheduler import SLICE_S
from tests.support.scheduling import one_step_at_a_time, use_clock
from tests.support.waiting import until
from tests.unit.net.http.http_world import response, serving

GET = b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.mark.parametrize(("clients", "pipelined"), [(1, 200), (200, 1), (20, 10)])
async def test_a_flood_of_requests_is_spread_over_loop_iterations(
    clients: int, pipelined: int
) -> None:
    def handle(request: Request) -> Response:
        handled.append(request)
        return Response(200)

    server = HttpServer(handle)
    handled = list[Request]()
    use_clock(lambda: len(handled) * SLICE_S / 2)
    connections = [HttpConnection(server) for _ in range(clients)]
    for connection in connections:
        connection.connection_made(Mock(asyncio.Transport, get_extra_info=lambda _name: None))
        connection.data_received(GET % 1 * pipelined)
    assert 1 <= len(handled) <= 3  # the first request is handled synchronously
    while (before := len(handled)) < 200:
        await asyncio.sleep(0)
        assert len(handled) - before <= 6
    for connection in connections:
        connection.connection_lost(None)
    await server.aclose(0)


async def test_a_client_can_read_why_its_body_is_refused_while_it_still_sends_it() -> None:
    """A reset would end `sendall`, and could destroy the response."""
    async with serving(linger_s=15) as (_, _, connect):
        reader, writer = await connect()
        client = writer.get_extra_info("socket")
        writer.write(b"PUT /refuse HTTP/1.1\r\nHost: x\r\nContent-Length: 5000000\r\n\r\n")
        assert (await reader.read()).endswith(b"\r\n\r\nno")
        for _ in range(50):
            writer.write(bytes(100_000))
            await writer.drain()
        assert client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
        writer.close()
        await writer.wait_closed()


async def test_refused_bodies_are_discarded_a_few_reads_in_each_loop_iteration() -> None:
    server = HttpServer(lambda _: Response(200), admit=lambda _: Response(403))
    transports = [
        Mock(asyncio.Transport, get_extra_info=lambda _name: None, is_closing=lambda: False)
        for _ in range(50)
    ]
    connections = [HttpConnection(server) for _ in transports]
    for connection, transport in zip(connections, transports, strict=True):
        connection.connection_made(transport)
        connection.data_received(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 5000000\r\n\r\n")
    await until(lambda: all(transport.write_eof.called for transport in transports))
    for connection in connections:
        connection.data_received(bytes(256_000))
    assert all(transport.pause_reading.called for transport in transports)
    await asyncio.sleep(0)
    resumed = sum(transport.resume_reading.called for transport in transports)
    assert resumed <= 1 + SLICE_S / LARGE_READ_S
    await until(lambda: all(transport.resume_reading.called for transport in transports))
    for connection in connections:
        connection.connection_lost(None)
    await server.aclose(0)


async def test_a_client_that_goes_on_sending_a_refused_body_is_cut_off() -> None:
    async with serving(linger_s=0.05) as (_, server, connect):
        reader, writer = await connect()
        writer.write(b"PUT /refuse HTTP/1.1\r\nHost: x\r\nContent-Length: 5000000\r\n\r\n")
        assert await reader.read()
        await until(lambda: server.connections == 0)


async def test_requests_behind_one_that_waits_are_bounded_in_bytes() -> None:
    async with serving(read_ahead_bytes_max=100_000) as (world, server, connect):
        _, writer = await connect()
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        await until(lambda: world.waiting == 1)
        large = b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: 8000000\r\n\r\n" + bytes(8_000_000)
        writer.write(large * 4)
        (connection,) = server._connections
        await until(lambda: connection._paused_reading)
        held = connection._unread
        assert held < 1_000_000
        assert server._received.total == held
        await asyncio.sleep(0.05)
        assert connection._unread == held
        assert len(world.requests) == 1


async def test_all_that_was_sent_ahead_is_served_in_the_end() -> None:
    size = 300_000
    async with serving(read_ahead_bytes_max=1000, half_close_grace_s=10) as (
        world,
        server,
        connect,
    ):
        reader, writer = await connect()
        put = b"PUT /%d HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        writer.writelines(put % (number, size) + bytes([number]) * size for number in range(9))
        writer.write_eof()
        await until(lambda: world.waiting == 1)
        world.gate.set()
        assert (await response(reader))[1] == b"waited"
        for number in range(9):
            assert (await response(reader))[1] == b"/%d|" % number + bytes([number]) * size
        assert await reader.read() == b""
        assert server._received.total == 0


async def test_unfinished_bodies_are_bounded_over_all_connections_and_the_largest_is_evicted() -> (
    None
):
    async with serving(received_bytes_max=100_000) as (_, server, connect):
        announced = b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: 80000\r\n\r\n"
        small, to_small = await connect()
        to_small.write(announced + bytes(20_000))
        await until(lambda: server._received.total >= 20_000)
        large, to_large = await connect()
        to_large.write(announced + bytes(60_000))
        await until(lambda: server._received.total >= 80_000)
        other, to_other = await connect()
        to_other.write(announced + bytes(30_000))
        assert (await large.read()).startswith(b"HTTP/1.1 503 ")
        for reader, writer, missing in ((small, to_small, 60_000), (other, to_other, 50_000)):
            writer.write(bytes(missing))
            assert len((await response(reader))[1]) == 80_003
        assert server._received.total == 0


async def test_bodies_of_requests_that_are_being_served_count_too() -> None:
    async with serving(received_bytes_max=100_000) as (world, _, connect):
        reader, writer = await connect()
        writer.write(
            b"PUT /wait HTTP/1.1\r\nHost: x\r\nContent-Length: 80000\r\n\r\n" + bytes(80_000)
        )
        await until(lambda: world.waiting == 1)
        other, to_other = await connect()
        to_other.write(
            b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: 90000\r\n\r\n" + bytes(50_000)
        )
        assert (await other.read()).startswith(b"HTTP/1.1 503 ")
        world.gate.set()
        assert (await response(reader))[1] == b"waited"


async def test_a_connection_whose_requests_were_dropped_ends_with_the_response_in_flight() -> None:
    """What comes next would begin in the middle of a request."""
    async with serving(received_bytes_max=100_000, read_ahead_bytes_max=1 << 20) as (
        world,
        server,
        connect,
    ):
        reader, writer = await connect()
        put = b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: 30000\r\n\r\n" + bytes(30_000)
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        await until(lambda: world.waiting == 1)
        writer.write(put * 4)
        (connection,) = server._connections
        await until(lambda: connection._last)
        world.gate.set()
        result = await reader.read()
        assert result.endswith(b"Connection: close\r\nContent-Length: 6\r\n\r\nwaited")
        assert len(world.requests) == 1


async def test_a_body_sent_in_tiny_chunks_takes_no_more_memory_than_its_bytes() -> None:
    received: list[bytes] = []

    def handle(request: Request) -> Response:
        received.append(request.body)
        return Response(200)

    server = HttpServer(handle)
    connection = HttpConnection(server)
    connection.connection_made(Mock(asyncio.Transport, get_extra_info=lambda _name: None))
    connection.data_received(b"PUT /x HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
    for _ in range(50):
        connection.data_received(b"1\r\nx\r\n" * 1000)
        await until(lambda: connection._unread == 0)
    assert connection._incoming.held == 50_000
    connection.data_received(b"0\r\n\r\n")
    await until(lambda: bool(received))
    connection.connection_lost(None)
    await server.aclose(0)
    assert received == [b"x" * 50_000]


@pytest.mark.ci
async def test_time_limits_hold_for_a_request_that_was_half_sent_behind_another() -> None:
    async with serving(header_timeout_s=0.2, body_timeout_s=0.2) as (world, _, connect):
        for half in (b"GET / HT", b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nab"):
            reader, writer = await connect()
            world.gate.clear()
            world.waiting = 0
            writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n" + half)
            await until(lambda: world.waiting == 1)
            world.gate.set()
            assert (await response(reader))[1] == b"waited"
            assert (await reader.read()).startswith(b"HTTP/1.1 408 ")


@pytest.mark.ci
async def test_one_large_response_for_many_clients_is_in_memory_once() -> None:
    async with serving() as (_, server, connect):
        for _ in range(5):
            _, writer = await connect()
            writer.transport.pause_reading()
            writer.write(b"GET /big HTTP/1.1\r\nHost: x\r\n\r\n")
        await until(lambda: len(server._unsent) == 5)
        assert server._unsent.total == 8 << 20
        for connection in server._connections:
            transport: Any = connection._outgoing.transport
            assert transport.get_write_buffer_size() <= (512 + 16) * 1024  # views, not copies


async def test_of_too_many_unread_responses_those_go_that_are_taken_most_slowly() -> None:
    async with serving(unsent_bytes_max=12 << 20) as (world, server, connect):

        async def send_request() -> Any:
            reader, writer = await connect()
            writer.transport.pause_reading()
            writer.write(b"GET /own HTTP/1.1\r\nHost: x\r\n\r\n")
            return reader, writer

        await send_request()
        await until(lambda: len(server._unsent) == 1)
        (first,) = server._unsent._sizes
        await until(lambda: first._outgoing.busy)
        reader, writer = await send_request()
        await until(lambda: len(world.requests) == 2)
        await until(lambda: first not in server._connections)
        writer.transport.resume_reading()
        assert (await response(reader))[1] == bytes(8 << 20)


@pytest.mark.parametrize("limit", [0, -1])
async def test_a_limit_of_connections_that_is_not_positive_is_none(limit: int) -> None:
    async with serving(connections_per_client_max=limit) as (_, _, connect):
        for _ in range(3):
            reader, writer = await connect()
            writer.write(GET % 1)
            assert (await response(reader))[1] == b"/1|"


async def test_large_responses_arrive_whole_in_chunks_and_in_one_buffer() -> None:
    chunks = tuple(bytes([number]) * 50_000 for number in range(100))

    def handle(request: Request) -> Response:
        if request.target == b"/portions":
            return Response(200, chunks=chunks)
        return Response(200, b"".join(chunks))

    server = HttpServer(handle)
    host, port = await server.listen_tcp("127.0.0.1", 0)
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(b"HEAD /portions HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b"Content-Length: 5000000\r\n" in await reader.readuntil(b"\r\n\r\n")
    for target in (b"/portions", b"/whole"):
        writer.write(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % target * 2)
        for _ in range(2):
            assert (await response(reader))[1] == b"".join(chunks)
    writer.close()
    await server.aclose(0)


async def test_a_fast_client_too_gets_a_large_response_over_several_loop_iterations() -> None:
    """TLS encrypts all that it is given in one go."""
    written: list[int] = []
    server = HttpServer(lambda _request: Response(200, bytes(8 << 20)))
    use_clock(float)
    connection = HttpConnection(server)
    transport = Mock(asyncio.Transport, get_extra_info={"sslcontext": "TLS"}.get)
    transport.writelines = lambda chunks: written.append(sum(map(len, chunks)))
    connection.connection_made(transport)
    connection.data_received(GET % 1)
    while connection._outgoing.unfinished:
        assert sum(written) <= 600_000
        assert max(written) <= 65536
        written.clear()
        await asyncio.sleep(0)
    connection.connection_lost(None)
    await server.aclose(0)


async def test_a_client_with_many_connections_does_not_keep_another_one_waiting() -> None:
    served: list[str] = []

    def handle(request: Request) -> Response:
        served.append(request.peer[0])
        return Response(200)

    server = HttpServer(handle)
    one_step_at_a_time()
    server.scheduler.has_time()  # begins a slice, which is then used up
    connections = []
    for host in (*["greedy"] * 50, "modest"):
        connection = HttpConnection(server)
        peer = (host, 1)
        transport = Mock(asyncio.Transport, get_extra_info=lambda _name, peer=peer: peer)
        connection.connection_made(transport)
        connection.data_received(GET % 1)
        connections.append(connection)
    assert served == []
    await until(lambda: len(served) == 51)
    for connection in connections:
        connection.connection_lost(None)
    await server.aclose(0)
    assert served.index("modest") <= 2


@pytest.mark.ci
async def test_the_tasks_of_requests_that_wake_together_continue_in_several_loop_iterations() -> (
    None
):
    gate = asyncio.Event()
    waiting: list[Request] = []
    served: list[Request] = []

    async def slow(request: Request) -> Response:
        waiting.append(request)
        await gate.wait()
        served.append(request)
        return Response(200)

    server = HttpServer(slow)
    use_clock(lambda: len(served) * 0.001)
    for _ in range(50):
        connection = HttpConnection(server)
        connection.connection_made(Mock(asyncio.Transport, get_extra_info=lambda _name: None))
        connection.data_received(GET % 1)
    await until(lambda: len(waiting) == 50)
    gate.set()
    while (before := len(served)) < 50:
        await asyncio.sleep(0)
        assert len(served) - before <= 6
    await server.aclose(0)
