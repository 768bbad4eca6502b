"""Transfers between sites on narrow, lossy and interrupted links, beside plain TCP. It needs root.

    python -m bench.links [--before another/checkout/src] [--consul BINARY] [--paths outbound-only]

Unless a row says otherwise, links have 20 Mbit/s, a round trip of 80 ms, 200 ms of queue and CUBIC. A relayed
call crosses two links. HTTP calls get 300 ms. Bytes are counted at the WAN side of the site's router,
with all headers.
"""

import argparse
import asyncio
import math
import os
import socket
import statistics
import struct
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from copy import replace
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import cast

from proconsul.dev import netns
from proconsul.dev.programs import Programs
from proconsul.mesh.proxycfg.pools import SETTLING_S
from proconsul.testing.worlds import NetnsNetwork, Software, WanLink, World, Worlds, WorldSpec
from tests.e2e.exchanges.topology import TUNNEL, Service, Topology, running_topology
from tests.support import waiting as async_waiting

SERVICE = Service("files", "tcp", 8080)
WEB = Service("web", "http", 8081)
PLAIN = "plain TCP"
LINK = WanLink(0.08, bytes_per_s=2.5e6, queue_s_max=0.2)
HTTP_ROUND_TRIP_S = 0.3
TRANSFER_S = 25.0
CHUNK = bytes(1 << 16)
ENDLESS_BYTES = 1 << 40
_FAILED = OSError, EOFError
type Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass(frozen=True)
class OtherBuild(Programs):
    source: str = ""

    def proconsul(self) -> list[str]:
        return ["env", f"PYTHONPATH={self.source}", *super().proconsul()]


