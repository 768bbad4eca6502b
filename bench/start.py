"""Start of a dev agent and of short commands: ours beside real Consul 1.8.7.

    .venv/bin/python -m bench.start [--rounds 10] [--base DIRECTORY]

The agent is timed from exec to its first response to `GET /v1/kv/x`, for which it has to lead. Commands
are timed from exec to their end. The programs take turns, and ratios are medians over the rounds.
CPU time is shown too, because other load on the machine hardly changes it.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import time

from bench.beside import START_S, Program, Running, arguments, programs, request
from proconsul.dev.waiting import equals, until

HOST = "127.63.1.1"
PAUSE_S = 0.005
Cost = tuple[float, float]
"""Elapsed time and CPU time, in seconds."""


def launch(program: Program, *words: str) -> subprocess.Popen[bytes]:
    """Starts a command of the program, which finds its compiled modules as if it were installed."""
    environment = {**os.environ, "PYTHONPATH": program.source}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    return subprocess.Popen(
        [*program.command, *words], env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )  # fmt: skip


def agent(program: Program) -> Cost:
    """Starts a dev agent and stops it once it has answered."""
    began = time.perf_counter()
    process = launch(program, "agent", "-dev", "-bind", HOST, "-client", HOST)

    def status() -> int:
        if process.poll() is not None:
            raise SystemExit(f"{program.name}: the agent has ended")
        return request(HOST, "GET", "/v1/kv/x")[0]

    try:
        until(status, f"{program.name} answers", START_S, PAUSE_S, accept=equals(404))
        return time.perf_counter() - began, Running(HOST, process.pid).cpu_s()
    finally:
        process.kill()
        process.wait()


def command(program: Program, *words: str) -> Cost:
    """Runs a command to its end."""
    began = time.perf_counter()
    process = launch(program, *words)
    _, _, usage = os.wait4(process.pid, 0)
    process.returncode = 0  # It has been waited for.
    return time.perf_counter() - began, usage.ru_utime + usage.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    arguments(parser)
    options = parser.parse_args()
    chosen = programs(options)
    work = {
        "agent -dev": agent,
        "version": lambda program: command(program, "version"),
        # Nobody listens there: what counts is the way to the first request.
        "kv get x": lambda program: command(program, "kv", "get", f"-http-addr={HOST}:1", "x"),
    }
    costs: dict[tuple[str, str], list[Cost]] = {}
    for number in range(options.rounds + 1):
        for what, run in work.items():
            for program in chosen:
                cost = run(program)
                if number:  # The first round fills the caches of files and compiled modules.
                    costs.setdefault((what, program.name), []).append(cost)
    report(list(work), [program.name for program in chosen], costs)


def report(work: list[str], names: list[str], costs: dict[tuple[str, str], list[Cost]]) -> None:
    """Prints medians in milliseconds, and how the first program compares with the others."""
    first, *others = names
    for column, title in enumerate(("elapsed, ms", "CPU, ms")):
        print(f"{title:14}" + "".join(f"{n:>9}" for n in [*names, *(f"/{n}" for n in others)]))
        for what in work:
            figures = {name: [cost[column] for cost in costs[what, name]] for name in names}
            row = [f"{statistics.median(figures[name]) * 1e3:9.0f}" for name in names]
            for name in others:
                pairs = zip(figures[first], figures[name], strict=True)
                row.append(f"{statistics.median(a / b for a, b in pairs):9.2f}")
            print(f"{what:14}" + "".join(row))


if __name__ == "__main__":
    main()
