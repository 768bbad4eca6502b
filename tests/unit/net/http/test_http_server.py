"""The HTTP server on real sockets of the loopback."""

import asyncio
import os
import shutil
import socket
from collections.abc import Coroutine
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.net.http import HttpServer, Response
from proconsul.net.http.protocol import HttpConnection
from tests.support.waiting import until
from tests.unit.net.http.http_world import World, response, serving

_OK = b"HTTP/1.1 200 OK\r\n"


async def test_keep_alive_and_close() -> None:
    async with serving() as (_, server, connect):
        reader, writer = await connect()
        for target in (b"/a", b"/b"):
            writer.write(b"GET " + target + b" HTTP/1.1\r\nHost: x\r\n\r\n")
            head, content = await response(reader)
            assert head.startswith(_OK)
            assert b"Date: " in head
            assert content == target + b"|"
        writer.write(b"GET /c HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        head, _ = await response(reader)
        assert b"Connection: close\r\n" in head
        assert await reader.read() == b""
        await until(lambda: server.connections == 0)


async def test_http_1_0_closes() -> None:
    async with serving() as (_, _, connect):
        reader, writer = await connect()
        writer.write(b"GET /a HTTP/1.0\r\n\r\n")
        assert (await reader.read()).endswith(b"/a|")


async def test_pipelining_keeps_order_though_the_first_waits() -> None:
    async with serving(read_ahead_bytes_max=100) as (world, _, connect):
        reader, writer = await connect()
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n" + b"".join(
            b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % n for n in range(40)
        ))  # fmt: skip
        await until(lambda: world.waiting == 1)
        assert len(world.requests) == 1
        world.gate.set()
        assert (await response(reader))[1] == b"waited"
        for n in range(40):
            assert (await response(reader))[1] == b"/%d|" % n


async def test_chunked_request_split_at_every_byte() -> None:
    async with serving() as (world, _, connect):
        reader, writer = await connect()
        raw = (
            b"PUT /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
            b"3\r\nabc\r\n4;ext=1\r\ndefg\r\n0\r\n\r\n"
        )
        for at in range(len(raw)):
            writer.write(raw[at : at + 1])
            await writer.drain()
            await asyncio.sleep(0)
        assert (await response(reader))[1] == b"/c|abcdefg"
        assert world.requests[0].content_length == -1


async def test_streamed_response_is_chunked() -> None:
    async with serving() as (_, _, connect):
        reader, writer = await connect()
        writer.write(
            b"GET /stream HTTP/1.1\r\nHost: x\r\n\r\nGET /after HTTP/1.1\r\nHost: x\r\n\r\n"
        )
        head = await reader.readuntil(b"\r\n\r\n")
        assert b"Transfer-Encoding: chunked" in head
        assert await reader.readexactly(21) == b"3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n"
        assert (await response(reader))[1] == b"/after|"


async def test_head_has_length_but_no_body() -> None:
    async with serving() as (_, _, connect):
        reader, writer = await connect()
        writer.write(b"HEAD /x HTTP/1.1\r\nHost: x\r\n\r\nGET /y HTTP/1.1\r\nHost: x\r\n\r\n")
        head = await reader.readuntil(b"\r\n\r\n")
        assert b"Content-Length: 3\r\n" in head
        assert (await response(reader))[1] == b"/y|"


