"""A hub and 99 spokes of real agents in the simulation: idle traffic, and the cost of changes.

`SITES` and `SERVERS` in the environment set the number of datacenters, and of servers in each. Every second
spoke is a branch. The figures are counts in virtual time, so they need no quiet machine. They are totals of
both directions on a spoke's link, without Envoy's health checks, which the topic `relay` measures.
"""

import os
import sys
import time
from collections.abc import Iterator

from bench.sites.figure import Figure
from proconsul.diagnostics.sites.own_site import WAIT_S
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.many_sites import HUB, add_hub, add_sites, mean_usage
from tests.support.simulation.record_costs import measured, record_of
from tests.support.simulation.wan_meter import WanMeter

SETTLE_S = 140
"""Within this time, unused connections close, and gossip declares absent servers failed."""
IDLE_S = 300
"""Each blocking query of replication returns once in this time."""
SCRAPE_S = 15
CHANGE_S = 20
OFF_S = 60


class _Run:
    def __init__(self, federation: Federation, meter: WanMeter, sites: int, servers: int) -> None:
        self._federation = federation
        self._meter = meter
        self._sites = sites
        self._servers = servers
        self._spokes = [f"dc{number}" for number in range(2, sites + 1)]

    def build(self) -> None:
        add_hub(self._federation, self._servers)
        add_sites(self._federation, self._spokes, self._spokes[1::2], self._servers)
        _report("all sites have joined")

    def _wait(self, seconds: float, *, is_scraped: bool) -> None:
        until = self._federation.now + seconds
        while (left_s := until - self._federation.now) > 0.01:
            if is_scraped:
                scrape = self._federation.server().http("GET", "/v1/internal/federation/metrics")
                assert scrape.body.count(b"proconsul_site_up{") == self._sites
                assert b"} 0" not in scrape.body
            self._federation.sleep(min(SCRAPE_S, left_s))

    def idle(self, situation: str, seconds: float, *, is_scraped: bool = False) -> Iterator[Figure]:
        self._wait(SETTLE_S, is_scraped=is_scraped)
        self._meter.take()
        self._wait(seconds, is_scraped=is_scraped)
        usages = self._meter.take()
        for kind, names in (("full member", self._spokes[::2]), ("branch", self._spokes[1::2])):
            connections, sizes = mean_usage(usages, names, seconds)
            _report(f"{kind}, B/s: { {name: round(size) for name, size in sizes.items()} }")
            rate = sum(connections.values())
            kilobytes = sum(sizes.values()) / 1000
            worst = max(usages[name].bytes.total() for name in names) / seconds / 1000
            yield Figure(
                f"The servers of an idle {kind}, {situation}",
                f"{rate:.3f} connections/s, {kilobytes:.2f} kB/s (at most {worst:.2f})",
                "Under 0.8 connections/s and 1.8 kB/s, which leaves the rest to Envoy's checks",
                rate < 0.8 and worst < 1.8,
            )

    def changes(self) -> Iterator[Figure]:
        federation = self._federation
        with measured() as costs:
            federation.add(HUB, "client", "client")
            federation.sleep(5)
        each = costs.exchanges.total() / self._sites
        members = (record_of(federation.server(name)) for name in self._spokes[::2])
        has_spread = all(record.members(HUB, "client") for record in members)
        work = f"One machine enrols, with {self._sites} simulated datacenters"
        yield Figure(
            work, f"{each:.1f} exchanges for each datacenter", "At most 3", has_spread and each <= 3
        )
        yield self._aftermath("that enrolment")
        federation.server(self._spokes[0]).move_gateway()
        yield self._aftermath("a gateway moves")
        add_sites(federation, [f"dc{self._sites + 1}"])
        yield self._aftermath("a full member joins")

    def power_off_a_tenth(self) -> None:
        for _ in range(max(1, self._sites // 10)):
            for machine in self._federation.of(self._spokes.pop()):
                machine.power_off()

    def _aftermath(self, event: str) -> Figure:
        self._federation.sleep(CHANGE_S)
        connections, sizes = mean_usage(self._meter.take(), self._spokes[1:])
        _report(f"{event}, B: { {name: round(size) for name, size in sizes.items()} }")
        return Figure(
            f"All traffic of another spoke until {CHANGE_S} s after {event}",
            f"{sum(connections.values()):.1f} connections, {sum(sizes.values()) / 1000:.0f} kB",
        )


def measure() -> Iterator[Figure]:
    """Yields the figures of one federation."""
    sites = int(os.environ.get("SITES", "100"))
    servers = int(os.environ.get("SERVERS", "1"))
    with simulate() as federation, WanMeter(federation.network).installed() as meter:
        run = _Run(federation, meter, sites, servers)
        run.build()
        yield from run.idle(f"with {sites} simulated datacenters", IDLE_S)
        yield from run.idle("while the hub is scraped", WAIT_S, is_scraped=True)
        yield from run.changes()
        run.power_off_a_tenth()
        yield from run.idle("while a tenth of them are off", OFF_S)
        assert not federation.journal.crashes, federation.journal.crashes[0]


def _report(progress: str) -> None:
    sys.stderr.write(f"{time.process_time():5.0f} CPU s: {progress}\n")
