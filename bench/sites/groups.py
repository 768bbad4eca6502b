"""1,000 watchers at a hub follow one service in a group of 100 simulated datacenters.

`SITES` and `WATCHERS` in the environment change these numbers. Every second spoke is a branch, and each has
one instance. Delays are in virtual time, with 10 ms for each way between sites, and leave out computation.
CPU time is that of the hub's agent alone, with its simulated sockets. Bytes are totals of both directions
on a spoke's link, with TLS and packet headers.

One run on a loaded machine took six minutes. A loop over the datacenters cost the hub 152 ms of CPU time and
246 kB on all links, the group's first lookup 87 ms and 235 kB, and each further one 1 ms. While nothing
changed, the watchers raised a site's traffic from 0.38 to 0.52 kB/s, and the hub's CPU from 1.3% to 2.2% of a
core. A change reached the hub after 13 ms, and responding to all watchers took 0.9 s.

See docs/design/branches.md.
"""

import asyncio
import os
import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from statistics import median
from typing import Any
from unittest import mock

from bench.sites.figure import Figure
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.groups import group_entry, register
from tests.support.simulation.kernel import Handle
from tests.support.simulation.machine import Machine
from tests.support.simulation.many_sites import HUB, add_hub, add_sites, mean_usage
from tests.support.simulation.wan_meter import WanMeter

PATH = "/v1/health/service/web?stale&dc="
SETTLE_S = 140
"""Within this time, unused connections close."""
IDLE_S = 30
CHANGES = 5


@dataclass
class _CpuTime:
    seconds: float = 0.0


@contextmanager
def _cpu_of(machine: Machine) -> Iterator[_CpuTime]:
    """Adds up the CPU time of the callbacks that the machine's agent schedules from now on."""
    total = _CpuTime()
    process = machine.running["agent"]
    create = Handle.__init__

    def timed(callback: Any, *arguments: Any) -> None:
        began = time.thread_time()
        try:
            callback(*arguments)
        finally:
            total.seconds += time.thread_time() - began

    def create_timed(handle: Handle, owner: Any, callback: Any, args: Any, context: Any) -> None:
        if owner is process:
            create(handle, owner, timed, (callback, *args), context)
        else:
            create(handle, owner, callback, args, context)

    with mock.patch.object(Handle, "__init__", create_timed):
        yield total


class _Client(asyncio.Protocol):
    """Repeats a blocking query on one connection, and notes when each response was complete."""

    def __init__(self, path: str, token: str) -> None:
        self._request = (
            f"GET {path}&index=%d HTTP/1.1\r\nHost: a\r\nX-Consul-Token: {token}\r\n\r\n"
        )
        self._missing_bytes = 0
        self._index = 0
        self.arrivals: list[float] = []

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        transport.write((self._request % 0).encode())

    def data_received(self, data: bytes) -> None:
        if not self._missing_bytes:
            head, _, data = data.partition(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 200"), data
            assert b"Missing" not in head, head
            self._index = int(re.findall(rb"X-Consul-Index: (\d+)", head)[0])
            self._missing_bytes = int(re.findall(rb"Content-Length: (\d+)", head)[0])
        self._missing_bytes -= len(data)
        if not self._missing_bytes:
            self.arrivals.append(asyncio.get_running_loop().time())
            self._transport.write((self._request % self._index).encode())


class _GroupRun:
    def __init__(self, federation: Federation, meter: WanMeter, spokes: list[str]) -> None:
        self._federation = federation
        self._meter = meter
        self._spokes = spokes
        self._hub = federation.server()
        self._clients: list[_Client] = []

    def idle(self, situation: str) -> Iterator[Figure]:
        self._meter.take()
        with _cpu_of(self._hub) as cpu:
            self._federation.sleep(IDLE_S)
        _, byte_rates = mean_usage(self._meter.take(), self._spokes, IDLE_S)
        bytes_per_s = sum(byte_rates.values())
        yield _figure(f"An idle site that is {situation}", f"{bytes_per_s / 1000:.2f} kB/s")
        yield _figure(
            f"The hub, while idle sites are {situation}", f"{cpu.seconds / IDLE_S:.1%} of a core"
        )

    def lookup(self, work: str, datacenters: list[str]) -> Figure:
        self._meter.take()
        began = self._federation.now
        with _cpu_of(self._hub) as cpu:
            rows = sum(len(self._hub.get(PATH + name)) for name in datacenters)
        assert rows == len(self._spokes) + 1, rows
        size = self._meter.take()[HUB].bytes.total()
        delay_ms = (self._federation.now - began) * 1000
        return _figure(
            work,
            f"{delay_ms:.0f} ms, {cpu.seconds * 1000:.0f} ms of CPU, {size / 1000:.0f} kB on all links",
        )

    def watch(self, count: int) -> None:
        async def connect() -> None:
            for _ in range(count):
                client = _Client(PATH + "eu", self._hub.token)
                self._clients.append(client)
                loop = asyncio.get_running_loop()
                await loop.create_connection(lambda made=client: made, "127.0.0.1", 8500)

        self._hub.spawn(connect())
        self._federation.until(lambda: sum(bool(row.arrivals) for row in self._clients) == count)

    def changes(self) -> Iterator[Figure]:
        federation = self._federation
        delays = []
        with _cpu_of(self._hub) as cpu:
            for number, name in enumerate(self._spokes[:CHANGES], 2):
                began = federation.network.kernel.now
                register(federation.server(name), Port=8000 + number)
                federation.sleep(1)
                assert {len(client.arrivals) for client in self._clients} == {number}
                delays.append(max(client.arrivals[-1] for client in self._clients) - began)
        work = f"A change in one site reaches all {len(self._clients):,} watchers"
        measured = f"{median(delays) * 1000:.0f} ms, at most {max(delays) * 1000:.0f} ms"
        yield _figure(work, measured, "Under 1 s", met=max(delays) < 1)
        work = "The hub's CPU time in the second of such a change"
        yield _figure(work, f"{cpu.seconds / len(delays) * 1000:.0f} ms")


def measure() -> Iterator[Figure]:
    """Yields the figures of one federation."""
    sites = int(os.environ.get("SITES", "100"))
    watchers = int(os.environ.get("WATCHERS", "1000"))
    spokes = [f"dc{number}" for number in range(2, sites + 1)]
    with simulate() as federation, WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        hub = federation.server()
        (hub.config / "watchers.hcl").write_text("limits { http_max_conns_per_client = 0 }")
        hub.restart()
        federation.until(hub.is_ready)
        add_sites(federation, spokes, spokes[1::2])
        for name in (HUB, *spokes):
            register(federation.server(name))
        hub.put("/v1/config", group_entry(AllBranches=True, BranchServices=["web"]))
        federation.sleep(SETTLE_S)
        run = _GroupRun(federation, meter, spokes)
        yield from run.idle("not watched")
        yield run.lookup(f"The loop over {sites} datacenters, one after the other", [HUB, *spokes])
        yield run.lookup("The first lookup in their group", ["eu"])
        yield run.lookup("A further lookup", ["eu"])
        run.watch(watchers)
        yield from run.idle("watched")
        yield from run.changes()
        assert not federation.journal.crashes, federation.journal.crashes[0]


def _figure(work: str, measured: str, goal: str = "", *, met: bool | None = None) -> Figure:
    sys.stderr.write(f"{time.process_time():5.0f} CPU s: {work}: {measured}\n")
    return Figure(work, measured, goal, met)
