"""What real outbound-only branches cost their hub, and whether they recover by themselves. Needs root.

    .venv/bin/python -m bench.fleet [-branches 50] [-window 20] [-starve 60]

Each branch is a network namespace behind NAT, with an agent, a gateway and a sidecar. It calls the hub, and
the hub calls it. Each needs about 300 MB. The output is a Markdown table, and the exit code is 1 if a goal
is missed. The cost of an event is the CPU time until `-window` seconds after it, less the idle cost.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, redirect_stdout, suppress
from functools import partial
from pathlib import Path

from bench.memory import cpu_s
from bench.sites.figure import Figure, print_table
from proconsul.dev import netns
from proconsul.dev.waiting import WaitTimeoutError, equals, until
from tests.e2e.nat_sites import TILL, NatSite, nat_sites
from tests.e2e.setup_federation import Node

BRANCHES_MAX = 99
"""The routers and the machines behind them share one range of numbers."""
REFERENCE_JOIN = 10
RECOVERY_S = 300.0
IDLE_FACTOR = 1.5
"""The fleet is idle again if it needs at most this multiple of its earlier CPU time."""
STARVED_S = 1.9
RUNNING_S = 0.1
STATUSES = 5
UPSTREAM_PORT = 5000
_CHANGES = re.compile(
    r"^(\w+_manager\.(?:cluster|listener)_(?:added|modified|removed)"
    r"|(?:sds|cluster|extension_config_discovery)\.\S+\.update_success): (\d+)$",
    re.MULTILINE,
)


class Fleet:
    """The hub, and the branches that have joined it."""

    def __init__(self, hub: Node, window_s: float) -> None:
        self.hub = hub
        self.shops: list[NatSite] = []
        self._window_s = window_s
        self._calls: list[tuple[Node, int, str]] = []
        """The caller, its local port, and the datacenter that has to respond."""
        hub.run(f"{TILL} dc1 > application.log 2>&1 &")
        hub.add_service("orders -port 8080")
        hub.run("proconsul intention create branches:till orders")
        hub.run("proconsul intention create dc:dc1/office till")

    def join(self, shop: NatSite) -> None:
        """Returns once the branch has called the hub."""
        shop.join(self.hub, "-branch -outbound-only -service till")
        shop.run(f"{TILL} {shop.datacenter} > application.log 2>&1 &")
        shop.add_service(f"till -port 8080 -upstream orders.dc1:{UPSTREAM_PORT}")
        self.shops.append(shop)
        self._calls.append((shop, UPSTREAM_PORT, "dc1"))
        _await_calls(self._calls[-1:])

    def call_from_hub(self) -> None:
        """Starts a sidecar that has every branch as an upstream."""
        ports = dict(enumerate((shop.datacenter for shop in self.shops), UPSTREAM_PORT))
        upstreams = (f"-upstream till.{name}:{port}" for port, name in ports.items())
        self.hub.add_service(f"office {' '.join(upstreams)}")
        self._calls += ((self.hub, port, name) for port, name in ports.items())
        _await_calls(self._calls)

    def cost_s(self, event: Callable[[], object]) -> dict[str, float]:
        """Returns the CPU seconds that an event costs the hub's agent, and its Envoys."""
        self.wait()
        idle, idle_s = _usage([self.hub], self.wait)
        used, elapsed_s = _usage([self.hub], event, self.wait)
        return {kind: used[kind] - idle[kind] * elapsed_s / idle_s for kind in sorted(used)}

    def cores(self) -> float:
        """Returns how many cores all agents and Envoys use during the next window."""
        used, elapsed_s = _usage([self.hub, *self.shops], self.wait)
        return sum(used.values()) / elapsed_s

    def wait(self) -> None:
        time.sleep(self._window_s)

    def recovery(self, work: str, fault: Callable[[], None], idle_cores: float) -> Figure:
        """Times the return of all calls and of the idle cost. The status must then be green."""
        before = _changes(self.shops)
        fault()
        ended = time.monotonic()
        _await_calls(self._calls)
        calls_s = time.monotonic() - ended
        cores = self.cores()
        while cores > IDLE_FACTOR * idle_cores and time.monotonic() < ended + RECOVERY_S:
            cores = self.cores()
        settled_s = time.monotonic() - ended
        replaced = (_changes(self.shops) - before)["cluster_manager.cluster_modified"]
        self.hub.until("proconsul federation status")
        _await_calls(self._calls)
        return Figure(
            work,
            f"All call after {calls_s:.0f} s, {cores:.2f} cores after {settled_s:.0f} s,"
            f" {replaced} clusters of branches replaced",
            f"At most {IDLE_FACTOR * idle_cores:.2f} cores",
            cores <= IDLE_FACTOR * idle_cores,
        )

    def statuses(self) -> Figure:
        """Runs `federation status` several times. The fleet works, so none of them may find a fault."""
        green = 0
        durations_s = []
        for _ in range(STATUSES):
            started = time.monotonic()
            _, status = self.hub.shell.tries("proconsul federation status", RECOVERY_S)
            green += status == 0
            durations_s.append(time.monotonic() - started)
        return Figure(
            "`federation status` at the hub",
            f"Green {green} times of {STATUSES}, after {min(durations_s):.0f} to {max(durations_s):.0f} s",
            "Always green",
            green == STATUSES,
        )

    def kill(self, unit: str) -> None:
        self.hub.stop(unit)
        self.hub.start(unit)

    def starve(self, seconds: float) -> None:
        """Lets all agents and Envoys run for a twentieth of the time, as a CPU quota would."""
        pids = list(_processes([self.hub, *self.shops]))
        for _ in range(round(seconds / (STARVED_S + RUNNING_S))):
            for number, pause_s in ((signal.SIGSTOP, STARVED_S), (signal.SIGCONT, RUNNING_S)):
                for pid in pids:
                    with suppress(ProcessLookupError):
                        os.kill(pid, number)
                time.sleep(pause_s)


