"""The rows of the path that production uses: random keys and services, through a client agent."""

import argparse
import asyncio
import random
import re
import socket
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from copy import replace
from dataclasses import dataclass
from functools import partial

import dnslib
import uvloop

from bench import beside, dns
from bench.datacenter import APPLICATION, SERVICES, Datacenter, check, datacenter
from bench.http_session import session
from bench.table.figures import Row
from bench.table.loads import run_script
from bench.table.quorum import KEYS, transact
from bench.table.reads import Reads, change_key, change_service, fill_caches, while_changing

RANDOM_WRITES = f"""
init = function() math.randomseed(os.time()) end
request = function()
  return wrk.format("PUT", "/v1/kv/k" .. math.random(0, {KEYS - 1}), nil, "value " .. math.random())
end
"""
DNS_IN_FLIGHT = 16
CHANGES_PER_S = 100
WATCHES = "1,000 watches, 100 changes a second"
_LATE_S = 5.0
"""A change that has not reached its watcher this long after the last write counts as missed."""
_PARK_S = 2.0
"""The time that blocking queries get to reach the servers."""


@dataclass(frozen=True, slots=True)
class Load:
    """A row of requests a second."""

    work: str
    run: Callable[[Datacenter, int], float]
    """Loads the datacenter for so many seconds, and returns the rate."""
    distinct: int = 0
    """The number of different requests that no earlier load has sent."""
    cold_work: str = ""
    """If set, the first second of the load is a row of its own."""


def _at_client(script: str, connections: int, agents: Datacenter, seconds: int) -> float:
    return run_script(agents.client.host, "/", script, seconds, connections, token=APPLICATION)[0]


def _at_leader(script: str, connections: int, agents: Datacenter, seconds: int) -> float:
    host = agents.servers.leader()
    return run_script(host, "/", script, seconds, connections, token=APPLICATION)[0]


def _dns(agents: Datacenter, seconds: int) -> float:
    return while_changing(agents, change_service, partial(_ask_dns, agents, seconds))


def _ask_dns(agents: Datacenter, seconds: int) -> float:
    packets = [dnslib.DNSRecord.question(f"s{n}.service.consul").pack() for n in range(SERVICES)]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(10)
        sock.connect((agents.client.host, dns.PORT))
        for packet in random.choices(packets, k=DNS_IN_FLIGHT):
            sock.send(packet)
        answers = 0
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            if not sock.recv(4096)[7]:  # the low byte of ANCOUNT
                raise SystemExit(f"{agents.client.host}: a DNS response has no answer")
            answers += 1
            sock.send(random.choice(packets))
    return answers / seconds


_HEALTH = Reads("/v1/health/service/s%d", SERVICES, change_service)
_CACHED = replace(_HEALTH, path=f"{_HEALTH.path}?cached")
_KEY = Reads("/v1/kv/k%d", KEYS, change_key)
_CONSISTENT = replace(_KEY, path=f"{_KEY.path}?consistent", at_leader=True)
LOADS = (
    Load("health", _HEALTH, SERVICES, "health, first second"),
    Load("health with `?cached`", _CACHED, SERVICES),
    Load("KV GET", _KEY, KEYS, "KV GET, first second"),
    Load("KV GET, 1 connection", replace(_KEY, connections=1)),
    Load("KV GET at the leader, `consistent`", _CONSISTENT, KEYS),
    Load("DNS with `use_cache`, 16 in flight", _dns, SERVICES),
    Load("KV PUT, 1 connection", partial(_at_client, RANDOM_WRITES, 1)),
    Load("KV PUT", partial(_at_client, RANDOM_WRITES, 32)),
    Load("KV PUT at the leader, 128 connections", partial(_at_leader, RANDOM_WRITES, 128)),
)


