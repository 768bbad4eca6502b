"""Keeps the matrix of one token current for as long as requests wait for it.

There is no loop in the background: the waiting requests start the requests that are due. Each datacenter
is asked on its own, so that a silent one does not delay the others.

Each datacenter is asked every 2 s, but on average at most four in a second. A server shares one round of
probes among all agents and tokens. It connects only to servers and gateways that it already knows: a request
can select them by name, but cannot give an address.
"""

import asyncio
import time
from collections.abc import Callable
from copy import replace
from functools import partial

from proconsul.diagnostics.client import SiteClient
from proconsul.diagnostics.overview.findings import Freshness
from proconsul.diagnostics.overview.matrix import PENDING, Matrix, Observation, compose
from proconsul.domain.diagnosis.causes import requests
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation.history import within_limits
from proconsul.domain.federation.remedies import look_there
from proconsul.federation.status.coverage import Coverage, report_timeout_s
from proconsul.federation.status.reports import NO_PROBES, ProbeSummary
from proconsul.runtime.single_flight import SingleFlight, Spawn

REFRESH_S = 2.0
"""The pause between the response of a datacenter and the next request."""
POLLS_PER_S_MAX = 4
"""Each report probes the relays with new connections, so a large federation is polled less often."""
STARTS_PER_S_MAX = 16
"""Spreads the requests that are due together, as for the first picture."""
COMPOSED_PER_S_MAX = 200
"""Limits the datacenters that are evaluated each second, by reusing a large matrix for longer."""
TICK_S = 0.25
"""How long a new matrix waits for responses, and how long it is reused."""
FOLLOWING_S = 10.0
"""A client that returns within this time with the current index keeps its picture while it is refreshed."""
COMPLETE_S = 20.0
COMPLETE_S_MAX = 55.0
"""The same for a large federation. Clients give up after a minute."""
WAIT_S_MAX = 60.0


