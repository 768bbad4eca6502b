"""Prints tables for docs/explanation/performance.md, measured alternately with real Consul 1.8.7.

    make bench [CONSUL=path] [ARGS="--parts production --only 'KV PUT' --base DIRECTORY"]

`CONSUL` adds a later Consul, and `--consul=` leaves 1.8.7 out.
It needs `wrk`, and root for the part `federation`.
"""

import argparse
import re
import resource
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

from bench import beside, dns, federation, start
from bench.scale import clients, growth
from bench.table import loads, production
from bench.table.figures import Row, markdown
from bench.table.quorum import quorum
from proconsul.dev import netns
from proconsul.dev.spec import WorldError

SETTLE_S = 5.0
IDLE_S = 10.0


def server_rows(options: argparse.Namespace) -> Iterator[Row]:
    """Measures three servers of each program under all loads, and then their memory."""
    with ExitStack() as stack:
        quorums = {
            program.name: stack.enter_context(quorum(program, f"{options.network}.{number}"))
            for number, program in enumerate(beside.programs(options), 1)
        }
        turns = beside.turns(quorums, options.rounds)
        for load in loads.LOADS:
            if re.search(options.only, load.work):
                row = Row(f"{load.work}, 1/s")
                p99 = Row(f"{load.work}, p99, ms", less_is_better=True)
                for servers in quorums.values() if load.warm_up_s else ():
                    load.run(servers, load.warm_up_s)
                for name, servers in turns:
                    rate, p99_ms = load.run(servers, options.seconds)
                    row.add(name, rate)
                    p99.add(name, p99_ms)
                yield from (row, p99) if load.shows_p99 else (row,)
        for what, question in loads.DNS_QUESTIONS.items():
            row = Row(f"DNS, {what}, 1/s")
            if re.search(options.only, row.work):
                for name, servers in turns:
                    row.add(name, dns.measure(servers.leader(), question, options.seconds))
                yield row
        for what, path in loads.WATCHED.items():
            row = Row(f"a write wakes 1,000 queries for {what}, ms", less_is_better=True)
            if re.search(options.only, row.work):
                for name, servers in turns:
                    row.add(name, loads.wake_ms(servers, path))
                yield row
        row = Row("memory of the three servers after that, MiB", less_is_better=True)
        for name, servers in quorums.items():
            row.add(name, servers.memory_mib())
        yield row


def idle_rows(options: argparse.Namespace) -> Iterator[Row]:
    """Measures the start of three empty servers, and what they need while nobody asks them."""
    started, cpu, memory = (
        Row(f"three new servers: {what}", less_is_better=True)
        for what in ("first write, s", "idle CPU, ms/s", "idle memory, MiB")
    )
    with ExitStack() as stack:
        quorums = {}
        for number, program in enumerate(beside.programs(options), 1):
            began = time.perf_counter()
            empty = quorum(program, f"{options.network}.{number}", filled=False)
            quorums[program.name] = stack.enter_context(empty)
            started.add(program.name, time.perf_counter() - began)
        time.sleep(SETTLE_S)
        for _ in range(options.rounds):
            before_s = {name: servers.cpu_s() for name, servers in quorums.items()}
            time.sleep(IDLE_S)
            for name, servers in quorums.items():
                cpu.add(name, (servers.cpu_s() - before_s[name]) * 1e3 / IDLE_S)
                memory.add(name, servers.memory_mib())
    yield from (started, cpu, memory)


def start_rows(options: argparse.Namespace) -> Iterator[Row]:
    """Measures the time from exec to the first response of a dev agent."""
    row = Row("start of a dev agent, ms", less_is_better=True)
    for program in beside.programs(options):
        start.agent(program)  # fills the caches of files and compiled modules
    for program in beside.programs(options) * options.rounds * 3:
        row.add(program.name, start.agent(program)[0] * 1e3)
    yield row


def federation_rows(options: argparse.Namespace) -> Iterator[Row]:
    """Measures reads from another datacenter, through two Envoys."""
    alone = Row("KV GET through two Envoys, 1 connection (by the median), 1/s")
    together = Row("KV GET through two Envoys, 16 connections, 1/s")
    with ExitStack() as stack:
        worlds = {
            program.name: stack.enter_context(federation.federated(program))
            for program in beside.programs(options)
        }
        for name, world in beside.turns(worlds, options.rounds):
            figures = federation.reading(world, options.seconds)
            alone.add(name, 1e3 / figures["kv_median_ms"])
            together.add(name, figures["kv_rps"])
    yield from (alone, together)


def client_rows(options: argparse.Namespace) -> Iterator[Row]:
    """Measures 100 client agents of one program after the other."""
    rows: dict[str, Row] = {}
    for program in beside.programs(options):
        for work, value in clients.measure(program).items():
            row = rows.setdefault(work, Row(f"100 clients: {work}", less_is_better=True))
            row.add(program.name, value)
    yield from rows.values()


COMPARISONS = {
    "production": production.rows,
    "servers": server_rows,
    "idle": idle_rows,
    "start": start_rows,
    "federation": federation_rows,
    "clients": client_rows,
}
PARTS = [*COMPARISONS, "growth"]


def measure(part: str, options: argparse.Namespace) -> str:
    """Runs one part, and returns its table in Markdown."""
    if part == "growth":
        return growth.markdown(growth.measure())
    titles = {program.name: program.title() for program in beside.programs(options)}
    rows = []
    for row in COMPARISONS[part](options):
        print(f"{row.work}: {row.cells('ours')[0]}", file=sys.stderr)
        rows.append(row)
    return markdown(rows, titles)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    beside.arguments(parser)
    parser.set_defaults(rounds=3)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--only", default="", help="a regular expression for the rows")
    parser.add_argument(
        "--warm-up", type=int, default=7, help="repetitions of each read before it is measured"
    )
    parser.add_argument("--network", default="127.58", help="the first half of all addresses")
    options = parser.parse_args()
    if {"production", "servers"} & {*options.parts} and not shutil.which("wrk"):
        raise SystemExit("bench: wrk is missing; as root, run: apt-get install wrk")
    if "federation" in options.parts:
        try:
            netns.check_available()
        except WorldError as error:
            remedy = "run it as root, or leave `federation` out of --parts"
            raise SystemExit(f"bench: {error}; {remedy}") from None
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for part in options.parts:
        print(measure(part, options), flush=True)


if __name__ == "__main__":
    main()
