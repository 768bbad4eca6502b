"""Measures how the costs of an enrolment and of a datacenter's join grow with the membership record.

The federations are simulated. Each listed machine has a signed row, and two ACL tokens with their rows.
"""

from collections.abc import Iterator
from statistics import median

from bench.sites.figure import Figure
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.record_costs import await_stored, enrol, list_machines, measured

LISTED = 5000
JOIN_SIZES = 500, 1000, 2000
REPEATS = 5


def measure() -> Iterator[Figure]:
    """Yields the figures of both experiments."""
    yield from _enrolments()
    times_s = [_join_s(size) for size in JOIN_SIZES]
    yield Figure(
        "A datacenter joins a record of 500, 1,000, 2,000 machines",
        ", ".join(f"{time_s:.1f}" for time_s in times_s) + " CPU s",
        "Linear: the cost of a machine grows by at most 25%",
        times_s[-1] / JOIN_SIZES[-1] <= 1.25 * times_s[0] / JOIN_SIZES[0],
    )


def _enrolments() -> Iterator[Figure]:
    with simulate() as federation:
        (leader,) = federation.add_datacenter("dc1", s1="server,gateway")
        federation.add_datacenter("dc2", t1="server,gateway")
        empty = _median_costs(federation)
        list_machines(leader, LISTED)
        await_stored(federation)
        full = _median_costs(federation)
    for unit, value in full.items():
        yield Figure(
            f"One machine enrols, with {LISTED:,} listed machines",
            f"{value:.1f} {unit} ({empty[unit]:.1f} when empty)",
            "At most 1.5 times the empty case",
            value <= 1.5 * empty[unit],
        )


def _median_costs(federation: Federation) -> dict[str, float]:
    federation.sleep(10)
    runs = []
    for _ in range(REPEATS):
        runs.append(enrol(federation, "dc1"))
        federation.of("dc1")[-1].stop("agent")
    return {
        "CPU ms at the leader": median(run.cpu_s["s1"] * 1000 for run in runs),
        "kB of exchanges": median(run.record_bytes.total() / 1000 for run in runs),
        "kB of all TCP from servers": median(
            (run.sent_bytes["s1"] + run.sent_bytes["t1"]) / 1000 for run in runs
        ),
    }


def _join_s(size: int) -> float:
    with simulate() as federation:
        (leader,) = federation.add_datacenter("dc1", s1="server,gateway")
        list_machines(leader, size)
        with measured() as costs:
            federation.add("dc2", "t1", "server,gateway")
            await_stored(federation)
        return costs.cpu_s["s1"] + costs.cpu_s["t1"]
