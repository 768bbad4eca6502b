"""Visitors and strangers flood a hub and its shop, while private calls and an enrolment go on.

See docs/design/tunnels.md.
"""

import json
import re
import resource
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

import pytest
from h2.connection import H2Connection

from proconsul.dev import netns
from proconsul.mesh.envoy.pools import REDUNDANT_STALE_S_MAX
from proconsul.rpc.dialer import Purpose
from tests.e2e.nat_sites import NatSite, nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import WRITE, _add_service
from tests.e2e.test_publish_from_a_branch import _add_edge
from tests.support.certs import TestAuthority
from tests.support.simulation.envoy import MARK

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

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
    http = H2Connection()
    http.initiate_connection()
    head = [(":method", method), (":scheme", "https"), (":authority", HOST), (":path", "/endless")]
    for number in range(streams):
        http.send_headers(2 * number + 1, head, end_stream=method == "GET")
    plain = netns.connect(hub.shell.namespace, (hub.shell.address, 443), 30)
    visitor = _context("h2").wrap_socket(plain, server_hostname=HOST)
    visitor.sendall(http.data_to_send())
    return visitor


def _context(protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context


def _real_hello(name: str, protocol: str) -> bytes:
    outgoing = ssl.MemoryBIO()
    client = _context(protocol).wrap_bio(ssl.MemoryBIO(), outgoing, False, name)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def _gateway_mib(hub: Node) -> int:
    """Returns the resident memory of the relay's Envoy and its splicer."""
    sizes = hub.run("envoy=$(pgrep -g $connect envoy); ps -o rss= -p $envoy --ppid $envoy")
    return sum(map(int, sizes.split())) >> 10


def _queued_mib(hub: Node) -> int:
    """Returns the data in the send queues of the hub. The receive queues depend on the speed of the link."""
    return int(hub.run("ss -Htn | awk '{sum += $3} END {print int(sum / 1048576)}'"))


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


@dataclass
class Fleet:
    hub: Node
    shop: NatSite
    """Its service `web` is published, and the hub and the spoke call it."""
    spoke: NatSite
    outsider: NatSite
    """Strangers and new sites share its public address."""
    enrolments: int = 0

    def connect(self, stack: ExitStack) -> socket.socket:
        gateway = self.hub.shell.address, 8443
        return stack.enter_context(netns.connect(self.outsider.shell.namespace, gateway, 30))

    def invite(self) -> str:
        """Returns the command by which a new site enrols."""
        self.enrolments += 1
        name = f"new{self.enrolments}"
        output = self.hub.run(
            f"proconsul federation invite -branch -outbound-only -often-offline {name}"
        )
        line = re.findall(r"proconsul1_\S+", output)[0]
        return f"proconsul setup -dir {name} -node box -role server,gateway -join {line}"

    def expect_service(self, enrolment: str) -> None:
        """No step is repeated. Parallel calls need new connections, whatever the pools have."""
        for caller in (self.spoke, self.hub):
            assert (
                caller.run(f"{CALL}/[1-10] -Z --parallel-immediate --no-progress-meter")
                == "hello" * 10
            )
        self.hub.run(f"{WRITE}shop1 -m 20")
        self.outsider.run(enrolment)
        time.sleep(REDUNDANT_STALE_S_MAX + 1)  # The next test must not find these connections.


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    directory = tmp_path_factory.mktemp("fleet")
    files = TestAuthority(directory).issue("shop", [HOST])
    with (
        _many_files(),
        nat_sites(directory, "shop1", "shop2", "outsider") as (hub, (shop, spoke, outsider)),
    ):
        _add_edge(hub)
        shop.join(hub, "-branch -outbound-only -service web")
        spoke.join(hub, "-branch -outbound-only -service office")
        shop.run(f"{WEB} > /dev/null 2>&1 &")
        _add_service(shop, "web -port 8080")
        hub.until("proconsul catalog services -datacenter shop1", "web-sidecar")
        hub.run(
            f"proconsul services publish web -host {HOST} -datacenter shop1"
            f" -cert-file {files.certificate} -key-file {files.key}"
        )
        for caller in (hub, spoke):
            hub.run(f"proconsul intention create dc:{caller.datacenter}/office web")
            _add_service(caller, "office -upstream web.shop1:5000")
            caller.until(CALL)
        yield Fleet(hub, shop, spoke, outsider)


def test_unread_downloads_take_little_memory(fleet: Fleet) -> None:
    before_mib = _gateway_mib(fleet.hub)
    with ExitStack() as flood:
        _flood(flood, fleet.hub, fleet.shop, "GET", 60)
        time.sleep(10)
        fleet.expect_service(fleet.invite())
        grown_mib = _gateway_mib(fleet.hub) - before_mib
        queued_mib = _queued_mib(fleet.hub)
    print(
        f"[measured] 60 unread downloads take {grown_mib} MiB in the gateway, {queued_mib} in send queues"
    )
    assert grown_mib < 80
    assert queued_mib < 80


@pytest.mark.parametrize("request_start", [b"", b"\x82"], ids=["idle", "unfinished"])
def test_open_enrolments_keep_nobody_out(fleet: Fleet, request_start: bytes) -> None:
    enrolment = fleet.invite()
    context = _context(Purpose.ENROLMENT.alpn)
    with ExitStack() as flood:
        for _ in range(100):
            stranger = context.wrap_socket(
                fleet.connect(flood), server_hostname="server.dc1.consul"
            )
            flood.enter_context(stranger).sendall(request_start)
        fleet.expect_service(enrolment)


@pytest.mark.parametrize(
    ("name", "protocol", "marks"),
    [
        ("s1.server.dc1.consul", Purpose.RPC_MULTI.alpn, 0),
        ("server.dc1.consul", Purpose.ENROLMENT.alpn, 0),
        ("server.shop1.consul", Purpose.RPC_MULTI.alpn, 0),
        ("web.default.shop1.internal.{}", "http/1.1", 1),
    ],
)
def test_client_hellos_keep_nobody_out_and_leave_the_gateway(
    fleet: Fleet, name: str, protocol: str, marks: int
) -> None:
    enrolment = fleet.invite()
    roots = json.loads(fleet.hub.run("curl -s localhost:8500/v1/agent/connect/ca/roots"))
    hello = marks * MARK + _real_hello(name.format(roots["TrustDomain"]), protocol)
    held = "$(ss -Htn state established state fin-wait-2 sport 8443 | wc -l)"
    with ExitStack() as flood:
        for _ in range(2300):
            fleet.connect(flood).sendall(hello)
        fleet.hub.run(f"test {held} -gt 1000")
        fleet.expect_service(enrolment)
        fleet.hub.until(f"test {held} -lt 200")


def test_unfinished_uploads_use_only_the_budget_of_visitors(fleet: Fleet) -> None:
    with ExitStack() as flood:
        _flood(flood, fleet.hub, fleet.shop, "POST", 2000)
        for _ in range(3):
            flood.enter_context(_visit(fleet.hub, "POST", 100))
        fleet.hub.until("grep 'its share of 2048 calls of visitors' connect.log")
        fleet.expect_service(fleet.invite())
        assert _open_requests(fleet.shop) >= 2000
