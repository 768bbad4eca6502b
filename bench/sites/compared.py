"""The rows whose goal is Consul's figure from the same run.

PROCONSUL_CURRENT_CONSUL_BIN names the Consul to compare with. The default is the one of `make peers`.
"""

import os
import statistics
from collections.abc import Mapping, Sequence

from bench import beside
from bench.sites.figure import Figure


def programs() -> list[beside.Program]:
    """Returns this work tree and Consul."""
    default = str(beside.ROOT / ".peers/root/usr/bin/consul")
    consul = os.environ.get("PROCONSUL_CURRENT_CONSUL_BIN") or default
    return [beside.ours("ours", beside.ROOT), beside.Program("consul", (consul,))]


def beside_consul(work: str, rounds_ms: Mapping[str, Sequence[float]]) -> Figure:
    """Compares the medians. The keys are the titles of `programs`, in that order."""
    _, consul = rounds_ms
    ours_ms, consul_ms = map(statistics.median, rounds_ms.values())
    measured, goal = map(_summary, rounds_ms.values())
    return Figure(work, measured, f"{consul}: {goal}", ours_ms <= consul_ms)


def _summary(rounds_ms: Sequence[float]) -> str:
    return f"{statistics.median(rounds_ms):.1f} ms ({min(rounds_ms):.1f} to {max(rounds_ms):.1f})"
