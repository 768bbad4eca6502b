"""Finds out why sites do not respond, with the probes and the detectors of `federation status`.

So an alert, `federation status SITE` and `federation status` name the same cause for an absent site. While
all sites respond, nothing is probed.

A silent site is probed every 30 s, or every 5 minutes if it is often offline. A site that reports a possible
consequence of a broken route is probed too, but only hourly while the route works and the findings stay the
same. A spoke that neither responds nor calls has most likely lost its power or its uplink, unless its gateway
responds or a new machine tries to join it.
"""

import asyncio
import logging
import math
from collections.abc import Collection, Mapping
from contextlib import suppress

from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.diagnosis.findings import Finding
from proconsul.federation.status.coverage import Coverage
from proconsul.federation.status.probed_route import FoundBy
from proconsul.runtime.single_flight import SingleFlight
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")


class RouteProbes:
    """The last findings about the route to each site. Concurrent callers share their probes."""

    def __init__(self, parts: SiteParts) -> None:
        self._parts = parts
        self._clock = asyncio.get_running_loop().time
        self._due: set[str] = set()
        self._probed_at: dict[str, float] = {}
        self._findings: dict[str, list[Finding]] = {}
        self._round = SingleFlight.of_task("site-routes", self._probe, parts.context.spawn, 0.0)

    async def findings(
        self, fresh_s: Mapping[str, float], wait_s: float
    ) -> dict[str, list[Finding]]:
        """Returns the findings about each of these sites, whose list is empty if its route works.

        `fresh_s` has the age in seconds from which a site is probed again. If that takes longer than
        `wait_s`, the site has its previous findings, or is missing in the result.
        """
        now = self._clock()
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while due := {
                    name
                    for name, age_s in fresh_s.items()
                    if self._probed_at.get(name, -math.inf) < now - age_s
                }:
                    self._due |= due
                    await self._round
                    # A round that has just ended returns synchronously, and does not start the next one.
                    await asyncio.sleep(0)
        return {name: self._findings[name] for name in fresh_s if name in self._findings}

    def is_cleared(self, name: str) -> bool:
        """Returns True if the last probe of a site has found nothing that stops calls."""
        found = self._findings.get(name)
        return found is not None and not any(finding.severity.is_fault for finding in found)

    def forget(self, names: Collection[str]) -> None:
        """Drops the findings of these sites. Call it when their symptoms change, or an old cause stays."""
        for name in self._probed_at.keys() & names:
            del self._probed_at[name]
            self._findings.pop(name, None)

    async def _probe(self) -> None:
        names = frozenset(self._due)
        self._due.clear()
        started = self._clock()
        found: dict[str, list[Finding]] = {}
        try:
            status = await self._parts.reporter.probe(Coverage(sites=names), is_quiet=True)
        except ProconsulError as error:
            log.debug("failed to probe the routes to sites: error=%s", error)
        else:
            found = {row.datacenter: [] for row in status.datacenters}
            for finding, row in status.shown().items():
                # The sites report their health themselves, but not that maintenance stops calls.
                is_outage = finding.cause.is_planned and finding.severity.is_fault
                if row.found_by is not FoundBy.HEALTH or is_outage:
                    found[finding.datacenter].append(finding)
        self.forget(names)
        self._probed_at |= dict.fromkeys(names, started)
        self._findings |= {name: found[name] for name in names & found.keys()}