@pytest.mark.parametrize(
    ("raw", "status"),
    [
        (b"nonsense\r\n\r\n", b"400 Bad Request"),
        (b"GET / HTTP/9.9\r\n\r\n", b"505 "),
        (b"\x16\x03\x01", b"400 Bad Request"),
        (b"GET /" + b"a" * 5000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", b"431 "),
        (b"GET / HTTP/1.1\r\nHost: x\r\nA: " + b"a" * 5000, b"431 "),
        (b"GET / HTTP/1.1\r\nHost: x\r\n" + b"A: b\r\n" * 30 + b"\r\n", b"431 "),
        (
            b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 101\r\n\r\n",
            b"413 Request Entity Too Large",
        ),
        (
            b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n65\r\n" + b"x" * 101,
            b"413 Request Entity Too Large",
        ),
        (
            b"PUT /refuse HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n",
            b"413 Request Entity Too Large",
        ),
        (
            b"PUT / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n",
            b"400 Bad Request",
        ),
        (
            b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\n",
            b"400 Bad Request",
        ),
    ],
)
async def test_invalid_requests_are_refused(raw: bytes, status: bytes) -> None:
    async with serving(header_bytes_max=4096, headers_max=20, body_bytes_max=100) as (
        world,
        _,
        connect,
    ):
        reader, writer = await connect()
        writer.write(raw)
        result = await reader.read()
        assert result.startswith(b"HTTP/1.1 " + status)
        assert b"Connection: close\r\n" in result
        assert not world.requests


async def test_expect_continue() -> None:
    async with serving() as (_, _, connect):
        reader, writer = await connect()
        writer.write(
            b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        )
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"hi")
        assert (await response(reader))[1] == b"/x|hi"


async def test_an_offered_upgrade_is_ignored_and_the_body_is_kept() -> None:
    async with serving() as (_, _, connect):
        reader, writer = await connect()
        offer = (
            b"PUT /x HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
        )
        writer.write(offer + b"Content-Length: 3\r\n\r\nnew")
        assert (await response(reader))[1] == b"/x|new"
        writer.write(offer + b"Transfer-Encoding: chunked\r\n\r\n5\r\nnewer\r\n0\r\n\r\n")
        assert (await response(reader))[1] == b"/x|newer"


async def test_no_request_is_read_after_one_with_two_framings() -> None:
    async with serving() as (world, _, connect):
        reader, writer = await connect()
        writer.write(
            b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: 46\r\nTransfer-Encoding: chunked\r\n\r\n"
            b"1\r\na\r\n0\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
        )
        assert (await reader.read()).endswith(b"/x|a")
        assert len(world.requests) == 1


@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: 3\r\n\r\nnew",
        b"Transfer-Encoding: chunked\r\n\r\n1\r\nn\r\n2\r\new\r\n0\r\nA: b\r\n\r\n",
    ],
)
async def test_a_write_that_is_cut_off_at_any_byte_reaches_no_handler(rest: bytes) -> None:
    async with serving() as (world, _, connect):
        raw = b"PUT /x HTTP/1.1\r\nHost: x\r\n" + rest
        for end in range(1, len(raw)):
            reader, writer = await connect()
            writer.write(raw[:end])
            writer.write_eof()
            assert (await reader.read()).startswith(b"HTTP/1.1 400 ")
        assert not world.requests


