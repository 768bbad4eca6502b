"""The CPU time of ordinary operations, beside a later Consul. A ratio below 1 means that we need less.

    make bench NAME=operations CONSUL=path [ARGS="--only 'kv|dns' --sizes 10"]

Each program runs one server with default settings, its log on disk, and ACLs that deny by default. Each
read follows a change of what it reads, so that no cache has the response. A figure is the median CPU time
of the server, plus that of the command or the client if there is one. The programs take turns.
The writes "once a second" come first, and paced.py describes their figures.
"""

import argparse
import itertools
import json
import re
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench import beside
from bench.operations import paced, report, state
from bench.operations.http_api import AREAS
from bench.operations.operation import Operation, Sample, Server
from bench.operations.other_interfaces import INTERFACES
from bench.operations.report import Figure

CONFIG = {
    "server": True,
    "bootstrap": True,
    "primary_datacenter": "dc1",
    "connect": {"enabled": True, "ca_config": {"csr_max_per_second": 0}},
    **beside.ACL,
}
SETTLE_S = 0.004
"""A server's work goes on for a moment after its response."""
START_UP_S = 10.0
"""A server's work after a start and many writes, such as the snapshot of Raft, is not part of any figure."""


def cpu_ms(operation: Operation, sample: Sample) -> tuple[float, bytes]:
    """Runs one sample. Returns its CPU time and the response."""
    running = sample.server.running
    if operation.change:
        sample.made = json.loads(operation.change(sample) or "null")
    time.sleep(SETTLE_S)
    idle_s = _cpu_s_while_waiting(running, operation.window_s)
    before_s = running.cpu_s()
    response = operation.run(sample)
    time.sleep(SETTLE_S)
    direct_s = running.cpu_s() - before_s + sample.caller_cpu_s
    later_s = max(_cpu_s_while_waiting(running, operation.window_s) - idle_s, 0)
    return (direct_s + later_s) * 1e3, response


def _cpu_s_while_waiting(running: beside.Running, seconds: float) -> float:
    if not seconds:
        return 0.0
    before_s = running.cpu_s()
    time.sleep(seconds)
    return running.cpu_s() - before_s


def measure(operation: Operation, servers: Sequence[Server], numbers: Iterator[int]) -> list[float]:
    """Returns the median for each server. Raises SystemExit if their lists have different lengths."""
    costs_ms: list[list[float]] = [[] for _ in servers]
    for number in itertools.islice(numbers, operation.samples):
        responses = []
        for server, costs in zip(servers, costs_ms, strict=True):
            cost, response = cpu_ms(operation, Sample(server, number))
            costs.append(cost)
            responses.append(response)
    lengths = [len(json.loads(response)) for response in responses if response.startswith(b"[")]
    if lengths and max(lengths) > min(lengths) * 1.1 + 2:  # each program has a few rows of its own
        raise SystemExit(f"{operation.title}: the programs have returned {lengths} rows")
    return [statistics.median(costs) for costs in costs_ms]


def figures(options: argparse.Namespace, size: state.Size) -> Iterator[Figure]:
    with ExitStack() as stack:
        servers = []
        for number, program in enumerate(beside.programs(options), 1):
            host = f"{options.network}.{number}"
            running = stack.enter_context(beside.agent(program, host, CONFIG))
            beside.until(partial(beside.leads, host), f"{program.name} leads")
            state.fill(host, size)
            servers.append(Server(program, running))
        time.sleep(START_UP_S)
        numbers = itertools.count(1)
        chosen = [
            (family.__name__, operation)
            for family in (*AREAS, *INTERFACES)
            for operation in family(size)
            if re.search(options.only, f"{family.__name__} {operation.title}")
        ]
        idle_ms = paced.idle_ms(servers) if any(row.is_paced for _, row in chosen) else []
        # Other operations add state, which changes what an idle server does.
        for name, operation in sorted(chosen, key=lambda pair: not pair[1].is_paced):
            if operation.is_paced:
                ours, *other = paced.measure(operation, servers, numbers, idle_ms)
            else:
                compared = servers if operation.in_consul else servers[:1]
                ours, *other = measure(operation, compared, numbers)
            yield Figure(name, operation.title, size.factor, ours, *other or [None])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    peer = parser.add_mutually_exclusive_group()
    peer.add_argument("--current", help="the path of Consul 2.0.4")
    peer.add_argument("--base", type=Path, help="another work tree of ours, in Consul's place")
    parser.add_argument("--only", default="", help="a regular expression for `family operation`")
    parser.add_argument("--sizes", type=int, nargs="+", choices=(1, 10), default=(1, 10))
    parser.add_argument("--save", type=Path, help="write all figures to this file")
    parser.add_argument("--network", default="127.59.1", help="the first part of the addresses")
    parser.set_defaults(consul="", alone=False)
    options = parser.parse_args()
    other = "base" if options.base else "Consul"
    print(f"{'CPU time in ms':69}{'proconsul':>9}{other:>9}{'ratio':>7}")
    found = []
    for factor in options.sizes:
        for figure in figures(options, state.Size(factor)):
            print(figure, flush=True)
            found.append(figure)
    if options.save:
        report.save(found, options.save)
    print(report.summary(found))


if __name__ == "__main__":
    main()
