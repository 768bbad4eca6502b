import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import pytest

from proconsul.agent.checks.network import ProbeError, http_probe, tcp_probe
from proconsul.agent.checks.probes import CheckSpec, Probes
from proconsul.domain.catalog.definitions import CheckType
from proconsul.net.http.client import ClientResponse

type Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
type Responder = Callable[[bytes], bytes]


@asynccontextmanager
async def _serving(handler: Handler) -> AsyncIterator[tuple[str, int]]:
    """A server whose connections are gone at the end."""
    writers: list[asyncio.StreamWriter] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        with suppress(ConnectionError):
            await handler(reader, writer)

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()
    finally:
        server.close()
        for writer in writers:
            writer.transport.abort()
        for _ in range(3):
            await asyncio.sleep(0)


async def _hangs(reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
    while await reader.read(1000):
        pass


async def _probe(
    respond: Responder, path: str = "/", **options: object
) -> tuple[ClientResponse, list[bytes]]:
    """One probe of a server that responds to each request with `respond(request)`."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
        except asyncio.IncompleteReadError:
            return  # the probe refused to send its request
        size = int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0] or 0)
        requests.append(head + await reader.readexactly(size))
        writer.write(respond(requests[-1]))
        writer.write_eof()

    async with _serving(serve) as (host, port):
        response = await http_probe(f"http://{host}:{port}{path}", **options)  # type: ignore[arg-type]
    return response, requests


async def test_the_check_of_a_declared_device_follows_redirects_only_to_its_address() -> None:
    def redirect_to(name: str) -> Responder:
        def respond(request: bytes) -> bytes:
            if request.startswith(b"GET /panel"):
                return b"HTTP/1.1 204 No Content\r\n\r\n"
            port = request.partition(b"Host: 127.0.0.1:")[2].partition(b"\r")[0].decode()
            return f"HTTP/1.1 302 Found\r\nLocation: http://{name}:{port}/panel\r\n\r\n".encode()

        return respond

    response, (_, second) = await _probe(redirect_to("hmi.invalid"), only_names=["hmi.invalid"])
    assert response.status == 204
    assert b"Host: hmi.invalid:" in second
    with pytest.raises(ProbeError, match="no redirect to another host"):
        await _probe(redirect_to("localhost"), only_names=["hmi.invalid"])


async def test_request_and_response() -> None:
    response, (request,) = await _probe(
        lambda _: b"HTTP/1.1 503 Not Now\r\nContent-Length: 4\r\n\r\nbusy",
        "/a?b=1",
        method="PUT",
        headers={"X-A": ["1", "2"], "User-Agent": ["mine"]},
        body="hé",
    )
    assert (response.status, response.reason, response.body) == (503, "Not Now", b"busy")
    lines = request.decode().split("\r\n")
    assert lines[0] == "PUT /a?b=1 HTTP/1.1"
    assert {"X-A: 1", "X-A: 2", "User-Agent: mine", "Content-Length: 3"} <= set(lines)
    assert lines[-1] == "hé"
    assert not any("Health Check" in line for line in lines)


async def test_only_the_end_of_a_body_is_kept() -> None:
    response, _ = await _probe(
        lambda _: b"HTTP/1.0 200 OK\r\n\r\n" + b"x" * 5000 + b"end", output_max=10
    )
    assert response.body == b"x" * 7 + b"end"


@pytest.mark.parametrize(("status", "second"), [(302, b"GET"), (307, b"POST")])
async def test_redirects_are_followed_as_go_does(status: int, second: bytes) -> None:
    def respond(request: bytes) -> bytes:
        if b" /old " in request:
            return b"HTTP/1.1 %d Moved\r\nLocation: /new\r\nContent-Length: 0\r\n\r\n" % status
        return b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"

    found, requests = await _probe(respond, "/old", method="POST", body="data")
    assert found.status == 200
    assert requests[1].startswith(second + b" /new ")
    assert requests[1].endswith(b"data") is (second == b"POST")


async def test_another_host_does_not_get_the_headers_of_a_check() -> None:
    def respond(request: bytes) -> bytes:
        if b"GET /new " in request:
            return b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
        port = request.partition(b"Host: ")[2].partition(b"\r\n")[0].rpartition(b":")[2]
        return b"HTTP/1.1 302 Found\r\nLocation: http://localhost:%s/new\r\n\r\n" % port

    found, requests = await _probe(respond, "/old", headers={"X-Consul-Token": ["secret"]})
    assert found.status == 200
    assert [b"secret" in request for request in requests] == [True, False]


async def test_the_password_of_a_url_is_sent_but_not_shown() -> None:
    async def guarded(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"Authorization: Basic dXNlcjpzZWNyZXQ=" in await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.write_eof()

    async def probe_as(user: str) -> tuple[str, str]:
        async with _serving(guarded) as (host, port):
            return await Probes().probe(
                CheckSpec("a", CheckType(http=f"http://{user}:secret@{host}:{port}"))
            )

    for user, expected in (("user", "passing"), ("other", "critical")):
        status, output = await probe_as(user)
        assert status == expected
        assert f"http://{user}:<hidden>@" in output


async def test_redirects_may_be_left_alone() -> None:
    found, requests = await _probe(
        lambda _: b"HTTP/1.1 302 Found\r\nLocation: /new\r\nContent-Length: 0\r\n\r\n",
        redirects_max=0,
    )
    assert (found.status, len(requests)) == (302, 1)


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"HTTP/1.1 302 Found\r\nLocation: http://x:99999/\r\n\r\n", "Port out of range"),
        (b"HTTP/1.1 301 Moved\r\nLocation: /\r\nContent-Length: 0\r\n\r\n", "stopped after 10"),
        (b"", "without sending a response"),
        (b"SSH-2.0-x\r\n", "Get"),
        (b"HTTP/1.1 101 Switching\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\nyy", "Get"),
        (b"HTTP/1.1 302 Found\r\nLocation: ftp://x/\r\nContent-Length: 0\r\n\r\n", "ftp://x/"),
    ],
)
async def test_invalid_responses_are_errors(response: bytes, reason: str) -> None:
    with pytest.raises(ProbeError, match=reason):
        await _probe(lambda _: response)


@pytest.mark.parametrize("filler", [b"b\r\nA: ", b" ", b"\t", b"\r\n "])
async def test_heads_that_would_take_long_to_parse_are_cut_off(filler: bytes) -> None:
    with pytest.raises(ProbeError, match="headers of the response are too large"):
        await _probe(lambda _: b"HTTP/1.1 200 OK\r\nA:" + filler * 5000 + b"\0\r\n\r\n")


async def test_only_a_mebibyte_of_a_body_is_read_and_it_may_be_blank() -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n"
    found, _ = await _probe(lambda _: head + b" " * (2 << 20), output_max=4 << 20)
    assert (found.status, len(head + found.body)) == (200, 1 << 20)


async def test_requests_are_normalised_as_in_go() -> None:
    headers = {"Content-Length": ["9"], "X": [" é "], "host": ["mine"]}
    _, (request,) = await _probe(lambda _: b"HTTP/1.1 204 No\r\n\r\n", "/é %2F", headers=headers)
    lines = set(request.decode().split("\r\n"))
    assert {"GET /%C3%A9%20/ HTTP/1.1", "X: é"} <= lines
    assert b"Content-Length" not in request
    assert b"127.0.0.1" not in request


async def test_line_breaks_cannot_be_smuggled_in() -> None:
    with pytest.raises(ProbeError, match="line break"):
        await _probe(lambda _: b"", headers={"X": ["a\r\nHost: b"]})


async def test_timeouts_name_the_target() -> None:
    async with _serving(_hangs) as (host, port):
        with pytest.raises(
            ProbeError, match=f'Get "http://{host}:{port}/": context deadline exceeded'
        ):
            await http_probe(f"http://{host}:{port}/", timeout_s=0.05)


async def test_tcp() -> None:
    async with _serving(_hangs) as (host, port):
        await tcp_probe(host, port, 1.0)
    with pytest.raises(ProbeError, match=f"dial tcp {host}:{port}: "):
        await tcp_probe(host, port, 1.0)