@pytest.mark.ci
@pytest.mark.parametrize(
    "sent", [b"GET / HT", b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nab"]
)
async def test_slow_senders_are_cut_off(sent: bytes) -> None:
    async with serving(header_timeout_s=0.2, body_timeout_s=0.2) as (_, _, connect):
        reader, writer = await connect()
        writer.write(sent)
        assert (await reader.read()).startswith(b"HTTP/1.1 408 ")


@pytest.mark.ci
async def test_idle_connections_are_closed_silently() -> None:
    async with serving(idle_timeout_s=0.2) as (_, _, connect):
        reader, _ = await connect()
        assert await reader.read() == b""


@pytest.mark.ci
async def test_a_client_that_does_not_read_is_dropped() -> None:
    async with serving(write_timeout_s=0.3) as (world, server, connect):
        _, writer = await connect()
        writer.transport.pause_reading()
        writer.write(b"GET /big HTTP/1.1\r\nHost: x\r\n\r\n" * 3)
        await until(lambda: len(world.requests) >= 1)
        await until(lambda: server.connections == 0)
        assert len(world.requests) < 3


@pytest.mark.ci
async def test_disconnect_cancels_the_waiting_request() -> None:
    async with serving(half_close_grace_s=0.1) as (world, _, connect):
        _, writer = await connect()
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        await until(lambda: world.waiting == 1)
        writer.close()
        await until(lambda: world.cancelled == 1)


async def test_half_close_still_gets_the_response() -> None:
    async with serving() as (world, _, connect):
        reader, writer = await connect()
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        writer.write_eof()
        await until(lambda: world.waiting == 1)
        world.gate.set()
        assert (await reader.read()).endswith(b"waited")
        again, writer = await connect()
        writer.write(b"GET /now HTTP/1.1\r\nHost: x\r\n\r\n")
        writer.write_eof()
        assert (await again.read()).endswith(b"/now|")


async def test_failing_handlers_return_500(caplog: pytest.LogCaptureFixture) -> None:
    async with serving() as (_, _, connect):
        for target in (b"/crash", b"/late-crash"):
            reader, writer = await connect()
            writer.write(b"GET " + target + b" HTTP/1.1\r\nHost: x\r\n\r\n")
            assert (await reader.read()).startswith(b"HTTP/1.1 500 ")
    assert "handler of GET failed" in caplog.text


async def test_too_many_connections_of_one_client() -> None:
    async with serving(connections_per_client_max=2) as (_, server, connect):
        kept = [await connect() for _ in range(2)]
        reader, _ = await connect()
        result = await reader.read()
        assert result.startswith(b"HTTP/1.1 429 Too Many Requests\r\n")
        assert result.endswith(
            b"Your IP is issuing too many concurrent connections, please rate limit your calls\n"
        )
        kept[0][1].close()
        await until(lambda: server.connections == 1)
        reader, writer = await connect()
        writer.write(b"GET /x HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await response(reader))[1] == b"/x|"


async def test_shutdown_ends_waiting_requests_with_a_response() -> None:
    async with serving() as (world, server, connect):
        idle, _ = await connect()
        reader, writer = await connect()
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        await until(lambda: world.waiting == 1)
        await server.aclose(0.05)
        assert (await reader.read()).startswith(b"HTTP/1.1 503 ")
        assert await idle.read() == b""
        assert world.cancelled == 1


async def test_shutdown_lets_requests_finish() -> None:
    async with serving() as (world, server, connect):
        reader, writer = await connect()
        writer.write(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        await until(lambda: world.waiting == 1)
        asyncio.get_running_loop().call_later(0.05, world.gate.set)
        await server.aclose(5)
        assert (await reader.read()).endswith(b"waited")


async def test_unix_socket_belongs_to_whom_it_is_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    given: list[tuple[str, int | str | None, int | str | None]] = []
    monkeypatch.setattr(
        shutil, "chown", lambda path, user=None, group=None: given.append((path, user, group))
    )
    server = HttpServer(World().handle)
    path = str(tmp_path / "http.sock")
    await server.listen_unix(path, user="consul", group="1000")
    await server.aclose()
    assert given == [(path, "consul", None), (path, None, 1000)]


async def test_unix_socket_replaces_a_stale_one_only(tmp_path: Path) -> None:
    path = tmp_path / "s"
    stale = socket.socket(socket.AF_UNIX)
    stale.bind(str(path))
    stale.close()
    world = World()
    server = HttpServer(world.handle)
    await server.listen_unix(str(path), mode=0o600)
    assert os.stat(path).st_mode & 0o777 == 0o600
    reader, writer = await asyncio.open_unix_connection(str(path))
    writer.write(b"GET /x HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    assert (await reader.read()).endswith(b"/x|")
    writer.close()
    await server.aclose(0.1)
    assert not path.exists()
    path.write_text("precious")
    other = HttpServer(world.handle)
    with pytest.raises(OSError, match="in use"):
        await other.listen_unix(str(path))
    await other.aclose(0)
    assert path.read_text() == "precious"


async def test_a_client_that_is_gone_immediately_leaves_no_coroutine_behind() -> None:
    """What a handler returned begins before it is cancelled, or Python would complain of it."""
    begun: list[bool] = []

    async def inner() -> Response:
        begun.append(True)
        await asyncio.Event().wait()
        return Response(200, b"")

    async def outer(result: Coroutine[Any, Any, Response]) -> Response:
        return await result

    server = HttpServer(lambda _request: outer(inner()))
    connection = HttpConnection(server)
    transport = Mock(asyncio.Transport, get_extra_info=lambda _name: ("127.0.0.1", 1))
    connection.connection_made(transport)
    connection.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    connection.connection_lost(None)
    await until(lambda: begun == [True] and len(server.scope) == 0)
    await server.aclose(0)
