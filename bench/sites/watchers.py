"""The time from a registration at a client agent until a watcher at that agent knows, beside Consul.

The datacenter has three servers, TLS and default deny. Each registration uses a new connection, and
is sent at its time whether or not earlier ones have ended.
"""

import asyncio
import random
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

import uvloop

from bench import beside
from bench.datacenter import APPLICATION, SERVICES, Datacenter, check, datacenter
from bench.http_session import session
from bench.sites.compared import beside_consul, programs
from bench.sites.figure import Figure
from bench.table.quorum import transact
from proconsul.runtime.open_files import AGENT_FILES, allow_open_files

REGISTRATIONS_PER_S = 100
REGISTRATIONS = 300
ROUNDS = 3
_PARK_S = 2.0
"""The time that blocking queries get to reach the servers."""
_PATHS = ("/v1/agent/service/register", "/v1/catalog/register")


def measure() -> Iterator[Figure]:
    """Yields a row for each of the two interfaces that register services."""
    allow_open_files(AGENT_FILES)
    with ExitStack() as stack:
        running = {
            program.title(): stack.enter_context(datacenter(program, f"127.63.{number}"))
            for number, program in enumerate(programs(), 1)
        }
        for path in _PATHS:
            medians_ms: dict[str, list[float]] = {name: [] for name in running}
            for name, agents in beside.turns(running, ROUNDS):
                medians_ms[name].append(uvloop.run(_median_delay_ms(agents, path)))
                print(f"  {path}, {name}: {medians_ms[name][-1]:.1f} ms", file=sys.stderr)
                # Consul keeps abandoned queries until they wake, which must not burden its next round.
                output = str(time.time())
                transact(agents.servers.leader(), [check(n, 0, output) for n in range(SERVICES)])
            yield beside_consul(f"1,000 watches, 100 times `{path}` a second: delay", medians_ms)


async def _median_delay_ms(agents: Datacenter, path: str) -> float:
    """Raises TimeoutError if a watcher misses a registration."""
    host = agents.client.host
    tag = f"round-{time.time_ns()}"
    ready = asyncio.Barrier(SERVICES + 1)
    seen_at = [asyncio.Future[float]() for _ in range(SERVICES)]

    async def watch(service: int) -> None:
        query = f"/v1/health/service/s{service}"
        async with session(host, APPLICATION) as http:
            response = await http.request("GET", query)
            await ready.wait()
            while True:
                response = await http.request("GET", f"{query}?index={response.index}")
                if tag.encode() in response.body and not seen_at[service].done():
                    seen_at[service].set_result(time.perf_counter())

    async def register(service: int) -> float:
        began = time.perf_counter()
        async with session(host, beside.MASTER) as http:
            await http.request("PUT", path, _registration(path, f"s{service}", tag))
        return await seen_at[service] - began

    async with asyncio.timeout(beside.START_S), asyncio.TaskGroup() as group:
        watchers = [group.create_task(watch(service)) for service in range(SERVICES)]
        await ready.wait()
        first = time.perf_counter() + _PARK_S
        registrations = []
        for number, service in enumerate(random.sample(range(SERVICES), REGISTRATIONS)):
            await asyncio.sleep(first + number / REGISTRATIONS_PER_S - time.perf_counter())
            registrations.append(group.create_task(register(service)))
        delays_s = await asyncio.gather(*registrations)
        for watcher in watchers:
            watcher.cancel()
    return statistics.median(delays_s) * 1e3


def _registration(path: str, service: str, tag: str) -> dict[str, object]:
    if path.startswith("/v1/agent/"):
        return {"Name": service, "Port": 80, "Tags": [tag]}
    instance = {"Service": service, "Port": 80, "Tags": [tag]}
    return {"Node": f"host-of-{service}", "Address": "10.2.0.1", "Service": instance}
