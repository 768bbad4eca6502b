"""Kinds of checks that Consul has since 1.9: they are taken from files and HTTP, and look at something."""

import asyncio
import ipaddress
import random
from collections.abc import Awaitable, Callable

import pytest

from proconsul.agent.checks import runner as checks
from proconsul.agent.checks.probes import Probes
from proconsul.config.load import load_config
from proconsul.config.sockaddr import Interface
from proconsul.dev.ports import free_port
from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.catalog.definitions import DefinitionError
from proconsul.domain.catalog.types import CRITICAL, PASSING, WARNING
from tests.support.services_support import check_spec

type Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]

SETTINGS = bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
PING = bytes((0, 0, 8, 6, 0, 0, 0, 0, 0)) + bytes(8)
PONG = PING[:4] + b"\1" + PING[5:]


def test_files_may_have_them() -> None:
    text = """service { name = "a" checks = [
      { h2ping = "a:1", h2ping_use_tls = false, interval = "1s",
        failures_before_warning = 1, failures_before_critical = 2 },
      { udp = "a:2", interval = "1s" }, { tcp = "a:3", tcp_use_tls = true, interval = "1s" },
      { os_service = "x", interval = "1s" },
      { http = "https://a", tls_server_name = "b", interval = "1s" } ] }"""
    table = [Interface("eth0", ipaddress.ip_address("10.0.0.5"), True)]
    config = load_config(("-data-dir", "/x", "-hcl", text), interfaces=lambda: table).config
    (body,) = config.service_definitions
    found = decode_service_definition(dict(body)).checks
    assert [check.kind for check in found] == ["h2ping", "udp", "tcp", "os_service", "http"]
    assert (found[0].h2ping_use_tls, found[0].failures_before_warning) == (False, 1)
    assert found[2].tcp_use_tls
    assert found[4].tls_server_name == "b"


async def _looked(handler: Handler) -> tuple[str, str]:
    """What an h2ping check says of a server."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await handler(reader, writer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    spec = check_spec("c", h2ping=f"127.0.0.1:{port}", h2ping_use_tls=False, timeout_s=5)
    try:
        return await Probes().probe(spec)
    finally:
        server.close()


async def test_h2ping_passes_when_the_ping_comes_back() -> None:
    async def http2(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await reader.readexactly(24) == b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        assert await reader.readexactly(len(SETTINGS + PING)) == SETTINGS + PING
        writer.write(SETTINGS)
        assert await reader.readexactly(9) == SETTINGS[:4] + b"\1" + SETTINGS[5:]
        writer.write(PONG)

    assert await _looked(http2) == (PASSING, "HTTP2 ping was successful")


async def test_h2ping_is_critical_for_a_server_of_http_1() -> None:
    async def http1(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    status, output = await _looked(http1)
    assert status == CRITICAL
    assert "does not speak HTTP/2" in output


async def test_a_tcp_check_by_tls_is_critical_where_no_tls_is_spoken() -> None:
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        plain = await Probes().probe(check_spec("c", tcp=address))
        secure = await Probes().probe(check_spec("c", tcp=address, tcp_use_tls=True))
    finally:
        server.close()
    assert (plain[0], secure[0]) == (PASSING, CRITICAL)


@pytest.mark.parametrize("responds", [True, False])
async def test_udp_passes_when_something_listens(responds: bool) -> None:
    """Consul #14885."""

    class Echo(asyncio.DatagramProtocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            self.transport = transport

        def datagram_received(self, data: bytes, addr: object) -> None:
            if responds:
                self.transport.sendto(b"!", addr)  # type: ignore[attr-defined]

    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(Echo, ("127.0.0.1", 0))
    port = transport.get_extra_info("sockname")[1]
    spec = check_spec("c", udp=f"127.0.0.1:{port}", timeout_s=5 if responds else 0.05)
    try:
        status = (await Probes().probe(spec))[0]
    finally:
        transport.close()
    assert status == PASSING


async def test_udp_is_critical_when_the_port_is_closed() -> None:
    spec = check_spec("c", udp=f"127.0.0.1:{free_port()}")
    assert (await Probes().probe(spec))[0] == CRITICAL


async def test_os_service_is_a_warning_here() -> None:
    assert (await Probes().probe(check_spec("c", os_service="x")))[0] == WARNING


def test_failures_before_warning_come_before_critical() -> None:
    shown: list[str] = []
    spec = check_spec("c", tcp="x:1", failures_before_warning=2, failures_before_critical=4)
    probing = checks._Probing(
        spec, Probes(), lambda _id, status, _output: shown.append(status), random.Random(0)
    )
    for status in (PASSING, *[CRITICAL] * 4):
        probing._report(status, "")
    assert shown == [PASSING, WARNING, WARNING, CRITICAL]


def test_a_warning_cannot_come_after_critical() -> None:
    """Consul #10969."""
    with pytest.raises(DefinitionError, match="can't be higher"):
        check_spec("c", tcp="x:1", interval_s=1, failures_before_warning=1).how.validate()