class LiveMatrix:
    """`omitted` counts the datacenters above the limit. `wall` returns Unix seconds."""

    def __init__(
        self,
        client: SiteClient,
        spawn: Spawn,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._client = client
        self._spawn = spawn
        self._wall = wall
        self._observations: dict[str, Observation] = {}
        self._polls: dict[str, SingleFlight[None]] = {}
        """Has the same keys as `_observations`, and always the agent's own datacenter."""
        self._listing = SingleFlight.of_task("matrix-datacenters", self._list, spawn, REFRESH_S)
        self._starts = asyncio.Semaphore(STARTS_PER_S_MAX)
        self._listed: list[str] = []
        self._last_seen: dict[str, float] = {}
        self._matrix = SingleFlight.of_task("matrix", self._compose, spawn, TICK_S)
        self._composed_at = 0.0
        self._index = self._fingerprint = self.omitted = 0

    async def get(self, seen_index: int, wait_s: float) -> tuple[int, Matrix]:
        """Returns index and matrix once the index differs from `seen_index`.

        If `seen_index` is 0, it waits until no view is pending instead.
        """
        clock = asyncio.get_running_loop().time
        started = clock()
        if seen_index and seen_index == self._index and clock() - self._composed_at < FOLLOWING_S:
            self._composed_at = clock()
        while True:
            index, matrix = await self._matrix
            complete_s = min(max(COMPLETE_S, report_timeout_s(len(self._polls))), COMPLETE_S_MAX)
            deadline = started + (
                min(wait_s or WAIT_S_MAX, WAIT_S_MAX) if seen_index else complete_s
            )
            is_complete = all(row.view is not Freshness.PENDING for row in matrix.datacenters)
            if (index != seen_index if seen_index else is_complete) or clock() >= deadline:
                return index, matrix
            await asyncio.sleep(min(TICK_S, deadline - clock()))

    async def _compose(self) -> tuple[int, Matrix]:
        clock = asyncio.get_running_loop().time
        if clock() - self._composed_at > REFRESH_S:  # nobody has looked, so all data are old
            for name, last in self._observations.items():
                is_old = (
                    not 0 <= self._wall() - last.seen_at <= REFRESH_S
                )  # The clock may be set back.
                if is_old and not self._polls[name].start().done():
                    self._observations[name] = replace(
                        last, view=Freshness.PENDING, problem=PENDING
                    )
        await asyncio.wait([self._listing.start()], timeout=TICK_S)
        self._follow_datacenters()
        self._throttle()
        await asyncio.wait([poll.start() for poll in self._polls.values()], timeout=TICK_S)
        self._follow_datacenters()  # our own probe report may have named more of them
        observations = {
            name: replace(observation, last_seen=self._last_seen.get(name, 0.0))
            for name, observation in self._observations.items()
        }
        matrix = compose(self._client.home, observations, self._wall())
        if matrix.fingerprint != self._fingerprint:
            # With the time as its base, the index still grows after the agent has restarted.
            self._index = max(self._index + 1, int(self._wall() * 1000))
        self._fingerprint = matrix.fingerprint
        self._composed_at = clock()
        return self._index, matrix

    async def _list(self) -> None:
        self._listed = (await self._client.datacenters()).value or self._listed
        if known := (await self._client.last_known()).value:
            self._last_seen = known.last_seen

    def _follow_datacenters(self) -> None:
        """Adds and removes datacenters. Our own probe report also knows those without a living server."""
        home = self._client.home
        probe_report = self._observations.get(home, Observation()).probe_report
        probed = [row.datacenter for row in probe_report.datacenters] if probe_report else []
        names = [home, *sorted({*self._listed, *probed, *self._last_seen} - {home})]
        wanted = set(within_limits(names, set(self._own_status().branches)))
        self.omitted = len(names) - len(wanted)
        for name in self._polls.keys() - wanted:
            del self._polls[name], self._observations[name]
        for name in sorted(wanted - self._polls.keys()):
            self._observations[name] = Observation()
            poll = partial(self._poll, name)
            self._polls[name] = SingleFlight.of_task(f"matrix-{name}", poll, self._spawn, REFRESH_S)

    def _own_status(self) -> ProbeSummary:
        own = self._observations.get(self._client.home, Observation()).probe_report
        return own or NO_PROBES

    def _throttle(self) -> None:
        """Sets the pauses. Our own report notices outages, and which datacenters have returned."""
        total = len(self._polls)
        self._matrix.fresh_s = max(TICK_S, min(total / COMPOSED_PER_S_MAX, REFRESH_S / 2))
        reached = {row.datacenter for row in self._own_status().datacenters if row.reachable}
        for name, poll in self._polls.items():
            has_returned = (
                name in reached and self._observations[name].view is Freshness.UNREACHABLE
            )
            is_urgent = name == self._client.home or has_returned
            poll.fresh_s = REFRESH_S if is_urgent else max(REFRESH_S, total / POLLS_PER_S_MAX)

    async def _poll(self, name: str) -> None:
        is_own = name == self._client.home
        if not is_own and self._client.home in self._own_status().branches:
            finding = requests.CANNOT_PROBE.found(
                f"A branch gets no reports of {name}.", remedy=look_there(name)
            )
            if name in self._observations:
                self._observations[name] = Observation(Freshness.LIMITED, FindingRow.of(finding))
            return
        if not is_own:
            # The slot returns after a fixed time, so that a silent datacenter delays no other.
            await self._starts.acquire()
            asyncio.get_running_loop().call_later(1.0, self._starts.release)
        peers = await self._client.peers(name)
        is_spoke = not is_own and name in self._own_status().spokes
        timeout_s = report_timeout_s(1 if is_spoke else len(self._polls)) + 2
        coverage = Coverage(neighbours_only=not is_own)
        probe_report = await self._client.best_probe_report(name, peers, coverage, timeout_s)
        if name not in self._observations:
            return
        view = Freshness.after(probe_report.problem) if probe_report.problem else Freshness.LIVE
        if view is Freshness.UNREACHABLE:
            observation = replace(self._observations[name], view=view, problem=probe_report.problem)
        elif view is Freshness.DENIED:
            observation = Observation(view, probe_report.problem)
        else:
            observation = Observation(
                view, probe_report.problem, probe_report.value, peers.value or [], self._wall()
            )
        self._observations[name] = observation
