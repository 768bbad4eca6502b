"""A transfer from an outbound-only site through Squid, beside plain TCP through that Squid. It needs root.

    python -m bench.http_proxy [--megabytes 1000] [--rounds 3]

A factory reaches its hub only through the proxy, and downloads from it. Nothing limits the links, so the
figures show the cost in CPU. A call of the mesh passes two sidecars and two gateways. One from the hub also
passes a tunnel.
"""

import argparse
import asyncio
import re
import socket
import socketserver
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from proconsul.dev import netns
from proconsul.dev.waiting import until
from proconsul.net.http_proxy import open_tunnel, parse_proxy
from tests.e2e.proxied_site import HUB_NAME, ProxiedSite, proxied_site
from tests.e2e.setup_federation import Node
from tests.e2e.typed_machines import Machine
from tests.support import peers

FILES_PORT = 8080
UPSTREAM_PORT = 5000
CHUNK = bytes(1 << 20)
CALLS = 30
type Connect = Callable[[], socket.socket]


class Files(socketserver.StreamRequestHandler):
    """A request is a line with the size of its response."""

    def handle(self) -> None:
        with suppress(OSError, ValueError):
            size = int(self.rfile.readline())
            for offset in range(0, size, len(CHUNK)):
                self.request.sendall(CHUNK[: size - offset])


@contextmanager
def _serving(machine: Machine) -> Iterator[None]:
    with netns.entered(machine.namespace):
        server = socketserver.ThreadingTCPServer(("", FILES_PORT), Files)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with server:
        try:
            yield
        finally:
            server.shutdown()


def _federate(site: ProxiedSite) -> None:
    """Each machine gets a service that calls the one on the other machine."""
    hub = Node(site.hub, "dc1", "hub", "server,gateway")
    factory = Node(site.factory, "factory", "box", "server,gateway")
    for node in (hub, factory):
        node.run(f"PATH={Path(peers.envoy()).parent}:$PATH")
    assert not hub.set_up(f"-wan-address {HUB_NAME}:443")
    hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
    hub.wait_until_ready()
    output = hub.until("proconsul federation invite -branch -outbound-only -service line factory")
    (line,) = re.findall(r"proconsul1_\S+", output)
    factory.shell.address = "192.168.1.2"
    factory.run(f"echo '{site.squid.url()}' > proxy.txt")
    assert not (error := factory.set_up(f"-join {line} -http-proxy @proxy.txt")), error
    hub.run("proconsul intention create dc:dc1/erp line")
    hub.run("proconsul intention create dc:factory/line erp")
    hub.add_service(f"erp -port {FILES_PORT} -upstream line.factory:{UPSTREAM_PORT}")
    factory.add_service(f"line -port {FILES_PORT} -upstream erp.dc1:{UPSTREAM_PORT}")


def _plain(site: ProxiedSite) -> socket.socket:
    with netns.entered(site.factory.namespace):
        proxy = parse_proxy(site.squid.url())
        return asyncio.run(open_tunnel(proxy, (HUB_NAME, FILES_PORT), None, [proxy.host]))


def _upstream(machine: Machine) -> socket.socket:
    with netns.entered(machine.namespace):
        return socket.create_connection(("127.0.0.1", UPSTREAM_PORT))


def _download_s(connect: Connect, size: int) -> float:
    """Returns the seconds for a new connection and its whole response."""
    began = time.monotonic()
    buffer = bytearray(len(CHUNK))
    with connect() as stream:
        stream.settimeout(30)
        stream.sendall(b"%d\n" % size)
        while size:
            if not (count := stream.recv_into(buffer)):
                raise ConnectionError("the response has ended early")
            size -= count
    return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    flags = parser.parse_args()
    size = flags.megabytes * 10**6
    rows = ["| Through Squid | A download, Mbit/s | A new connection, ms |", "|---|---|---|"]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))
        site = stack.enter_context(proxied_site(directory, f"443 {FILES_PORT}"))
        for machine in (site.hub, site.factory):
            stack.enter_context(_serving(machine))
        _federate(site)
        for name, connect in (
            ("Plain TCP", partial(_plain, site)),
            ("The site calls the hub", partial(_upstream, site.factory)),
            ("The hub calls the site", partial(_upstream, site.hub)),
        ):
            until(partial(_download_s, connect, 1), name, 120)
            call_s = statistics.median(_download_s(connect, 1) for _ in range(CALLS))
            taken_s = statistics.median(_download_s(connect, size) for _ in range(flags.rounds))
            rows.append(f"| {name} | {size * 8e-6 / taken_s:,.0f} | {call_s * 1000:.1f} |")
    print("\n".join(rows))


if __name__ == "__main__":
    main()
