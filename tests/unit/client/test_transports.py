"""Both transports against a server that follows a script."""

import asyncio
import io
import os
import socket
import socketserver
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest

from proconsul.client import (
    AgentAbsentError,
    ApiCall,
    ApiError,
    AsyncClient,
    Client,
    ClientClosedError,
    NoResponseError,
    calls,
)
from proconsul.client.transport.messages import PreparedCall
from tests.support.client_flavours import FLAVOURS, open_client
from tests.support.waiting import until

TRUE = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntrue"
CLOSE = b"<close>"
STALL = b""
READ = ApiCall[Any]("GET", "/x")
both = pytest.mark.parametrize("flavour", FLAVOURS)


class Scripted(BaseHTTPRequestHandler):
    """Sends the next response of the script, or else the request's path."""

    protocol_version = "HTTP/1.1"
    server: Any

    def handle(self) -> None:
        self.server.connections.append(self)
        with suppress(OSError):
            super().handle()
            self.connection.shutdown(socket.SHUT_RDWR)
        self.server.closed.set()

    def respond(self) -> None:
        self.server.bodies.append(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.server.received.set()
        echo = f'HTTP/1.1 200 OK\r\nContent-Length: {len(self.path) + 2}\r\n\r\n"{self.path}"'
        response = next(self.server.script, echo.encode())
        self.wfile.write(response.removesuffix(CLOSE))
        self.close_connection = response.endswith(CLOSE)

    do_GET = do_PUT = respond


@contextmanager
def serving(*script: bytes, path: str = "") -> Iterator[Any]:
    kind = socketserver.ThreadingUnixStreamServer if path else socketserver.ThreadingTCPServer
    with kind(path or ("127.0.0.1", 0), Scripted) as server:
        server.script = iter(script)
        server.connections = []
        server.bodies = []
        server.received = threading.Event()
        server.closed = threading.Event()
        server.url = f"unix://{path}" if path else f"127.0.0.1:{server.server_address[1]}"
        threading.Thread(target=server.serve_forever, args=[0.005]).start()
        try:
            yield server
        finally:
            server.shutdown()


@both
def test_requests_share_a_connection_also_on_a_unix_socket(
    flavour: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    path = tmp_path_factory.mktemp("s") / "s"
    with serving(path=str(path)) as server, open_client(flavour, server.url) as client:
        assert client.execute(READ) == "/x"
        assert client.using(datacenter="b").kv.put("../a b//c") == "/v1/kv/%2E./a%20b/%2Fc?dc=b"
        assert len(server.connections) == 1


@both
def test_consul_http_ssl_also_holds_for_a_unix_socket(
    flavour: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONSUL_HTTP_SSL", "true")
    path = str(tmp_path_factory.mktemp("s") / "s")

    def first_bytes() -> bytes:
        with listener.accept()[0] as connection:
            return connection.recv(2)

    with (
        socket.create_server(path, family=socket.AF_UNIX) as listener,
        ThreadPoolExecutor() as pool,
    ):
        received = pool.submit(first_bytes)
        with (
            open_client(flavour, f"unix://{path}") as client,
            pytest.raises(ApiError, match="https://"),
        ):
            client.execute(READ)
        assert received.result() == b"\x16\x03"  # a handshake of TLS


@both
def test_a_write_is_never_repeated(flavour: str) -> None:
    with serving(TRUE, CLOSE) as server, open_client(flavour, server.url) as client:
        client.kv.put("a", "1")
        with pytest.raises(NoResponseError):
            client.kv.put("a", "2")
        assert server.bodies == [b"1", b"2"]


@both
def test_a_read_is_repeated_if_its_reused_connection_ends(flavour: str) -> None:
    with serving(TRUE, CLOSE) as server, open_client(flavour, server.url) as client:
        assert [client.execute(READ), client.execute(READ)] == [True, "/x"]


@both
def test_a_write_avoids_a_connection_that_the_agent_has_closed(flavour: str) -> None:
    with serving(TRUE + CLOSE, TRUE) as server, open_client(flavour, server.url) as client:
        client.execute(READ)
        assert server.closed.wait(60)
        assert client.kv.put("a") is True


@both
@pytest.mark.parametrize("response", [TRUE[:-1] + CLOSE, b"SSH-2.0\r\n\r\n" + CLOSE, STALL])
def test_a_broken_response_is_an_error(flavour: str, response: bytes) -> None:
    with (
        serving(response) as server,
        open_client(flavour, server.url, timeout_s=0.05) as client,
        pytest.raises(NoResponseError),
    ):
        client.send(READ, into=io.BytesIO())


@both
def test_an_absent_agent_is_named(flavour: str) -> None:
    message = "dial tcp 127.0.0.1:1: connect: connection refused"
    with (
        open_client(flavour, "127.0.0.1:1") as client,
        pytest.raises(AgentAbsentError, match=message),
    ):
        client.kv.get("a")


@both
def test_concurrent_callers_get_their_own_responses(flavour: str) -> None:
    paths = [f"/{number}" for number in range(40)]
    with (
        serving() as server,
        open_client(flavour, server.url) as client,
        ThreadPoolExecutor(4) as pool,
    ):
        assert list(pool.map(lambda path: client.execute(ApiCall("GET", path)), paths)) == paths
        assert len(server.connections) <= 4


@both
def test_closing_the_client_ends_a_watch(flavour: str) -> None:
    with (
        serving(STALL) as server,
        ThreadPoolExecutor() as pool,
        open_client(flavour, server.url) as client,
    ):
        results = pool.submit(list, client.watch(calls.kv.get("a"), on_error=print))
        assert server.received.wait(60)
        client.close()
        assert results.result(30) == []
        with pytest.raises(ClientClosedError):
            client.kv.get("a")


@both
def test_lines_arrive_before_the_response_ends(flavour: str) -> None:
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    with (
        serving(head + b"3\r\na\nb\r\n2\r\nc\n\r\n") as server,
        open_client(flavour, server.url) as client,
    ):
        lines = client.lines(READ)
        assert [next(lines), next(lines)] == ["a", "bc"]
        client.close()
        assert list(lines) == []


async def test_cancelling_a_call_closes_its_connection() -> None:
    with serving(STALL) as server:
        async with AsyncClient(server.url) as client:
            task = asyncio.create_task(client.kv.get("a"))
            await until(server.received.is_set)
            task.cancel()
            await until(server.closed.is_set)
            assert await client.execute(READ) == "/x"
        await until(lambda: server.connections[-1].rfile.closed)


def test_a_forked_process_opens_its_own_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving() as server, Client(server.url) as client, monkeypatch.context() as patch:
        client.execute(READ)
        patch.setattr(os, "getpid", lambda: 0)
        client.execute(READ)
        assert len(server.connections) == 2


def test_a_forgotten_client_closes_its_connection() -> None:
    with serving() as server:
        Client(server.url).kv.put("a")
        assert server.closed.wait(60)


def test_a_refusal_is_an_error_even_with_the_status_of_a_report() -> None:
    with (
        serving(b"HTTP/1.1 429 No\r\n\r\ntoo many connections" + CLOSE) as server,
        pytest.raises(ApiError, match="too many"),
    ):
        Client(server.url).execute(ApiCall("GET", "/x", accepts=(429,)))


def test_the_timeout_exceeds_the_wait_and_its_jitter() -> None:
    request = PreparedCall(calls.kv.get("a").after(7, wait_s=160), Client(timeout_s=1).settings)
    assert request.read_timeout_s == 171


def test_arguments_override_the_environment(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "token").write_text("hidden\n")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("CONSUL_HTTP_ADDR", "a:1")
    monkeypatch.setenv("CONSUL_HTTP_SSL", "1")
    assert Client().settings[:3] == ("a:1", "https", "hidden")
    assert Client("unix:///s", token="").settings[:3] == ("/s", "unix", "")
    assert "hidden" not in repr(vars(Client()))
    with pytest.raises(TypeError, match="unknown setting 'host'"):
        Client(host="a")
