"""Visitors and strangers flood a published shop, while private calls and an enrolment go on (ADR 79)."""

from __future__ import annotations

import resource
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from h2.connection import H2Connection

from proconsul.dev import netns
from proconsul.mesh.envoy.pools import REDUNDANT_STALE_S_MAX
from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import WRITE, _add_service
from tests.e2e.test_publish_from_a_branch import _add_edge
from tests.support.certs import TestAuthority

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.extended, pytest.mark.timeout(900)]

HOST = "shop.example.com"
CALL = "curl -fsS -m 20 localhost:5000"
WEB = """python3 -S -c '
import asyncio
async def serve(reader, writer):
    request = await reader.readuntil(b"\\r\\n\\r\\n")
    if request.startswith(b"POST"):
        await reader.read()
    writer.write(b"HTTP/1.1 200 OK\\r\\nConnection: close\\r\\n\\r\\nhello")
    while b"/endless" in request:
        writer.write(bytes(65536))
        await writer.drain()
    writer.close()
async def main():
    await (await asyncio.start_server(serve, "127.0.0.1", 8080, backlog=4096)).serve_forever()
asyncio.run(main())
'"""


@contextmanager
def _many_files() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def _visit(hub: Node, method: str, streams: int) -> socket.socket:
    """Opens requests on one connection. It neither finishes an upload nor reads a response."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    http = H2Connection()
    http.initiate_connection()
    head = [(":method", method), (":scheme", "https"), (":authority", HOST), (":path", "/endless")]
    for number in range(streams):
        http.send_headers(2 * number + 1, head, end_stream=method == "GET")
    plain = netns.connect(hub.shell.namespace, (hub.shell.address, 443), 30)
    visitor = context.wrap_socket(plain, server_hostname=HOST)
    visitor.sendall(http.data_to_send())
    return visitor


def _real_hello(name: str) -> bytes:
    outgoing = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
        ssl.MemoryBIO(), outgoing, False, name
    )
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def _gateway_mib(hub: Node) -> int:
    """Returns the resident memory of the relay's Envoy and its splicer."""
    sizes = hub.run("envoy=$(pgrep -g $connect envoy); ps -o rss= -p $envoy --ppid $envoy")
    return sum(map(int, sizes.split())) >> 10


def _open_requests(shop: Node) -> int:
    return int(shop.run("ss -Htn state established sport 8080 | wc -l"))


def _flood(stack: ExitStack, hub: Node, shop: Node, method: str, count: int) -> None:
    """Visits until the shop has so many requests. On a busy machine, some handshakes time out."""
    sent = 0
    while (present := _open_requests(shop)) < count:
        streams = min(count - present, 100)
        stack.enter_context(_visit(hub, method, streams))
        sent += streams
        deadline = time.monotonic() + 15
        while _open_requests(shop) < present + streams and time.monotonic() < deadline:
            time.sleep(0.3)
    print(f"[measured] {sent} requests were sent, and {present} are open")


def _expect_private_calls(hub: Node) -> None:
    time.sleep(REDUNDANT_STALE_S_MAX + 1)  # The pooled connection has then expired.
    assert hub.run(f"{CALL}/[1-10] --parallel --no-progress-meter") == "hello" * 10
    hub.run(f"{WRITE}shop1 -m 20")


def test_floods_leave_private_calls_and_an_enrolment_working(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).issue("shop", [HOST])
    with _many_files(), nat_sites(tmp_path, "shop1", "shop2") as (hub, (shop, newcomer)):
        _add_edge(hub)
        shop.join(hub, "-branch -outbound-only -service web")
        shop.run(f"{WEB} > /dev/null 2>&1 &")
        _add_service(shop, "web -port 8080")
        hub.until("proconsul catalog services -datacenter shop1", "web-sidecar")
        hub.run(
            f"proconsul services publish web -host {HOST} -datacenter shop1"
            f" -cert-file {files.certificate} -key-file {files.key}"
        )
        hub.run("proconsul intention create dc:dc1/office web")
        _add_service(hub, "office -upstream web.shop1:5000")
        hub.until(CALL)

        before_mib = _gateway_mib(hub)
        with ExitStack() as flood:
            _flood(flood, hub, shop, "GET", 60)
            time.sleep(10)
            _expect_private_calls(hub)
            grown_mib = _gateway_mib(hub) - before_mib
        print(f"[measured] 60 unread downloads take {grown_mib} MiB of the relay's gateway")

        with ExitStack() as flood:
            _flood(flood, hub, shop, "POST", 2000)
            for _ in range(3):
                flood.enter_context(_visit(hub, "POST", 100))
            _expect_private_calls(hub)
            hub.until("grep 'its share of 2048 calls of visitors' connect.log")
            hello = _real_hello("server.shop1.consul")
            for _ in range(2300):
                stranger = netns.connect(newcomer.shell.namespace, (hub.shell.address, 8443), 30)
                flood.enter_context(stranger).sendall(hello)
            _expect_private_calls(hub)
            newcomer.join(hub, "-branch -outbound-only")
            hub.until(f"{WRITE}shop2")
            assert _open_requests(shop) >= 2000
        assert grown_mib < 80
