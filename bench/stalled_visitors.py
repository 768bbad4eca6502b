"""The memory of the edge's Envoy with visitors who stall. It needs root, for network namespaces.

    python -m bench.stalled_visitors

With `PYTHONPATH=another/checkout/src`, it measures that checkout. The application speaks HTTP/1. The kernel's
socket buffers are not counted, and are kept small so that Envoy's buffers fill quickly.

A stalled upload holds up to 1 MiB. In one run, 1,000 visitors raised the edge's 68 MiB to 88 with unfinished
headers, and to 294 or 342 with unread downloads by HTTP/1 or HTTP/2. Uploads that stop after 100 kB or 1 MB
raised it to 235 or 1,170 MiB. The limit of the heap bounds their sum.
"""

import argparse
import asyncio
import resource
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import cast

from proconsul.dev import netns
from proconsul.dev.network import Network
from proconsul.testing.worlds import World, Worlds, WorldSpec
from tests.e2e.exchanges.streams import BROKEN, CHUNK_BYTES, Http2Connection, Http2Stream
from tests.e2e.exchanges.topology import EDGE, Service, Topology, running_topology, wait

SERVICE = Service("web", "http", 8080)
_UPLOAD = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9000000\r\n\r\n"
VISITORS = {
    "unfinished headers": b"GET / HTTP/1.1\r\nHost: a\r\n",
    "unread download, HTTP/1": b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    "unread download, HTTP/2": b"",
    "upload that stops after 100 kB": _UPLOAD + bytes(100_000),
    "upload that stops after 1 MB": _UPLOAD + bytes(1_000_000),
}


async def _serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Sends an endless download, or reads an upload."""
    with closing(writer), suppress(*BROKEN, asyncio.CancelledError):
        if (await reader.readuntil(b"\r\n\r\n")).startswith(b"GET"):
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            while True:
                writer.write(bytes(CHUNK_BYTES))
                await writer.drain()
        while await reader.read(CHUNK_BYTES):
            pass


async def _stall(topology: Topology, request: bytes, count: int, pid: int) -> float:
    """Returns the resident memory in MiB, once it has stopped growing."""
    with netns.entered(topology.namespace(topology.homes[0])):
        listener = socket.create_server(("127.0.0.1", SERVICE.port))
    with ExitStack() as stack:
        stack.callback((await asyncio.start_server(_serve, sock=listener, backlog=count)).close)
        for _ in range(count):
            connection = topology.entrance(EDGE, SERVICE.name).connect()
            reader, writer = await asyncio.open_connection(sock=connection)
            stack.callback(writer.transport.abort)
            if request:
                writer.write(request)
                await writer.drain()
            else:
                head = [
                    (":method", "GET"),
                    (":scheme", "http"),
                    (":authority", "a"),
                    (":path", "/"),
                ]
                Http2Stream(Http2Connection(reader, writer), 1).send_head(head, is_last=True)
            await asyncio.sleep(0.005)
        earlier_mib = 0.0
        while (resident_mib := _resident_mib(pid)) > earlier_mib + 1:
            earlier_mib = resident_mib
            await asyncio.sleep(4)
        active = sum(topology.admins[EDGE].stats("ingress.*downstream_rq_active").values())
        if active != count:
            raise SystemExit(f"The edge has {active} requests instead of {count}")
        return resident_mib


def _resident_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize() / 2**20


@contextmanager
def _started(spec: WorldSpec, network: Network) -> Iterator[World]:
    with World(spec, network) as world:
        world.start()
        yield world


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--visitors", type=int, default=1000)
    count = parser.parse_args().visitors
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with running_topology(cast("Worlds", _started), [SERVICE], [EDGE]) as topology:
        entrance = topology.entrance(EDGE, SERVICE.name)
        for name in ("tcp_rmem", "tcp_wmem"):
            netns.sysctl(entrance.namespace, f"net.ipv4.{name}=4096 65536 65536")
        netns.ip_batch(["link set lo mtu 9000"], entrance.namespace)
        envoy = next(row for row in topology.world.processes() if row.name.endswith("edge-envoy"))
        print(f"| {count} visitors | Before them, MiB | With them, MiB |\n|---|---|---|")
        for label, request in VISITORS.items():
            envoy.kill()
            envoy.start()
            wait(lambda: entrance.connect().close(), "the edge listens")
            assert envoy.pid
            idle_mib = _resident_mib(envoy.pid)
            stalled_mib = asyncio.run(_stall(topology, request, count, envoy.pid))
            print(f"| {label} | {idle_mib:.0f} | {stalled_mib:.0f} |", flush=True)


if __name__ == "__main__":
    main()
