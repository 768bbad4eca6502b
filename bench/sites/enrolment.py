"""Counts the exchanges of the membership record that one enrolment causes in a simulated full mesh."""

from collections.abc import Iterator

from bench.sites.figure import Figure
from tests.support.simulation.federation import simulate
from tests.support.simulation.record_costs import enrol

SIZES = 4, 8, 12


def measure() -> Iterator[Figure]:
    """Yields one figure for each number of datacenters."""
    with simulate() as federation:
        for count in range(1, max(SIZES) + 1):
            federation.add(f"dc{count}", f"s{count}", "server,gateway")
            if count in SIZES:
                federation.sleep(15)
                costs = enrol(federation, "dc1")
                exchanges = costs.exchanges.total() - costs.heartbeats.total()
                yield Figure(
                    f"One machine enrols, with {count} datacenters",
                    f"{exchanges} exchanges, {costs.dials.total()} new connections",
                    "At most 3 for each datacenter",
                    exchanges <= 3 * count,
                )