class Trial:
    """The measurements of one path. A request is a line with the size of its response, or 0 for an upload."""

    def __init__(self, topology: Topology, path: str) -> None:
        self._topology = topology
        self._path = path
        self._world = topology.world
        self._network = cast("NetnsNetwork", topology.world.network)
        self._site = self._world.host("dc3-g1" if path in (TUNNEL, "relay") else "dc2-g1")
        self._received_bytes = 0

    async def run(self, *, only_http: bool) -> dict[str, str]:
        """Returns the cells by their rows."""
        with ExitStack() as stack:
            servers = (SERVICE, self._serve), (WEB, _serve_http)
            for home, (service, serve) in product(self._topology.homes, servers):
                with netns.entered(self._topology.namespace(home)):
                    listener = socket.create_server(("", service.port))
                stack.callback((await asyncio.start_server(serve, sock=listener)).close)
            cells = await self._http_calls()
            if only_http:
                return cells
            for measure in (
                self._upload,
                self._lossy,
                self._outage,
                self._small_packets,
                self._relay_cpu,
            ):
                cells |= await measure()
            return cells | await self._new_connections() | await self._killed_gateway()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(*_FAILED, asyncio.CancelledError):
            while size := int(await reader.readuntil()):
                for offset in range(0, size, len(CHUNK)):
                    writer.write(CHUNK[: size - offset])
                    await writer.drain()
                    await asyncio.sleep(0)
            while data := await reader.read(1 << 20):
                self._received_bytes += len(data)

    @asynccontextmanager
    async def _connect(self, service: Service = SERVICE) -> AsyncIterator[Stream]:
        if self._path == PLAIN:
            namespace = self._topology.namespace(self._world.host("dc1-g1"))
            address = self._site.wan, service.port
        else:
            namespace, port = self._topology.entrance(self._path, service.name)
            address = "127.0.0.1", port
        with netns.entered(namespace):
            raw = socket.socket(proto=socket.IPPROTO_TCP)
        raw.setblocking(False)
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await asyncio.get_running_loop().sock_connect(raw, address)
        reader, writer = await asyncio.open_connection(sock=raw)
        try:
            yield reader, writer
        finally:
            writer.transport.abort()

    async def _request(self, stream: Stream, size: int) -> float:
        """Returns the seconds until the whole response has arrived."""
        began = time.monotonic()
        stream[1].write(b"%d\n" % size)
        while size:
            if not (data := await stream[0].read(1 << 20)):
                raise EOFError
            self._received_bytes += len(data)
            size -= len(data)
        return time.monotonic() - began

    async def _call(self, size: int = 1, timeout_s: float = 20) -> float:
        """Returns the seconds for a new connection and its response, or infinity if it fails."""
        began = time.monotonic()
        with suppress(*_FAILED):
            async with asyncio.timeout(timeout_s), self._connect() as stream:
                await self._request(stream, size)
                return time.monotonic() - began
        return math.inf

    async def _shape(self, link: WanLink) -> None:
        """Lets the previous row's data drain first."""
        self._network.shape_wan(WanLink(LINK.round_trip_s))
        await asyncio.sleep(4)
        await async_waiting.until(
            self._call, "the link is idle", 120, 0.5, accept=lambda took_s: took_s <= 1
        )
        self._network.shape_wan(link)
        self._received_bytes = 0

    async def _http_calls(self) -> dict[str, str]:
        """The client keeps its connection. Times are in round trips of the whole path."""
        await self._shape(replace(LINK, round_trip_s=HTTP_ROUND_TRIP_S))
        await asyncio.sleep(SETTLING_S)
        round_trip_s = HTTP_ROUND_TRIP_S * (2 if self._path == "relay" else 1)
        async with self._connect(WEB) as (reader, writer):

            async def call(pause_s: float) -> float:
                await asyncio.sleep(pause_s)
                began = time.monotonic()
                writer.write(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
                response = await reader.readuntil(b"\r\n\r\n")
                if not response.startswith(b"HTTP/1.1 200"):
                    raise ConnectionError(response)
                return (time.monotonic() - began) / round_trip_s

            await call(0)
            infrequent = [await call(10) for _ in range(6)]
            steady = sorted([await call(0) for _ in range(100)])
        return {
            "An HTTP call every 10 s, mean round trips": f"{statistics.mean(infrequent):.1f}",
            "Steady HTTP calls, p99 of round trips": f"{steady[98]:.1f}",
        }

    async def _new_connections(self) -> dict[str, str]:
        await self._shape(LINK)
        before = self._network.wan_bytes(self._site)
        alone_s = statistics.median([await self._call() for _ in range(20)])
        each_bytes = (self._network.wan_bytes(self._site) - before) / 20
        slowest_s = max(await asyncio.gather(*(self._call() for _ in range(40))))
        return {
            "A new connection and its response, s": f"{alone_s:.2f}",
            "The same, kB on the wire": f"{each_bytes / 1000:.1f}",
            "The slowest of 40 simultaneous ones, s": f"{slowest_s:.2f}",
        }

    async def _lossy(self) -> dict[str, str]:
        await self._shape(replace(LINK, loss=0.01))
        open_s = []
        new_s = []
        async with self._connect() as stream:
            await self._request(stream, 1)
            downloads = asyncio.gather(*(self._call(ENDLESS_BYTES, TRANSFER_S) for _ in range(8)))
            await asyncio.sleep(3)
            while not downloads.done():
                open_s.append(math.inf)
                with suppress(*_FAILED):
                    open_s[-1] = await self._request(stream, 1)
                new_s.append(await self._call())
                await asyncio.sleep(0.5)
        return {
            "Eight downloads at 1% loss, Mbit/s": self._rate(),
            "A small call beside them, s": f"{statistics.median(open_s):.2f}",
            "The same on a new connection, s": f"{statistics.median(new_s):.2f}",
        }

    async def _upload(self) -> dict[str, str]:
        await self._shape(replace(LINK, round_trip_s=0.3))
        for _ in range(
            12
        ):  # Spares that have measured a shorter round trip would leave slow start early.
            await self._call()
        with suppress(*_FAILED):
            async with asyncio.timeout(TRANSFER_S), self._connect() as (_, writer):
                writer.write(b"0\n")
                while True:
                    writer.write(CHUNK)
                    await writer.drain()
        return {"An upload at 300 ms, Mbit/s": self._rate()}

    def _rate(self) -> str:
        return f"{self._received_bytes * 8e-6 / TRANSFER_S:.1f}"

    async def _outage(self) -> dict[str, str]:
        await self._shape(LINK)
        download = asyncio.ensure_future(self._call(15_000_000, 90))
        await asyncio.sleep(3)
        self._network.cut_wan(on=True)
        await asyncio.sleep(12)
        self._network.cut_wan(on=False)
        return {"A download through an outage of 12 s": _outcome(await download)}

    async def _small_packets(self) -> dict[str, str]:
        await self._shape(replace(LINK, packet_bytes_max=1400))
        return {
            "A download if packets over 1,400 bytes are dropped": _outcome(
                await self._call(99_999, 8)
            )
        }

    async def _killed_gateway(self) -> dict[str, str]:
        if self._path != TUNNEL:
            return {}
        await self._shape(LINK)
        gateway = self._world.envoy(self._site)
        asyncio.get_running_loop().call_later(2, gateway.kill)
        outcome = "an error"
        async with self._connect() as stream:
            try:
                with suppress(ConnectionError):
                    await self._request(stream, ENDLESS_BYTES)
            except EOFError:
                outcome = "an end of file"
        gateway.start()
        return {"A download whose site's gateway is killed ends with": outcome}

    async def _relay_cpu(self) -> dict[str, str]:
        """It bypasses the emulator, which is too slow for this."""
        if self._path == PLAIN:
            return {}
        await self._shape(LINK)
        netns.ip_batch(["rule add priority 1 table main"], self._network.wan)
        pid = self._world.envoy(self._world.host("dc1-g1")).pid
        before_s = _cpu_s(pid)
        await self._call(1_000_000_000, 60)
        taken_s = _cpu_s(pid) - before_s
        netns.ip_batch(["rule del priority 1"], self._network.wan)
        return {
            "CPU of the hub's gateway, s for each GB": f"{taken_s * 1e9 / self._received_bytes:.1f}"
        }


async def _serve_http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(*_FAILED, asyncio.CancelledError):
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


def _outcome(taken_s: float) -> str:
    return "whole" if math.isfinite(taken_s) else "fails"


def _cpu_s(pid: int) -> float:
    """Returns the CPU time of an Envoy and its splicer."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            if str(pid) in (path.parent.name, fields[1]):
                ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def _measure(
    programs: Programs, paths: Sequence[str], flags: argparse.Namespace
) -> dict[str, dict[str, str]]:
    @contextmanager
    def started(spec: WorldSpec, network: NetnsNetwork) -> Iterator[World]:
        with World(spec, network, programs) as world:
            world.start()
            for namespace in map(network.namespace, world.hosts):
                route = netns.run(netns.command(namespace, ["ip", "route", "show", "default"]))
                netns.ip_batch([f"route replace {route.strip()} congctl cubic"], namespace)
                netns.sysctl(namespace, "net.ipv4.tcp_no_metrics_save=1")
            yield world

    software = Software.CURRENT_CONSUL if programs.current_consul else Software.PROCONSUL
    proxied = [path for path in paths if path != PLAIN]
    worlds = cast("Worlds", started)
    with running_topology(worlds, [SERVICE, WEB], proxied, software, has_tags=True) as topology:
        return {
            path: asyncio.run(Trial(topology, path).run(only_http=flags.http)) for path in paths
        }


def main() -> None:
    paths = [PLAIN, "gateways", "relay", TUNNEL]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--paths", nargs="*", choices=paths, default=paths)
    parser.add_argument(
        "--before", help="the source of another build, whose tunnel is measured too"
    )
    parser.add_argument(
        "--consul", help="the binary of Consul 2.0.4, which has only direct gateways"
    )
    parser.add_argument("--http", action="store_true", help="measure only the rows of HTTP calls")
    flags = parser.parse_args()
    columns = _measure(Programs(), flags.paths, flags) if flags.paths else {}
    if flags.before:
        earlier = OtherBuild(source=os.path.abspath(flags.before))
        columns[f"{TUNNEL}, before"] = _measure(earlier, [TUNNEL], flags)[TUNNEL]
    if flags.consul:
        consul = Programs(current_consul=flags.consul)
        columns["Consul"] = _measure(consul, ["gateways"], flags)["gateways"]
    print(f"| | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
    for row in dict.fromkeys(row for cells in columns.values() for row in cells):
        print(f"| {row} | {' | '.join(cells.get(row, '') for cells in columns.values())} |")


if __name__ == "__main__":
    main()
