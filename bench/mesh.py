"""The service mesh: how fast changes reach proxies, what proxies cost, and how the costs grow.

    .venv/bin/python -m bench.mesh [--only changes|memory|traffic|growth]

The datacenters are on the loopback and joined directly, without TLS or ACLs. Proxies are registered with
a client agent. Only `traffic` runs real Envoys; the other parts use streams that behave like them.
"""

import argparse
import asyncio
import math
import statistics
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

import uvloop

from bench.mesh_support import (
    Agent,
    Datacenter,
    Stream,
    all_reach,
    connected,
    federation,
    gateway,
    instance,
    sidecar,
)
from bench.mesh_traffic import traffic
from proconsul.mesh.envoy.resources import ENDPOINT, LISTENER

INSTANCES = 10
"""The size of an ordinary upstream."""
MANY_ENDPOINTS = 5000
PAUSE_S = 0.03
"""The time between two changes, in which the agent reads the acknowledgements."""
GATEWAY_PAUSE_S = 0.4
"""This is longer than an agent's pause between two queries for 10,000 services."""
GATEWAY_CHANGES = 5


async def _delay_ms(
    write: Callable[[], object], streams: Sequence[Stream], type_url: str, text: str
) -> float:
    """Returns the time from the start of a write until the last stream has received the text."""
    began = time.perf_counter()
    await asyncio.to_thread(write)
    await all_reach(streams, lambda stream: stream.has(type_url, text))
    return (time.perf_counter() - began) * 1e3


async def _move(server: Agent, service: str, streams: Sequence[Stream], turn: int) -> float:
    """Gives an instance a new address. Returns the milliseconds until all streams have it."""
    address = f"127.75.{turn // 100}.{100 + turn % 100}"
    write = partial(server.call, "PUT", "/v1/catalog/register", instance(service, 0, address))
    return await _delay_ms(write, streams, ENDPOINT, address)


def _callers(
    client: Agent, services: Sequence[str], *upstreams: tuple[str, str]
) -> list[tuple[Agent, str]]:
    """Registers a sidecar for each of the services. An upstream is a service and its datacenter."""
    wanted = [
        {"DestinationName": name, "Datacenter": datacenter, "LocalBindPort": port}
        for port, (name, datacenter) in enumerate(upstreams, 9000)
    ]
    proxies = [sidecar(name, port, Upstreams=wanted) for port, name in enumerate(services, 21000)]
    for proxy in proxies:
        client.register(proxy)
    return [(client, str(proxy["ID"])) for proxy in proxies]


async def changes(stack: ExitStack, options: argparse.Namespace) -> None:
    """Prints how long a change takes to reach all sidecars of an agent."""
    remote, local = federation(stack, options.servers, options.servers)
    far = remote.servers[0]
    near = local.servers[0]
    near.fill([instance("near", number) for number in range(INSTANCES)])
    far.fill([instance("far", number) for number in range(INSTANCES)])
    intention = {"SourceName": "nobody", "DestinationName": "*", "Action": "deny"}
    path = "/v1/connect/intentions/" + far.call("POST", "/v1/connect/intentions", intention)["ID"]

    async def deny(streams: Sequence[Stream], turn: int) -> float:
        source = f"caller{turn}x{time.monotonic_ns()}"
        write = partial(far.call, "PUT", path, intention | {"SourceName": source})
        return await _delay_ms(write, streams, LISTENER, source)

    cases = {
        local.client: {
            "endpoint, same datacenter": partial(_move, near, "near"),
            "endpoint, other datacenter": partial(_move, far, "far"),
            "intention, secondary datacenter": deny,
        },
        remote.client: {"intention, primary datacenter": deny},
    }
    _row(f"until {options.proxies} sidecars have it, ms", "median", "p99", "agent CPU")
    services = [f"web{number % options.callers}" for number in range(options.proxies)]
    for client, by_label in cases.items():
        proxies = _callers(client, services, ("near", "dc2"), ("far", "dc1"))
        async with connected(proxies) as streams:
            for label, change in by_label.items():
                times_ms = []
                before_s = client.cpu_s()
                for turn in range(options.changes):
                    times_ms.append(await change(streams, turn))
                    await asyncio.sleep(PAUSE_S)
                p99 = statistics.quantiles(times_ms, n=100, method="inclusive")[98]
                cpu_ms = (client.cpu_s() - before_s) * 1e3 / options.changes
                _row(label, statistics.median(times_ms), p99, cpu_ms)


