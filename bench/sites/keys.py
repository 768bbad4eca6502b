"""A hub shares 10,000 keys with 99 spokes of real agents in the simulation (docs/design/replication.md).

`SITES` and `KEYS` in the environment change these numbers. Every second spoke is a branch. The figures are
totals of both directions on a spoke's link, with TLS and packet headers, and need no quiet machine.
"""

import os
import sys
import time
from collections.abc import Iterator

from bench.sites.figure import Figure
from tests.support.simulation.federation import simulate
from tests.support.simulation.key_costs import KeyCosts
from tests.support.simulation.many_sites import add_hub, add_sites
from tests.support.simulation.wan_meter import WanMeter

IDLE_S = 640
"""Each site's blocking query for the keys returns once in this time."""


def measure() -> Iterator[Figure]:
    """Yields the figures of one federation."""
    sites = int(os.environ.get("SITES", "100"))
    keys = int(os.environ.get("KEYS", "10000"))
    spokes = [f"dc{number}" for number in range(2, sites + 1)]
    situation = f"{sites} simulated datacenters and {keys:,} shared keys"
    with simulate() as federation, WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        add_sites(federation, spokes, spokes[1::2])
        _report("all sites have joined")
        costs = KeyCosts(federation, meter, spokes)
        size = costs.first_copy(keys)
        yield _figure(f"The first copy, with {situation}", f"at most {size / 1000:.0f} kB")
        size = costs.one_change()
        yield _figure(
            f"All RPCs of a site after one key has changed, with {situation}",
            f"at most {size / 1000:.1f} kB",
            "Under 5 kB",
            met=size < 5000,
        )
        own, total = costs.idle(IDLE_S)
        yield _figure(
            f"The servers of an idle site, with {situation}",
            f"at most {total / 1000:.2f} kB/s, of which the keys take {own:.1f} B/s",
            "Under 1.8 kB/s as without keys, of which the keys take under 4 B/s (0.01 GB a month)",
            met=total < 1800 and own < 4,
        )
        size = costs.return_after_restart()
        yield _figure(
            "A site missed a deletion and a write, and the hub has forgotten them",
            f"{size / 1000:.1f} kB of messages about keys",
        )
        assert not federation.journal.crashes, federation.journal.crashes[0]


def _figure(work: str, measured: str, goal: str = "", *, met: bool | None = None) -> Figure:
    _report(f"{work}: {measured}")
    return Figure(work, measured, goal, met)


def _report(progress: str) -> None:
    sys.stderr.write(f"{time.process_time():5.0f} CPU s: {progress}\n")
