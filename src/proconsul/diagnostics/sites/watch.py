"""Keeps the latest report of each site, by one blocking call on the connection that the pings keep open.

It follows the sites only while requests or the history ask for that. A site whose link has failed is not
called, and its last report is not used.

It does not use `SiteClient`. These calls go from server to server without a token, and must choose their
connection. A failure is no finding yet, because the collector first probes the route.

A call returns when the site's report changes, or after 15 minutes. The primary's leader always follows the
sites, and another server for ten minutes after a scrape. Commands read them once.
"""

import asyncio
from collections.abc import Collection
from typing import NamedTuple

from proconsul.diagnostics.sites.history.recording import CLOCK_STEP_S_MAX
from proconsul.diagnostics.sites.own_site import WAIT_S, OwnSite
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.site_report import SiteReport, SiteReportRequest
from proconsul.domain.errors import DomainError, UnknownMethodError
from proconsul.federation.status.health.outdated import with_outdated_site
from proconsul.rpc import methods
from proconsul.rpc.routing.cross_dc import CROSS_DC_SERVERS_MAX
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.runtime.wakeup import Signal
from proconsul.util.errors import ProconsulError, RemoteError

FOLLOW_S = 600.0
"""How long a site is followed after the last request. It is twice the longest sensible scrape interval."""
SERVICES_S = 3.0
"""The time for a report with `only_services`."""
REPORT_S = 8.0
"""The time for a first report, which includes a roll call."""
PAUSE_S = 2.0
"""The least time between two reports of one site."""
RETRY_S_MAX = 60.0
"""The longest pause after failures. So an upgraded site counts as outdated for at most this long."""
REVIEW_S = 15.0
"""How often the tasks of sites that nobody wants any more are stopped."""


class NoReport(NamedTuple):
    """The reason why a site has no report. Without any field, the site does not respond."""

    error: str = ""
    runs_consul: bool = False
    is_outdated: bool = False