def _await_calls(calls: list[tuple[Node, int, str]]) -> None:
    """Raises `WaitTimeoutError` unless each call succeeds once within `RECOVERY_S`."""
    deadline = time.monotonic() + RECOVERY_S
    for caller, port, datacenter in calls:
        what = f"{caller.datacenter} calls {datacenter}"
        left_s = deadline - time.monotonic()
        try:
            until(
                partial(_call, caller, port),
                what,
                left_s,
                0.5,
                accept=equals(datacenter),
                not_yet=(),
            )
        except WaitTimeoutError as error:
            error.add_note(caller.shell.logs())
            raise


def _call(caller: Node, port: int) -> str:
    """Returns the datacenter that responds, if one does."""
    with suppress(OSError), netns.connect(caller.shell.namespace, ("127.0.0.1", port), 3) as link:
        return link.recv(99).decode().strip()
    return ""


def _processes(nodes: Iterable[Node]) -> dict[int, str]:
    """Returns "agent" or "proxies" for each process but the shells and the applications."""
    found = {}
    for node in nodes:
        for pid in netns.run(["ip", "netns", "pids", node.shell.namespace]).split():
            with suppress(OSError):
                arguments = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                if arguments[0] not in ("bash", "python3"):
                    found[int(pid)] = "agent" if "agent" in arguments else "proxies"
    return found


def _usage(nodes: list[Node], *steps: Callable[[], object]) -> tuple[dict[str, float], float]:
    """Returns the CPU seconds by kind of process, and the seconds that the steps have taken."""
    before = _cpu_times(nodes)
    started = time.monotonic()
    for step in steps:
        step()
    used = {"agent": 0.0, "proxies": 0.0}
    for (pid, kind), seconds in _cpu_times(nodes).items():
        used[kind] += seconds - before.get((pid, kind), 0)
    return used, time.monotonic() - started


