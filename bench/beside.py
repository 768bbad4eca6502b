"""Programs side by side: what benchmarks share that compare servers under the same load.

A program is this work tree, another one of ours (`--base DIRECTORY`, say a clone at an older commit)
or a real Consul. All run concurrently, the load goes to one at a time, in short turns: what else the
machine does meets all of them alike. Ratios are the medians over the rounds of ratios within a round.
The agent's CPU time for one request is shown too: other load hardly touches it, and it shows a
program that uses one core beside one that uses all.
"""

import argparse
import http.client
import json
import os
import re
import statistics
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain, cycle, islice, permutations
from pathlib import Path
from typing import Any

from proconsul.dev import waiting
from proconsul.dev.process import Process
from proconsul.dev.world import World

ROOT = Path(__file__).parents[1]
PORT = 8500
START_S = 60.0
MASTER = "5f8d1c3e-6f3a-4a55-9f0e-0d2a8f1f7c01"
LIMITS = {"limits": {"http_max_conns_per_client": 10000}}
ACL = {"acl": {"enabled": True, "default_policy": "deny",
               "tokens": {"master": MASTER, "agent": MASTER}}}  # fmt: skip
"""Default deny; the agent may do everything."""
until: Callable[..., Any] = partial(
    waiting.until, timeout_s=START_S, interval_s=0.1, accept=bool, not_yet=()
)
"""Returns the first true result."""


@dataclass(frozen=True, slots=True)
class Program:
    """Something that runs as `consul` does."""

    name: str
    command: tuple[str, ...]
    source: str = ""
    """PYTHONPATH, for one of ours."""

    def title(self) -> str:
        """Returns its name for a table, which for Consul includes the version."""
        if self.source:
            return "proconsul" if self.name == "ours" else self.name
        output = subprocess.check_output([*self.command, "version"], text=True)
        return "Consul " + re.findall(r"\d+\.\d+\.\d+", output)[0]

    def start(self, world: World, host: str, config: Mapping[str, object]) -> Process:
        """Starts an agent. Unless `config` says otherwise, it has a new name and keeps data in the world."""
        name = f"n{uuid.uuid4().hex[:8]}"
        fixed = {"bind_addr": host, "client_addr": host, "data_dir": str(world.directory / name / "data"),
                 "node_name": name, "log_level": "err", "disable_update_check": True}  # fmt: skip
        settings = {**LIMITS, **fixed, **config}
        return world.run_agent(name, self.command, settings, env={"PYTHONPATH": self.source})


@dataclass(frozen=True, slots=True)
class Running:
    """An agent."""

    host: str
    pid: int

    def cpu_s(self) -> float:
        """Returns the CPU time that it has used, including that of threads which have ended."""
        clock_id = ~self.pid << 3 | 2  # as clock_getcpuclockid(3) computes it on Linux
        return time.clock_gettime(clock_id)

    def memory_mib(self, field: str = "VmRSS") -> float:
        """Returns its resident memory, or another field of proc_pid_status(5)."""
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.split(f"{field}:")[1].split()[0]) / 1024


type Load = Callable[[str, Running], float]
"""Loads the agent of the program of that name; requests a second."""


def ours(name: str, tree: Path) -> Program:
    """The program in a work tree of this project."""
    return Program(name, (sys.executable, "-m", "proconsul"), str(tree / "src"))


def program_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds what `programs` takes."""
    default = os.environ.get("PROCONSUL_CONSUL_BIN", str(ROOT / ".peers/root/usr/bin/consul"))
    parser.add_argument("--consul", default=default)
    parser.add_argument("--current", help="the path of a later Consul, to compare with as well")
    parser.add_argument("--alone", action="store_true", help="leave Consul out")
    parser.add_argument("--base", type=Path, help="another work tree of ours, to compare with")


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the options for programs that are loaded in turns."""
    program_arguments(parser)
    parser.add_argument("--seconds", type=int, default=2, help="of one turn")
    parser.add_argument("--rounds", type=int, default=5)


def programs(options: argparse.Namespace) -> list[Program]:
    """Those to compare, this work tree first."""
    found = [ours("ours", ROOT)]
    if options.base:
        found.append(ours("base", options.base.resolve()))
    others = {} if options.alone else {"consul": options.consul, "current": options.current}
    return [*found, *(Program(name, (path,)) for name, path in others.items() if path)]