class SiteWatch:
    """Reads the reports of sites, once or continuously. `latest` needs `run` to be running."""

    def __init__(self, parts: SiteParts, own: OwnSite) -> None:
        self._parts = parts
        self._own = own
        self._clock = asyncio.get_running_loop().time
        self._wanted_at: dict[str, float] = {}
        self._latest: dict[str, SiteReport | NoReport] = {}
        self._wanted = Signal()
        self._arrived = Signal()

    async def read_once(
        self, names: Collection[str], in_full: Collection[str]
    ) -> dict[str, SiteReport | NoReport]:
        """Queries the sites concurrently. Those that are not `in_full` report only services and upkeep."""
        calls = (
            self._read(name, SiteReportRequest(only_services=name not in in_full)) for name in names
        )
        return dict(zip(names, await run_concurrently("sites", calls), strict=True))

    async def latest(self, names: Collection[str]) -> dict[str, SiteReport | NoReport]:
        """Returns the reports from memory. It waits only for sites that were not followed yet."""
        self._wanted_at |= dict.fromkeys(names, self._clock())
        deadline = self._clock() + REPORT_S
        if not self._latest.keys() >= set(names):
            self._wanted.fire()
        while not self._latest.keys() >= set(names) and self._clock() < deadline:
            await self._arrived.wait(deadline - self._clock())
        silent = self._parts.recorder.silent()
        return {
            name: NoReport() if name in silent else self._latest.get(name, NoReport())
            for name in names
        }

    async def run(self) -> None:
        """Keeps one task for each wanted site until it is cancelled."""
        tasks: dict[str, asyncio.Task[None]] = {}
        self._latest.clear()
        offset_s = self._clock_offset_s()
        async with TaskScope("sites") as scope:
            while True:
                # The waiting calls carry our time, so they are repeated after a step of our clock.
                if has_stepped := abs(self._clock_offset_s() - offset_s) > CLOCK_STEP_S_MAX:
                    offset_s = self._clock_offset_s()
                since = self._clock() - FOLLOW_S
                self._wanted_at = {name: at for name, at in self._wanted_at.items() if at > since}
                for name, task in list(tasks.items()):
                    if name not in self._wanted_at or task.done() or has_stepped:
                        tasks.pop(name).cancel()
                        self._latest.pop(name, None)
                for name in self._wanted_at.keys() - tasks.keys():
                    tasks[name] = scope.spawn(name, self._follow(name))
                await self._wanted.wait(REVIEW_S if tasks else None)

    async def _follow(self, name: str) -> None:
        retries = Backoff(PAUSE_S, RETRY_S_MAX)
        index = 0
        try:
            while True:
                result = await self._read(name, self._following(name, index))
                if index and isinstance(result, NoReport):
                    # Perhaps only the connection has ended, so try again without blocking.
                    result = await self._read(name, self._following(name, 0))
                self._latest[name] = result
                self._arrived.fire()
                if isinstance(result, SiteReport):
                    index = result.index or 1
                    retries.reset()
                    await asyncio.sleep(PAUSE_S)
                else:
                    index = 0
                    await self._pause(name, retries.fail())
        finally:
            self._latest.pop(name, None)

    def _following(self, name: str, index: int) -> SiteReportRequest:
        context = self._parts.context
        if name == context.datacenter:
            return SiteReportRequest(index)
        follower = context.datacenter, context.config.identity.node_name
        return SiteReportRequest(index, follower=follower, unix_s=context.unix_ns() / 1e9)

    def _clock_offset_s(self) -> float:
        """Returns the Unix time at which the monotonic clock was 0. It changes if our clock is set."""
        return self._parts.context.unix_ns() / 1e9 - self._clock()

    async def _pause(self, name: str, pause_s: float) -> None:
        """Waits until the next attempt is due, or until the site has been away and has returned."""
        due_at = self._clock() + pause_s
        was_silent = False
        while True:
            if name in self._parts.recorder.silent():
                was_silent = True
            elif was_silent or self._clock() >= due_at:
                return
            await asyncio.sleep(PAUSE_S)

    async def _read(self, name: str, request: SiteReportRequest) -> SiteReport | NoReport:
        parts = self._parts
        timeout_s = SERVICES_S if request.only_services else REPORT_S
        timeout_s += WAIT_S if request.min_query_index else 0
        try:
            if name == parts.context.datacenter:
                return await self._own.report(request)
            if name in parts.recorder.silent():
                return NoReport()
            if parts.routes.runs_consul(name):  # Consul would log an error for each call.
                return NoReport(runs_consul=True)
            was_branch = parts.context.membership.roles.is_branch(name)
            async with asyncio.timeout(timeout_s):
                result = await self._call(name, request, self._clock() + timeout_s)
            if parts.context.membership.roles.is_branch(name) != was_branch:
                return NoReport("it was confined during the call, whose response is unchecked")
        except UnknownMethodError:
            return NoReport(is_outdated=True)
        except (DomainError, RemoteError) as error:
            return NoReport(str(error))
        except (ProconsulError, TimeoutError) as error:
            is_own = name == parts.context.datacenter  # Our own site never counts as silent.
            return NoReport(str(error) or "timeout") if is_own else NoReport()
        return result

    async def _call(
        self, name: str, request: SiteReportRequest, deadline: float
    ) -> SiteReport | NoReport:
        """Tries several servers, unless the call blocks. Raises the last `ProconsulError`."""
        routes = self._parts.routes
        failure: ProconsulError | None = None
        for to in self._parts.servers_of(name)[:CROSS_DC_SERVERS_MAX]:
            try:
                body = await routes.send(
                    to, methods.STATUS_FINDINGS.name, encode(request), deadline
                )
                return with_outdated_site(decode(body, SiteReport), name)
            except ProconsulError as error:
                failure = error
                if request.min_query_index:
                    break
        if failure:
            raise failure
        return NoReport()