async def memory(stack: ExitStack, options: argparse.Namespace) -> None:
    """Prints the memory of a client agent. Each sidecar has its own service and certificate."""
    (datacenter,) = federation(stack, 1)
    client = datacenter.client
    server = datacenter.servers[0]
    server.fill([instance("small", number) for number in range(INSTANCES)])
    large = [(f"large{number}", "dc1") for number in range(MANY_ENDPOINTS // 1000)]
    server.fill([instance(name, number) for name, _ in large for number in range(1000)])
    services = [f"web{number}" for number in range(options.proxies)]
    _row("client agent without proxies, MB", client.memory_mb())
    async with connected(_callers(client, ["first"], ("small", "dc1"))):
        _row("with one sidecar, MB", one_mb := client.memory_mb())
        async with connected(_callers(client, services, ("small", "dc1"))):
            many_mb = client.memory_mb()
            _row("each further sidecar, MB", (many_mb - one_mb) / len(services))
            async with connected(_callers(client, ["last"], *large)):
                _row("1,000 endpoints, MB", (client.memory_mb() - many_mb) / len(large))


async def growth(_stack: ExitStack, options: argparse.Namespace) -> None:
    """Prints the costs of mesh gateways at two sizes, and the exponent of their growth."""
    figures = []
    for size in (options.services // 10, options.services):
        with ExitStack() as stack:
            figures.append(await _gateways(federation(stack, 1, 1, 1), size))
    _row("services in each of 3 datacenters", options.services // 10, options.services, "growth")
    for label, small in figures[0].items():
        large = figures[1][label]
        _row(label, small, large, f"{math.log10(large / small):.2f}")


async def _gateways(datacenters: Sequence[Datacenter], size: int) -> dict[str, float]:
    """Returns the figures of the first datacenter. The gateways of all start at the same time."""
    for datacenter in datacenters:
        datacenter.client.register(gateway(datacenter.client.host))
        datacenter.servers[0].fill([instance(f"s{number}", number) for number in range(size)])
    server = datacenters[0].servers[0]
    client = datacenters[0].client
    figures = {}
    used_s = {server: server.cpu_s(), client: client.cpu_s()}

    def note(phase: str, took_ms: float, repetitions: int = 1) -> None:
        figures[f"{phase}, ms"] = took_ms
        for name, agent in (("server", server), ("agent", client)):
            before_s, used_s[agent] = used_s[agent], agent.cpu_s()
            figures[f"{phase}: CPU of the {name}, ms"] = (
                (used_s[agent] - before_s) * 1e3 / repetitions
            )

    began = time.perf_counter()
    async with connected([(datacenter.client, "gateway") for datacenter in datacenters]) as streams:
        expected = size + len(datacenters) - 1
        await all_reach(streams, lambda stream: len(stream.resources[ENDPOINT]) == expected)
        note("start", (time.perf_counter() - began) * 1e3)
        times_ms = []
        received = sum(stream.received for stream in streams)
        for turn in range(GATEWAY_CHANGES):
            await asyncio.sleep(GATEWAY_PAUSE_S)
            times_ms.append(await _move(server, "s0", streams[:1], turn))
        note("one change", statistics.median(times_ms), GATEWAY_CHANGES)
        figures["memory of the server, MB"] = server.memory_mb()
        figures["memory of the agent, MB"] = client.memory_mb()
        server.restart()
        used_s[server] = 0.0
        note("restart", await _move(server, "s0", streams[:1], GATEWAY_CHANGES))
        sent = sum(stream.received for stream in streams) - received
        figures["resources sent per change"] = sent / (GATEWAY_CHANGES + 1)
    return figures


def _row(label: str, *cells: float | str) -> None:
    texts = (f"{cell:.2f}" if isinstance(cell, float) else cell for cell in cells)
    print(f"{label:40}" + "".join(f"{text:>11}" for text in texts), flush=True)


def main() -> None:
    """Runs the chosen parts, each with its own datacenters."""
    parts = {
        "changes": changes,
        "memory": memory,
        "traffic": partial(asyncio.to_thread, traffic),
        "growth": growth,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--servers", type=int, default=3, help="per datacenter, for `changes`")
    parser.add_argument("--proxies", type=int, default=100)
    parser.add_argument(
        "--callers", type=int, default=1, help="services that the proxies belong to"
    )
    parser.add_argument("--changes", type=int, default=100, help="of each kind")
    parser.add_argument("--rounds", type=int, default=5, help="of `traffic`, 6 s each")
    parser.add_argument("--services", type=int, default=10_000, help="per datacenter")
    options = parser.parse_args()
    for name in [options.only] if options.only else parts:
        with ExitStack() as stack:
            uvloop.run(parts[name](stack, options))
        print()


if __name__ == "__main__":
    main()