def _cpu_times(nodes: list[Node]) -> dict[tuple[int, str], float]:
    times = {}
    for pid, kind in _processes(nodes).items():
        with suppress(OSError):
            times[pid, kind] = cpu_s(pid)
    return times


def _changes(nodes: Iterable[Node]) -> Counter[str]:
    """Returns the counters of these machines' Envoys that rise with a change of their configuration."""
    counts = Counter[str]()
    for node in nodes:
        for path in re.findall(r"-admin-bind unix://(\S+)", " ".join(node.commands.values())):
            statistics = node.run(f"curl -fsS -m 60 --unix-socket {path} localhost/stats?usedonly")
            counts.update({name: int(value) for name, value in _CHANGES.findall(statistics)})
    return counts


def _describe(cost_s: dict[str, float]) -> str:
    return ", ".join(f"{kind} {seconds:.2f} CPU s" for kind, seconds in cost_s.items())


def _joins(fleet: Fleet, shops: list[NatSite]) -> Iterator[Figure]:
    reference = min(REFERENCE_JOIN, len(shops) - 1)
    for shop in shops[: reference - 1]:
        fleet.join(shop)
    early_s = fleet.cost_s(partial(fleet.join, shops[reference - 1]))
    yield Figure(f"Join {reference}, at the hub", _describe(early_s))
    for shop in shops[reference:-1]:
        fleet.join(shop)
    of_hub = _changes([fleet.hub])
    of_shop = _changes(shops[:1])
    last_s = fleet.cost_s(partial(fleet.join, shops[-1]))
    is_flat = sum(last_s.values()) <= 2 * sum(early_s.values())
    yield Figure(f"Join {len(shops)}, at the hub", _describe(last_s), "At most twice that", is_flat)
    of_hub = _changes([fleet.hub]) - of_hub
    of_shop = _changes(shops[:1]) - of_shop
    yield Figure(
        "Changes of Envoys by that join",
        f"{of_hub.total()} at the hub, and at the first branch {dict(of_shop) or 'none'}",
        "Only at the hub",
        bool(of_hub) and not of_shop,
    )


def measure(branches: int, window_s: float, starved_s: float) -> Iterator[Figure]:
    """Yields each figure as soon as it is known."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        names = (f"shop{number + 1}" for number in range(branches))
        hub, shops = stack.enter_context(nat_sites(directory, *names))
        fleet = Fleet(hub, window_s)
        yield from _joins(fleet, shops)
        fleet.call_from_hub()
        fleet.wait()
        idle_cores = fleet.cores()
        yield Figure(f"The hub and {branches} idle branches", f"{idle_cores:.2f} cores")
        yield fleet.statuses()
        for work, fault in (
            ("The hub's gateway is killed", partial(fleet.kill, "connect")),
            ("The hub's agent is killed", partial(fleet.kill, "agent")),
            (f"{starved_s:.0f} s of starved CPU", partial(fleet.starve, starved_s)),
        ):
            yield fleet.recovery(work, fault, idle_cores)
        rotation_s = fleet.cost_s(partial(hub.shell.types, "proconsul tls ca rotate", RECOVERY_S))
        yield Figure("`tls ca rotate`, at the hub", _describe(rotation_s))


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("-branches", type=int, default=50)
    parser.add_argument("-window", type=float, default=20.0, help="seconds of each measurement")
    parser.add_argument("-starve", type=float, default=60.0, help="seconds of starved CPU")
    flags = parser.parse_args()
    if not 3 <= flags.branches <= BRANCHES_MAX:
        parser.error(f"-branches must be from 3 to {BRANCHES_MAX}")
    netns.check_available()
    table = sys.stdout
    with redirect_stdout(sys.stderr):  # The machines print their commands.
        return print_table(measure(flags.branches, flags.window, flags.starve), table)


if __name__ == "__main__":
    sys.exit(main())
