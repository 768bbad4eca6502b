"""HTTP/2 on real sockets: streams are independent, and have the limits of HTTP/1.1."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from h2.errors import ErrorCodes

from proconsul.net.http import HttpLimits, HttpServer, Request, Response
from proconsul.net.http.streams import STREAM_COST_BYTES, StreamSession
from proconsul.net.http.tls_listener import ALPN
from tests.support.certs import TestAuthority
from tests.support.http2_client import Fields, Http2Client, http2_connection
from tests.support.waiting import until
from tests.unit.net.http import http_world
from tests.unit.net.http.http_world import World

type Serve = Callable[..., AbstractAsyncContextManager[tuple[World, HttpServer, Http2Client]]]


@pytest.fixture
def serve(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Iterator[Serve]:
    """Opens a server with one connection. Afterwards the server must hold nothing, and have no error."""
    files = TestAuthority(tmp_path).issue("agent", ["localhost"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    context.set_alpn_protocols(ALPN)

    @asynccontextmanager
    async def connect(**limits: Any) -> AsyncIterator[tuple[World, HttpServer, Http2Client]]:
        async with http_world.serving(**limits) as (world, server, _):
            address = await server.listen_tcp("127.0.0.1", 0, tls=lambda: context)
            async with http2_connection(*address) as client:
                yield world, server, client
            await until(lambda: not server.connections and not len(server.scope))
            assert server.stream_memory.total == 0

    yield connect
    assert not [record for record in caplog.get_records("call") if record.levelname == "ERROR"]


async def test_250_waiting_requests_count_as_one_connection_and_the_next_is_refused(
    serve: Serve,
) -> None:
    async with serve(connections_per_client_max=1) as (world, server, client):
        streams = [client.begin(b"GET", b"/wait") for _ in range(250)]
        assert (await client.get(b"/more")).reset_code == ErrorCodes.REFUSED_STREAM
        await until(lambda: world.waiting == 250)
        assert server.connections == 1
        world.gate.set()
        assert [(await client.reply(stream)).body for stream in streams] == [b"waited"] * 250
        assert world.requests[0].peer[0] == "127.0.0.1"


@pytest.mark.ci
@pytest.mark.parametrize("size", [0, 1, 16_385, 3 << 20])
@pytest.mark.parametrize("is_declared", [True, False])
async def test_bodies_arrive_whole_in_both_directions(
    serve: Serve, size: int, is_declared: bool
) -> None:
    async with serve() as (_, _, client):
        body = (b"0\r\n\r\n" * size)[:size]
        stream = client.begin(
            b"PUT", b"/a", [(b"content-length", b"%d" % size)] * is_declared, end=False
        )
        await client.send(stream, body)
        reply = await client.reply(stream)
        assert reply.is_complete
        assert reply.body == b"/a|" + body


async def test_a_body_that_is_too_large_for_memory_goes_to_a_file(serve: Serve) -> None:
    async def count(request: Request) -> Response:
        assert request.spool is not None
        return Response(200, b"%d" % sum([len(chunk) async for chunk in request.spool]))

    async with serve() as (_, server, client):
        server.handler = count
        server.spools = lambda _: True
        await client.send(stream := client.begin(b"PUT", b"/", end=False), bytes(12_000_000))
        assert (await client.reply(stream)).body == b"12000000"


@pytest.mark.parametrize("declared", [b"0", b"2", b"4"])
@pytest.mark.parametrize("has_trailers", [True, False])
async def test_a_body_of_another_length_than_declared_reaches_no_handler(
    serve: Serve, declared: bytes, has_trailers: bool
) -> None:
    async with serve() as (world, _, client):
        stream = client.begin(b"PUT", b"/a", [(b"content-length", declared)], end=False)
        await client.send(stream, b"ab", end=False)
        await client.send(stream, b"c", end=not has_trailers)
        if has_trailers:
            client.http2.send_headers(stream, [("a", "b")], end_stream=True)
            client.flush()
        assert (await client.reply(stream)).status in {0, 400}
        assert not world.requests


async def test_a_reset_cancels_its_request_and_drops_an_unfinished_write(serve: Serve) -> None:
    async with serve() as (world, _, client):
        read = client.begin(b"GET", b"/wait")
        write = client.begin(b"PUT", b"/a", end=False)
        await client.send(write, b"half", end=False)
        await until(lambda: world.waiting)
        client.http2.reset_stream(read)
        client.http2.reset_stream(write)
        assert (await client.get(b"/b")).body == b"/b|"
        await until(lambda: world.cancelled)
        assert [request.target for request in world.requests] == [b"/wait", b"/b"]


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        (b"/a HTTP/1.1\r\nHost: x\r\n\r\nGET /b", []),
        (b"/a", [(b"a", b"b\r\n\r\nGET /b HTTP/1.1\r\nHost: x")]),
        (b"/a", [(b"a: b\nc", b"d")]),
        (b"/a", [(b"transfer-encoding", b"chunked")]),
        (b"/a", [(b"Content-Length", b"5")]),
        (b"/a", [(b":path", b"/b")]),
        (b"http://other/a", []),
    ],
)
async def test_a_request_cannot_hide_another(serve: Serve, path: bytes, fields: Fields) -> None:
    async with serve() as (world, _, client):
        assert (await client.get(path, fields)).status == 400
        assert not world.requests
        assert (await client.get(b"/c")).status == 200


async def test_interim_streamed_and_bodiless_responses_are_translated(serve: Serve) -> None:
    async with serve() as (_, _, client):
        streamed = await client.get(b"/stream")
        assert (streamed.body, streamed.is_complete) == (b"onetwo", True)
        head = await client.reply(client.begin(b"HEAD", b"/a"))
        assert (head.headers[b"content-length"], head.body, head.is_complete) == (b"3", b"", True)
        refused = await client.reply(client.begin(b"HEAD", b"/a b"))
        assert (refused.status, refused.body) == (400, b"")
        stream = client.begin(b"PUT", b"/a", [(b"expect", b"100-continue")], end=False)
        await client.read_until(lambda: client.replies[stream].status == 100)
        await client.send(stream, b"b")
        assert (await client.reply(stream)).body == b"/a|b"


@pytest.mark.ci
async def test_refused_and_slow_requests_close_only_their_own_streams(serve: Serve) -> None:
    async with serve(body_bytes_max=100) as (_, server, client):
        refused, large = (client.begin(b"PUT", path, end=False) for path in (b"/refuse", b"/a"))
        await client.send(large, bytes(101))
        assert [(await client.reply(stream)).status for stream in (refused, large)] == [413, 413]
        server.limits = HttpLimits(body_timeout_s=0, write_timeout_s=0)
        client.stalled.add(unread := client.begin(b"GET", b"/big"))
        assert (await client.reply(client.begin(b"PUT", b"/a", end=False))).status == 408
        assert not (await client.reply(unread)).is_complete
        assert (await client.get(b"/b")).status == 200


async def test_requests_are_read_while_a_response_waits_for_the_socket(serve: Serve) -> None:
    async with serve() as (world, server, client):
        world.big = bytes(32 << 20)
        for stream in (client.begin(b"GET", b"/big"), None):
            client.http2.increment_flow_control_window(1 << 30, stream)
        client.flush()
        await until(lambda: world.requests)
        (session,) = (found for found in server._connections if isinstance(found, StreamSession))
        await until(lambda: session.tls.write_paused)
        for _ in range(20):
            client.begin(b"GET", b"/wait")
        await until(lambda: world.waiting == 20)


async def test_one_client_gets_half_of_the_memory_for_streams(serve: Serve) -> None:
    async with serve(streams_bytes_max=4 * STREAM_COST_BYTES) as (_, _, client):
        for _ in range(2):
            client.begin(b"GET", b"/wait")
        assert (await client.get(b"/a")).status == 429


async def test_a_connection_above_the_limit_gets_429(serve: Serve) -> None:
    async with serve(connections_per_client_max=1) as (_, server, client):
        await client.get(b"/a")
        async with http2_connection(*client.writer.get_extra_info("peername")) as second:
            assert (await second.get(b"/a")).status == 429
            await until(lambda: server.connections == 1)


@pytest.mark.ci
async def test_a_connection_is_idle_only_without_streams(serve: Serve) -> None:
    async with serve() as (world, server, client):
        stream = client.begin(b"GET", b"/wait")
        await until(lambda: world.waiting)
        server.limits = HttpLimits(idle_timeout_s=0)
        await client.get(b"/a")
        asyncio.get_running_loop().call_later(1.05, world.gate.set)
        assert (await client.reply(stream)).body == b"waited"
        await client.read_until(lambda: client.is_closed)


async def test_shutdown_ends_waiting_requests_with_a_response(serve: Serve) -> None:
    async with serve() as (world, server, client):
        stream = client.begin(b"GET", b"/wait")
        await until(lambda: world.waiting)
        reply, _ = await asyncio.gather(client.reply(stream), server.aclose(0.05))
        assert reply.status == 503
