"""HTTPS: handshakes share the loop's time and are bounded, and connections end cleanly."""

import asyncio
import contextlib
import socket
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from proconsul.net.http import HttpLimits, HttpServer, Response
from tests.support.certs import TestAuthority, costly_hello
from tests.support.durations import assert_brief
from tests.support.event_loops import on_both_loops
from tests.support.waiting import until

type Dial = Callable[[], socket.socket]


@asynccontextmanager
async def serving(
    directory: Path,
    *,
    handshake_timeout_s: float = 5.0,
    body: bytes = b"",
    **limits: Any,
) -> AsyncIterator[tuple[HttpServer, int]]:
    files = TestAuthority(directory).issue("agent", ["localhost"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    server = HttpServer(
        lambda request: Response(200, body or request.peer[0].encode()),
        limits=HttpLimits(**limits),
    )
    _, port = await server.listen_tcp(
        "127.0.0.1", 0, tls=lambda: context, handshake_timeout_s=handshake_timeout_s
    )
    try:
        async with asyncio.timeout(20):
            yield server, port
    finally:
        await server.aclose(0)


def client_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


@contextlib.contextmanager
def connections(port: int, count: int) -> Iterator[list[socket.socket]]:
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(count)
        ]


@on_both_loops
async def test_requests_are_served(tmp_path: Path) -> None:
    async with serving(tmp_path) as (_, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context())
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        assert (await reader.read()).endswith(b"\r\n\r\n127.0.0.1")
        writer.close()


@pytest.mark.ci
@on_both_loops
async def test_a_slow_client_gets_all_of_a_large_last_response(tmp_path: Path) -> None:
    body = bytes(range(256)) * 80_000
    async with serving(tmp_path, body=body) as (server, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context())
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        await until(lambda: any(c._outgoing._drained for c in server._connections))
        assert (await reader.read()).partition(b"\r\n\r\n")[2] == body
        writer.close()
        await until(lambda: server.connections == 0)


async def test_a_client_that_vanishes_during_its_response_leaves_no_connection(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path, body=bytes(20 << 20)) as (server, port):
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context())
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await until(lambda: any(c._outgoing._drained for c in server._connections))
        writer.transport.abort()
        (listener,) = server._tls_listeners
        await until(lambda: server.connections == listener.server.connections == 0)


async def test_a_client_that_closes_its_side_is_not_waited_for(tmp_path: Path) -> None:
    """Go's clients cancel a blocking query in this way."""
    async with serving(tmp_path, half_close_grace_s=3600) as (server, port):
        began = asyncio.Event()
        ended = asyncio.Event()

        async def wait(_request: object) -> Response:
            began.set()
            try:
                return await asyncio.Future[Response]()
            finally:
                ended.set()

        server.handler = wait
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context())
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await began.wait()
        writer.close()
        await ended.wait()
        await until(lambda: server.connections == 0)
        assert await reader.read() == b""


async def longest_iteration_s(directory: Path) -> float:
    """Returns the CPU time of the longest loop iteration during 100 concurrent handshakes."""
    async with serving(directory) as (server, port):
        first = costly_hello()
        with connections(port, 100) as clients:
            (listener,) = server._tls_listeners
            await until(lambda: listener._pending.total() == 100)
            for client in clients:
                client.send(first)
            longest_s = 0.0
            began = time.thread_time()
            received: list[bytes] = []
            while len(received) < 100:
                await asyncio.sleep(0)
                longest_s = max(longest_s, time.thread_time() - began)
                for client in clients[len(received) :]:
                    with contextlib.suppress(BlockingIOError):
                        received.append(client.recv(1, socket.MSG_DONTWAIT))
                began = time.thread_time()
    return longest_s


@pytest.mark.ci
async def test_many_handshakes_concurrently_do_not_hold_the_loop(tmp_path: Path) -> None:
    loop = asyncio.get_running_loop()

    def measure() -> float:
        return asyncio.run_coroutine_threadsafe(longest_iteration_s(tmp_path), loop).result()

    await asyncio.to_thread(assert_brief, measure, 0.05)


async def test_a_client_has_only_so_many_unfinished_handshakes(tmp_path: Path) -> None:
    async with serving(tmp_path, connections_per_client_max=2) as (_, port):
        with connections(port, 3) as clients:
            assert await asyncio.to_thread(clients[2].recv, 1) == b""
            clients[0].close()
            clients[1].close()

        async def served() -> bool:
            try:
                _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context())
            except OSError:
                return False
            writer.close()
            return True

        while not await served():  # noqa: ASYNC110 - until the ends of the others are seen
            await asyncio.sleep(0.01)


async def test_a_silent_client_is_not_waited_for(tmp_path: Path) -> None:
    async with serving(tmp_path, handshake_timeout_s=0.05) as (_, port):
        with connections(port, 1) as clients:
            assert await asyncio.to_thread(clients[0].recv, 1) == b""


@pytest.mark.parametrize("size", [0, 300_000])
async def test_plain_http_gets_a_400_that_says_so(tmp_path: Path, size: int) -> None:
    async with serving(tmp_path) as (_, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(
            b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % size + bytes(size)
        )
        assert await reader.readline() == b"HTTP/1.0 400 Bad Request\r\n"
        assert b"HTTP request to an HTTPS server" in await reader.read()
        writer.close()


async def test_a_unix_socket_for_https_speaks_tls(tmp_path: Path) -> None:
    """Consul #16301."""
    files = TestAuthority(tmp_path).issue("agent", ["localhost"])
    path = str(tmp_path / "s")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)

    async def status(**options: Any) -> bytes:
        reader, writer = await asyncio.open_unix_connection(path, **options)
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        line = await reader.readline()
        writer.transport.abort()
        return line.split()[1]

    async with serving(tmp_path) as (server, _):
        await server.listen_unix(path, tls=lambda: context)
        assert await status(ssl=client_context(), server_hostname="localhost") == b"200"
        assert await status() == b"400"