def turns[T](running: Mapping[str, T], rounds: int) -> list[tuple[str, T]]:
    """Returns each item once for each round.

    The order changes, because a program may still be busy with its last load when the next one begins.
    """
    return [*chain.from_iterable(islice(cycle(permutations(running.items())), rounds))]


@contextmanager
def agent(program: Program, host: str, config: Mapping[str, object]) -> Iterator[Running]:
    """A running agent."""
    with World.empty() as world:
        yield Running(host, program.start(world, host, config).pid)


def request(
    host: str, method: str, path: str, body: object = None, *, token: str = ""
) -> tuple[int, bytes]:
    """Status and body of a response; (0, b"") if there is none."""
    connection = http.client.HTTPConnection(host, PORT, timeout=10)
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    try:
        connection.request(method, path, data, {"X-Consul-Token": token} if token else {})
        response = connection.getresponse()
        return response.status, response.read()
    except OSError:
        return 0, b""
    finally:
        connection.close()


@contextmanager
def servers(
    chosen: Sequence[Program], network: str, config: Mapping[str, object]
) -> Iterator[dict[str, Running]]:
    """A server of each program, which leads."""
    with ExitStack() as stack:
        role = {"server": True, "bootstrap": True, "ports": {"dns": -1}}
        found = {
            program.name: stack.enter_context(
                agent(program, f"{network}.{number}", {**role, **config})
            )
            for number, program in enumerate(chosen, 1)
        }
        for name, server in found.items():
            until(partial(leads, server.host), f"{name} leads")
        yield found


def leads(host: str) -> bool:
    """Whether writes succeed there."""
    return request(host, "PUT", "/v1/kv/x", b"hello", token=MASTER)[0] == 200


def wrk(url: str, seconds: int, connections: int, *, token: str = "", script: str = "") -> float:
    """Returns requests per second. Raises SystemExit unless all are answered with success."""
    return rate_and_p99_ms(url, seconds, connections, token=token, script=script)[0]


def rate_and_p99_ms(
    url: str, seconds: int, connections: int, *, token: str = "", script: str = ""
) -> tuple[float, float]:
    """Returns requests per second and the 99th percentile of their latency. Raises SystemExit on errors."""
    command = ["wrk", "--latency", "-t1", f"-c{connections}", f"-d{seconds}"]
    command += ["-s", script] if script else []
    command += ["-H", f"X-Consul-Token: {token}"] if token else []
    out = subprocess.run([*command, url], capture_output=True, text=True, check=True).stdout
    found = re.search(r"(?s) 99%\s+([\d.]+)(us|ms|s).*Requests/sec:\s+([\d.]+)", out)
    if found is None or "Non-2xx" in out:
        raise SystemExit(f"{url}: {out}")
    return float(found[3]), float(found[1]) * {"us": 1e-3, "ms": 1, "s": 1e3}[found[2]]


def compare(
    loads: Mapping[str, tuple[Load, Mapping[str, Running]]], rounds: int, seconds: float
) -> None:
    """Gives every program every load, in turns, and prints what each did and how the first compares."""
    rates: dict[tuple[str, str], list[float]] = {}
    costs: dict[tuple[str, str], list[float]] = {}
    for _ in range(rounds):
        for what, (load, agents) in loads.items():
            for name, one in agents.items():
                before = one.cpu_s()
                rate = load(name, one)
                rates.setdefault((what, name), []).append(rate)
                spent = (one.cpu_s() - before) * 1e6 / (rate * seconds)
                costs.setdefault((what, name), []).append(spent)
    first, *others = next(iter(loads.values()))[1]
    width = max(map(len, loads)) + 2
    for title, figures in (("requests a second", rates), ("CPU of one, microseconds", costs)):
        columns = [f"{name:>9}" for name in (first, *others)] + [f"{f'/{n}':>9}" for n in others]
        print(f"{title:{width}}" + "".join(columns))
        for what in loads:
            row = [f"{statistics.median(figures[what, name]):9.0f}" for name in (first, *others)]
            for name in others:
                pairs = zip(figures[what, first], figures[what, name], strict=True)
                row.append(f"{statistics.median(a / b for a, b in pairs):9.2f}")
            print(f"{what:{width}}" + "".join(row))
