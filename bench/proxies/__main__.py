"""What sidecars with a token each cost the agents, in CPU seconds.

    .venv/bin/python -m bench.proxies costs --consul PATH    # a server and a client, beside Consul 2.0.4
    .venv/bin/python -m bench.proxies sizing                 # pods without agents, on one server

Envoys are simulated, and there is no TLS. Changes come a second apart, and their figures include that
second. The row "an idle second" shows how much of them is not caused by the change.
"""

import argparse
import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import uvloop

from bench import beside
from bench.mesh_support import GRPC_PORT
from bench.proxies.workload import Mesh

SERVER = "127.76.0.1"
CLIENT = "127.76.0.2"
CHANGES = 10
PAUSE_S = 1.0
IDLE_PAUSES = 30
"""This covers one round of keepalive pings."""
PODS_PER_SERVICE = 5
QUIET_CPU_S = 0.05
SETTLE_S_MAX = 60.0
"""Agents have finished their work if they use less CPU than this in a pause."""
_COMMON = {"connect": {"enabled": True}, "ports": {"dns": -1, "grpc": GRPC_PORT},
           "primary_datacenter": "dc1", **beside.ACL}  # fmt: skip
_MESHES = {"transparent": (1000, 200), "declared": (2000, 300)}
"""The numbers of services and of sidecars, by the kind of upstreams."""


def _start(stack: ExitStack, program: beside.Program, host: str) -> beside.Running:
    role = {"server": True, "bootstrap": True} if host == SERVER else {"retry_join": [SERVER]}
    agent = stack.enter_context(beside.agent(program, host, _COMMON | role))
    leaf = partial(beside.request, host, "GET", "/v1/agent/connect/ca/leaf/probe")
    beside.until(partial(beside.leads, host), f"{host} has a leader")
    beside.until(lambda: leaf(token=beside.MASTER)[0] == 200, f"{host} gets a certificate")
    return agent


async def _cpu_s(
    agents: Sequence[beside.Running], work: Callable[[int], Awaitable[None]], turns: int = CHANGES
) -> float:
    """Returns the mean CPU time of `work(turn)`, until the agents are quiet again."""

    def used_s() -> float:
        return sum(agent.cpu_s() for agent in agents)

    before_s = used_s()
    for turn in range(turns):
        await work(turn)
        await asyncio.sleep(PAUSE_S)
    deadline = time.monotonic() + SETTLE_S_MAX
    while True:
        after_s = used_s()
        await asyncio.sleep(PAUSE_S)
        if used_s() - after_s < QUIET_CPU_S or time.monotonic() > deadline:
            return (after_s - before_s) / turns


async def _measure(
    agents: Sequence[beside.Running], mesh: Mesh, pods: int, client: str = ""
) -> dict[str, float]:
    cpu_s = partial(_cpu_s, agents)
    await cpu_s(lambda _: asyncio.sleep(0), 1)
    async with asyncio.TaskGroup() as group:
        start = partial(mesh.start, group, client=client)
        figures = {
            "all register and get their configuration": await cpu_s(
                lambda _: start(range(pods)), 1
            ),
            "one intention changes": await cpu_s(mesh.change_intention),
            "a service that nobody calls appears": await cpu_s(mesh.add_service),
        }
        if not client:
            figures["a pod gets a token and starts"] = await cpu_s(lambda n: start([pods + n]))
        figures["an idle second"] = await cpu_s(lambda _: asyncio.sleep(0), IDLE_PAUSES)
        figures["peak resident memory, MiB"] = sum(agent.memory_mib("VmHWM") for agent in agents)
        for envoy in mesh.envoys:
            envoy.cancel()
    return figures


def _costs(
    program: beside.Program, kind: str, services: int, pods: int, *, replicas: bool
) -> dict[str, float]:
    """The first `pods` services start on the client. The others, or with `replicas` all, run elsewhere."""
    with ExitStack() as stack:
        agents = [_start(stack, program, host) for host in (SERVER, CLIENT)]
        mesh = Mesh(SERVER, services, is_transparent=kind == "transparent")
        mesh.prepare(range(pods), others=range(services + (0 if replicas else pods), 2 * services))
        return uvloop.run(_measure(agents, mesh, pods, CLIENT))


def _sizing(program: beside.Program, pods: int) -> dict[str, float]:
    with ExitStack() as stack:
        server = _start(stack, program, SERVER)
        mesh = Mesh(SERVER, pods // PODS_PER_SERVICE, is_transparent=True)
        mesh.prepare(range(pods))
        return uvloop.run(_measure([server], mesh, pods))


def _print_table(title: str, columns: Mapping[str, Mapping[str, float]]) -> None:
    print(f"\n| {title} | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
    for label in next(iter(columns.values())):
        values = (column[label] for column in columns.values())
        cells = (f"{value:.3f}" if value < 10 else f"{value:.0f}" for value in values)
        print(f"| {label} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    """Prints the chosen table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("table", choices=("costs", "sizing"))
    parser.add_argument("--consul", help="the path of Consul 2.0.4, to compare with")
    parser.add_argument("--base", type=Path, help="another work tree of ours, to compare with")
    parser.add_argument("--only", choices=_MESHES, help="one half of `costs`")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the sizes of `costs`")
    parser.add_argument("--pods", type=int, nargs="+", default=[200, 1000, 3000], help="`sizing`")
    parser.add_argument("--replicas", action="store_true", help="`costs` starts no new services")
    parser.set_defaults(alone=False, current=None)
    options = parser.parse_args()
    programs = {program.title(): program for program in beside.programs(options)}
    if options.table == "sizing":
        for title, program in programs.items():
            columns = {f"{pods:,} pods": _sizing(program, pods) for pods in options.pods}
            _print_table(f"CPU seconds of one server of {title}", columns)
        return
    for kind in [options.only] if options.only else _MESHES:
        services, pods = (round(size * options.scale) for size in _MESHES[kind])
        columns = {
            title: _costs(row, kind, services, pods, replicas=options.replicas)
            for title, row in programs.items()
        }
        _print_table(f"{services:,} services, {pods} sidecars, {kind} upstreams", columns)


if __name__ == "__main__":
    main()
