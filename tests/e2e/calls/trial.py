"""Runs one event under traffic, and records its result.

An event is a function that prepares the deployment, and then acts within `with trial.calls():`.
"""

import json
import os
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import Host, Software, WorldError, Worlds
from tests.e2e.calls.deployment import ROOT, CalledServices, deployed
from tests.e2e.calls.plan import REQUESTS, Layout, works_on_consul
from tests.e2e.calls.traffic import INTERVAL_S, Traffic
from tests.e2e.calls.verdict import COUNTERS, RECOVERY_S, Call, Facts, Fault, failing_s, find_faults

type Result = dict[str, Any]
RESULTS = ROOT / "build" / "calls.jsonl"
SLOW_S = 2 * INTERVAL_S
"""How long a slow request takes. One is in flight in every flow at almost all times."""
WATCH_S = RECOVERY_S + 10


@dataclass(frozen=True, slots=True)
class Event:
    name: str
    title: str
    play: Callable[[Trial], None]
    ours_only: bool = False


class Trial:
    def __init__(self, deployment: CalledServices, *, awaits_pools: bool) -> None:
        self.deployment = deployment
        self._awaits_pools = awaits_pools
        self.facts = Facts()
        self.cleanup = ExitStack()
        """Undoes the event, after the traffic has ended."""
        self.problems: list[str] = []
        """Broken promises that no single call shows."""
        self.figures: Result = {}
        self._calls: list[Call] = []
        self._steps: list[tuple[float, str]] = []

    @contextmanager
    def calls(self, slow_s: float = SLOW_S) -> Iterator[Traffic]:
        """Enters once every protocol works on every path, and slow requests are in flight."""
        if self._awaits_pools:
            self.expect(self.deployment.check_pools, "callers keep their connections", 120)
        self.deployment.ledger.write_text("")
        traffic = Traffic(self.deployment.ports, self.deployment.layout.link.timeout_s, slow_s)
        self._calls = traffic.calls

        def all_work() -> None:
            if flows := traffic.not_working.copy():
                errors = {
                    (call.path, call.protocol): call.error for call in traffic.calls if call.error
                }
                raise Missing(str({flow: errors.get(flow) for flow in flows}))

        with traffic.running():
            time.sleep(2 * INTERVAL_S)
            self.expect(all_work, "calls work before the event", 40)
            self.facts.began = self.step("begin")
            yield traffic
            self.step("end")

    def step(self, name: str) -> float:
        """Notes what happens from now on, so that faults can be attributed. Returns the time."""
        self._steps.append((time.monotonic(), name))
        return self._steps[-1][0]

    def expect(self, condition: Callable[[], object], what: str, timeout_s: float) -> None:
        """Waits for the condition. If it stays `Missing`, the trial goes on, and fails at its end."""
        try:
            until(condition, what, timeout_s, 0.25)
        except WorldError as error:
            self.problems.append(str(error))

    def linger(self) -> None:
        """Keeps calling until a change has reached all proxies, and the requests of that time have ended."""
        time.sleep(SLOW_S + 4 * self.deployment.layout.link.round_trip_s)

    def command(self, host: Host, token: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs `proconsul` on a host."""
        world = self.deployment.world
        return subprocess.run(
            world.network.command(host, [*world.programs.proconsul(), *arguments]),
            env={**os.environ, "CONSUL_HTTP_TOKEN": token},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )

    def result(self) -> Result:
        faults = list(find_faults(self._calls, self.deployment.ledger.read_text(), self.facts))
        # The figures are compared with those of Consul. The verdict covers all calls.
        compared = [
            fault for fault in faults if works_on_consul(fault.call.path, fault.call.protocol)
        ]
        return {
            "accident": self.facts.accident is not None,
            "kept": not self.problems and not any(fault.breaks_promise for fault in faults),
            "calls": sum(call.ended >= self.facts.began for call in self._calls),
            **{name: sum(fault.counter == name for fault in compared) for name in COUNTERS},
            "seconds": round(failing_s(compared, self.facts), 1),
            "problems": self.problems,
            "latency_ms": {protocol: self._latency_ms(protocol) for protocol in REQUESTS},
            **self.figures,
            "steps": [(round(at - self.facts.began, 1), name) for at, name in self._steps],
            "faults": [self._describe(fault) for fault in faults],
        }

    def _latency_ms(self, protocol: str) -> dict[str, int]:
        """Returns the time that requests through two gateways spent outside of the application."""
        times = sorted(
            1000 * (call.ended - call.started - call.delay_s)
            for call in self._calls
            if (call.path, call.protocol) == ("two gateways", protocol)
            and call.started >= self.facts.began
            and not call.error
        )
        if not times:
            return {}
        return {
            "median": round(statistics.median(times)),
            "mean": round(statistics.mean(times)),
            "p95": round(times[int(0.95 * len(times))]),
        }

    def _describe(self, fault: Fault) -> Result:
        call = fault.call
        return {
            "counter": fault.counter,
            "breaks_promise": fault.breaks_promise,
            "path": call.path,
            "protocol": call.protocol,
            "kind": call.kind,
            "instance": call.instance or call.connected_to,
            "started": round(call.started - self.facts.began, 2),
            "ended": round(call.ended - self.facts.began, 2),
            "step": max(step for step in self._steps if step[0] <= call.ended)[1],
            "error": call.error,
        }


class Trials:
    """Keeps a deployment from one event to the next, unless the layout changes or an event raises."""

    def __init__(self, worlds: Worlds, software: Software, results: Path | None = None) -> None:
        self._deploy = partial(deployed, worlds, software)
        self._results = results
        self._stack = ExitStack()
        self._running: dict[Layout, CalledServices] = {}

    def run(self, layout: Layout, event: Event) -> Result:
        deployment = self._running.pop(layout, None)
        if deployment is not None and not deployment.ours:
            try:
                deployment.settle(60)
            except WorldError:  # Consul's repeated ejections last up to five minutes
                deployment = None
        if deployment is None:
            self.close()
            deployment = self._stack.enter_context(self._deploy(layout))
        with self._stack:  # after an exception, the world shows its logs and ends
            result = _run_trial(deployment, event, self._results)
            self._stack = self._stack.pop_all()
        self._running[layout] = deployment
        return result

    def close(self) -> None:
        self._running.clear()
        self._stack.close()


def _run_trial(deployment: CalledServices, event: Event, results: Path | None) -> Result:
    """Plays the event and undoes it. The result is appended to the file `results`, as a line of JSON."""
    deployment.settle()
    # Pools settle for 20 s after a change. Only the recorded run has the time to wait for that.
    trial = Trial(deployment, awaits_pools=results is not None)
    with trial.cleanup:
        trial.cleanup.callback(deployment.restore_entries)
        event.play(trial)
        result = {
            "event": event.name,
            "software": deployment.world.spec.primary.software.value,
            "link": deployment.layout.link.name,
            "relay": deployment.layout.relay,
            "load": round(os.getloadavg()[0], 1),
            **trial.result(),
        }
        if results:
            results.parent.mkdir(parents=True, exist_ok=True)
            with results.open("ab", buffering=0) as file:
                file.write(f"{json.dumps(result)}\n".encode())
    return result


def explain(result: Result) -> str:
    """Returns the broken promises of a result, one line for each kind."""
    kinds = Counter(
        "{counter} at '{step}': {path}, {protocol}: {error}".format(**fault)
        for fault in result["faults"]
        if fault["breaks_promise"]
    )
    lines = [f"{count} {kind}" for kind, count in kinds.items()]
    return "\n".join([*result["problems"], *lines, f"steps: {result['steps']}"])