def rows(options: argparse.Namespace) -> Iterator[Row]:
    """Measures a datacenter of each program under all loads, and then its memory."""
    with ExitStack() as stack:
        running = {
            program.name: stack.enter_context(datacenter(program, f"{options.network}.{number}"))
            for number, program in enumerate(beside.programs(options), 1)
        }
        for program in beside.programs(options):
            if program.source:  # Consul does not cache these reads.
                uvloop.run(fill_caches(running[program.name]))
        turns = beside.turns(running, options.rounds)
        for load in LOADS:
            if re.search(options.only, load.work):
                cold = Row(f"{load.cold_work}, 1/s")
                for name, agents in running.items():
                    cold.add(name, sent := load.run(agents, 1))
                    while sent < options.warm_up * load.distinct:
                        sent += 2 * load.run(agents, 2)
                row = Row(f"{load.work}, 1/s")
                for name, agents in turns:
                    row.add(name, _rate(name, load, agents, options.seconds))
                yield from (row, cold) if load.cold_work else (row,)
        if re.search(options.only, WATCHES):
            delay = Row(f"{WATCHES}: median delay, ms", less_is_better=True)
            cpu = Row(f"{WATCHES}: CPU, ms/s", less_is_better=True)
            for name, agents in turns:
                delay_ms, cpu_ms, missed = uvloop.run(_watch_all(agents, 2 * options.seconds))
                print(f"  {name}: {delay_ms:.1f} ms, {missed} changes missed", file=sys.stderr)
                if missed and name == "ours":
                    raise SystemExit("bench: watches of proconsul missed changes")
                delay.add(name, delay_ms)
                cpu.add(name, cpu_ms)
            yield from (delay, cpu)
        memory = Row("memory of all four agents after that, MiB", less_is_better=True)
        for name, agents in running.items():
            memory.add(name, sum(agent.memory_mib() for agent in agents.agents))
        yield memory


def _rate(name: str, load: Load, agents: Datacenter, seconds: int) -> float:
    """Runs one turn, and prints the CPU time of a request, which other load on the machine changes less."""
    before_s = agents.client.cpu_s(), agents.servers.cpu_s()
    rate = load.run(agents, seconds)
    scale = 1e6 / (rate * seconds)
    client_us = (agents.client.cpu_s() - before_s[0]) * scale
    servers_us = (agents.servers.cpu_s() - before_s[1]) * scale
    costs = f"client {client_us:.0f} µs, servers {servers_us:.0f} µs"
    print(f"  {name}: {rate:,.0f}/s, {costs}", file=sys.stderr)
    return rate


async def _watch_all(agents: Datacenter, seconds: int) -> tuple[float, float, int]:
    """Returns the median ms from a write to its watcher, all agents' CPU in ms/s, and the missed changes."""
    written: dict[int, float] = {}
    delays_s: list[float] = []
    ready = asyncio.Barrier(SERVICES + 1)

    async def watch(service: int) -> None:
        path = f"/v1/health/service/s{service}"
        async with session(agents.client.host, APPLICATION) as http:
            response = await http.request("GET", path)
            await ready.wait()
            while True:
                response = await http.request("GET", f"{path}?index={response.index}")
                if service in written and str(written[service]).encode() in response.body:
                    delays_s.append(time.perf_counter() - written.pop(service))

    changed = random.sample(range(SERVICES), min(SERVICES, seconds * CHANGES_PER_S))
    async with asyncio.timeout(beside.START_S), asyncio.TaskGroup() as group:
        watchers = [group.create_task(watch(service)) for service in range(SERVICES)]
        await ready.wait()
        await asyncio.sleep(_PARK_S)
        async with session(agents.servers.leader(), beside.MASTER) as http:
            began = time.perf_counter()
            before_s = sum(a.cpu_s() for a in agents.agents)
            for number, service in enumerate(changed):
                await asyncio.sleep(began + number / CHANGES_PER_S - time.perf_counter())
                written[service] = now = time.perf_counter()
                await http.request("PUT", "/v1/txn", [check(service, 0, str(now))])
        deadline = time.perf_counter() + _LATE_S
        while written and time.perf_counter() < deadline:  # noqa: ASYNC110 - only the last few changes
            await asyncio.sleep(0.01)
        cpu_s = sum(a.cpu_s() for a in agents.agents) - before_s
        for watcher in watchers:
            watcher.cancel()
    # Consul keeps abandoned queries until they wake, which must not burden its next round.
    transact(agents.servers.leader(), [check(n, 0, str(began)) for n in range(SERVICES)])
    median_s = statistics.median(delays_s + [_LATE_S] * len(written))
    return median_s * 1e3, cpu_s * 1e3 * CHANGES_PER_S / len(changed), len(written)
