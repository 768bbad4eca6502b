"""`Status.Findings`: the report of this server's datacenter. Any server makes it, also without a leader.

It computes a report only on request, although the history requests one all the time. It sends nothing to
other datacenters unless there is a fault.

A report has the site's own findings, its services without a healthy instance, the names that it serves, and
the calls that it cannot serve itself. Only servers of full members may ask for it. The server looks at its
catalog every 2 s, and at its servers and machines every 30 s. Both pauses grow with the site.

While the catalog keeps changing, a followed server spends at most 0.5% of a core on summaries, after a first
3 s. If one summary takes 0.5 s, an outage may be seen 100 s late, or be missed.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from copy import replace

from proconsul.agent.certificates import CertificateWatch, agent_certificate, mesh_certificates
from proconsul.diagnostics.overview.server_findings import low_disk, missed_snapshots
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.diagnostics.sites.summary import SiteSummary
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.catalog import cause_in_site, cause_named, received_finding
from proconsul.domain.diagnosis.causes import alerts, health, routes
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.diagnosis.local_faults import FAULTS_TAG, announced_faults
from proconsul.domain.diagnosis.site_report import (
    BRANCH_LIMITS,
    MEMBER_LIMITS,
    SiteReport,
    SiteReportRequest,
    concerned_site,
)
from proconsul.domain.federation.remedies import investigate
from proconsul.federation.status.documents import disk_of
from proconsul.federation.status.faults import clock_skew
from proconsul.federation.status.health.roll_call import JOINING_S
from proconsul.gossip.core.serf import MemberStatus
from proconsul.rpc import methods
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import gather_in_order, run_concurrently
from proconsul.runtime.single_flight import SingleFlight
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import plain_name
from proconsul.util.throttle import TokenBucket

WAIT_S = 900.0
"""How long a call blocks while nothing changes."""
LOOK_S = 2.0
"""How often a blocked call checks for a change."""
CPU_SHARE_MAX = 0.05
"""The share of a core that summaries may use. So large changes are summarised less often."""
FOLLOWED_MS_PER_S = 5
"""The processor time for summaries that only followers wait for. It is half a percent of a core."""
FOLLOWED_BURST_MS = 3000
"""The processor time that may be spent without delay after a quiet time, so rare changes show promptly."""
INSPECTION_S = 30.0
MACHINES_PER_S_MAX = 2.0
"""An inspection costs each machine a TLS handshake, so a large datacenter is inspected less often."""
SERVER_S = 5.0
UPKEEP_S = 1.0
"""The wait for the other servers in a report without an inspection, whose reader waits only briefly."""


class OwnSite:
    """Makes the report of this datacenter. Concurrent callers share one summary and one inspection."""

    def __init__(self, parts: SiteParts) -> None:
        context = parts.context
        self._parts = parts
        self._context = context
        self._clock = asyncio.get_running_loop().time
        # The agent's own watch has the gauges.
        self._certificates = CertificateWatch(
            Metrics(), settings=context.config.telemetry.certificate
        )
        self._certificates.uses += agent_certificate(parts.tls)
        self._certificates.uses += mesh_certificates(
            context.config.identity, context.store.connect, lambda: context.is_branch
        )
        self._services = SingleFlight.of_task("site-services", self._summarise, context.spawn, 0.0)
        self._budget = TokenBucket(FOLLOWED_MS_PER_S, FOLLOWED_BURST_MS)
        self._summary = SiteSummary(context)
        self._health = SingleFlight.of_task("site-health", self._inspect, context.spawn, 0.0)
        self._inspected_leader: object = None
        self._joining_until_s: dict[str, float] = {}
        """For each machine that was joining at the last inspection: its deadline, as a Unix time."""
        self._sends_alerts: dict[str, bool] = {}
        """What each other server has last said about its settings."""
        self._site_upkeep = SingleFlight.of_task(
            "site-upkeep", self._upkeep_of_servers, context.spawn, 0.0
        )

    async def respond(self, request: SiteReportRequest) -> SiteReport:
        """Serves a remote request like `report`.

        Raises `PermissionDeniedError` if ACLs are enabled, but callers need not prove that they are servers.
        """
        config = self._context.config
        if request.only_server:
            found = await (self._upkeep() if request.only_services else self._of_this_server())
            rows = tuple(map(FindingRow.of, found))
            return SiteReport(findings=rows, sends_alerts=config.alerts.is_enabled, weakened=())
        config.require_proven_callers()
        return await self.report(request)

    async def report(self, request: SiteReportRequest) -> SiteReport:
        """Returns the report once its index differs from the request's, or else after `WAIT_S` seconds."""
        asked_at = self._clock()
        deadline = asked_at + WAIT_S
        known = None
        report = SiteReport()
        while True:
            limits = BRANCH_LIMITS if self._context.is_branch else MEMBER_LIMITS
            whole = await self._current(request, asked_at)
            if (whole, limits) != known:
                known = whole, limits
                report = whole.bounded(limits, self._context.datacenter).indexed()
            if report.index != request.min_query_index or self._clock() >= deadline:
                return report
            await next_poll(LOOK_S)

    async def _current(self, request: SiteReportRequest, asked_at: float) -> SiteReport:
        context = self._context
        findings = await (self._site_upkeep if request.only_services else self._findings(request))
        findings = (*self._clock_skew(request, asked_at), *findings)
        leader = self._parts.routes.leader()
        services = await self._current_services(request)
        return replace(
            services,
            weakened=services.weakened or (),
            findings=tuple(row for row in findings if not self._is_of_other_site(row)),
            about_others=tuple(filter(self._is_of_other_site, findings)),
            default_allow=context.config.acl.allows_by_default,
            leader=leader.node if leader else "",
        )

    def _clock_skew(self, request: SiteReportRequest, asked_at: float) -> Iterator[FindingRow]:
        """If all clocks of a site are wrong, only the comparison with its follower shows that."""
        context = self._context
        node = context.config.identity.node_name
        ahead_s = context.unix_ns() / 1e9 - (request.unix_s + self._clock() - asked_at)
        skew = clock_skew(request.follower, (context.datacenter, node), ahead_s)
        if request.unix_s and skew:
            yield replace(FindingRow.of(skew), node=node)

    def _is_of_other_site(self, row: FindingRow) -> bool:
        return row.datacenter not in ("", self._context.datacenter)

    async def _findings(self, request: SiteReportRequest) -> tuple[FindingRow, ...]:
        """Returns the result of a recent inspection, or a finding that says why there is none.

        A blocked call reuses the last inspection until it is too old, the leader changes, or a new machine
        has failed to join in time. An inspection may hang, for example on a dead disk. The report then says
        so, and does not repeat the last result.
        """
        machines = self._parts.network.gossip.lan.member_count()
        interval_s = max(INSPECTION_S, machines / MACHINES_PER_S_MAX)
        now_s = self._context.unix_ns() / 1e9
        may_reuse = (
            request.min_query_index
            and self._inspected_leader == self._parts.routes.leader()
            and all(now_s < until_s for until_s in self._still_joining().values())
        )
        self._health.fresh_s = interval_s if may_reuse else 0.0
        try:
            async with asyncio.timeout(SERVER_S + 1):
                rows = await self._health
        except (ProconsulError, TimeoutError) as error:
            reason = f"the inspection of its servers has failed: {str(error) or 'timeout'}"
            finding = health.UNCHECKED.found(reason, datacenter=self._context.datacenter)
            return (FindingRow.of(finding),)
        joining = self._still_joining()
        return tuple(
            row for row in rows if row.cause != health.MACHINE_JOINING.code or row.node in joining
        )

    def _still_joining(self) -> dict[str, float]:
        """Returns `_joining_until_s` without the machines that are alive in gossip by now."""
        if not self._joining_until_s:
            return {}
        members = self._parts.network.gossip.lan.members()
        alive = {row.name.lower() for row in members if row.status is MemberStatus.ALIVE}
        return {node: at_s for node, at_s in self._joining_until_s.items() if node not in alive}

    async def _current_services(self, request: SiteReportRequest) -> SiteReport:
        """A server without a leader may have an old or empty catalog, so nothing counts as missing there."""
        may_summarise = not request.min_query_index or self._budget.take(self._clock(), 0)
        if may_summarise and not self._summary.is_current(self._datacenters()):
            await self._services
        if self._parts.routes.heard_from_leader():
            return self._summary.report
        return replace(self._summary.report, serving=None)

    def _datacenters(self) -> set[str]:
        return {*self._parts.network.router.datacenters()}

    async def _summarise(self) -> None:
        """Updates the summary of the services, and accounts for its cost."""
        started = self._clock()
        await self._summary.refresh(self._datacenters())
        spent_s = self._clock() - started
        self._budget.overdraw(self._clock(), round(spent_s * 1000))
        pause_s = spent_s / CPU_SHARE_MAX
        self._services.fresh_s = pause_s if pause_s > LOOK_S else 0.0

    async def _inspect(self) -> tuple[FindingRow, ...]:
        """Returns the findings of all servers, the most urgent first."""
        parts = self._parts
        self._inspected_leader = parts.routes.leader()
        calls = map(self._of_server, self._other_servers())
        own, others = await gather_in_order(
            self._of_this_server(), run_concurrently("servers", calls)
        )
        found: list[Finding] = [*own, *(finding for theirs in others for finding in theirs)]
        found += self._servers_without_alerts()
        if parts.routes.leader() is None:
            found.append(routes.NO_LEADER.found(datacenter=self._context.datacenter))
        joining = {row.node for row in found if row.cause is health.MACHINE_JOINING}
        listed = self._context.membership.current.members(self._context.datacenter)
        self._joining_until_s = {
            row.node: row.enrolled_s + JOINING_S for row in listed if row.node in joining
        }
        distinct = {(row.cause, row.node, row.reason): row for row in found}
        return tuple(
            map(FindingRow.of, sorted(distinct.values(), key=lambda row: row.severity.rank))
        )

    async def _upkeep_of_servers(self) -> tuple[FindingRow, ...]:
        """Leaves out the servers that do not respond in time, because the reader's probes report them."""

        async def of_server(node: str) -> list[Finding]:
            is_own = node == self._context.config.identity.node_name
            with suppress(TimeoutError):
                async with asyncio.timeout(UPKEEP_S):
                    return await (
                        self._upkeep() if is_own else self._of_server(node, only_upkeep=True)
                    )
            return []

        nodes = self._context.config.identity.node_name, *self._other_servers()
        results = await run_concurrently("servers", map(of_server, nodes))
        results.append(self._servers_without_alerts())
        rows = (FindingRow.of(finding) for found in results for finding in found)
        return tuple(row for row in rows if cause_named(row.cause).is_upkeep)

    def _servers_without_alerts(self) -> list[Finding]:
        """Any voter of the primary may come to lead, so all of them need the settings if one has them."""
        config = self._context.config
        voters = {peer.node for peer in self._parts.views.peers().servers or () if peer.voter}
        sends = self._sends_alerts | {config.identity.node_name: config.alerts.is_enabled}
        sends = {node: sends[node] for node in sorted(voters & sends.keys())}
        if not (config.identity.is_primary and any(sends.values())):
            return []
        return [
            alerts.UNCONFIGURED.found(
                f"the server {node} has no receivers, so it sends no alerts while it leads",
                datacenter=self._context.datacenter,
                node=node,
            )
            for node, has_receivers in sends.items()
            if not has_receivers
        ]

    def _other_servers(self) -> list[str]:
        nodes = {peer.node for peer in self._parts.views.peers().servers or ()}
        return sorted(nodes - {self._context.config.identity.node_name})

    async def _of_server(self, node: str, *, only_upkeep: bool = False) -> list[Finding]:
        here = self._context.datacenter
        known = (row for row in self._parts.network.router.servers(here) if row.node == node)
        reason = f"the server {node} does not respond"
        if server := next(known, None):
            if not server.has(methods.STATUS_FINDINGS.capability):
                reason = f"the server {node} runs {server.release.label}, and does not report on its health"
                remedy = investigate("upgrade or replace {node}", node=node)
                return [health.UNCHECKED.found(reason, datacenter=here, node=node, remedy=remedy)]
            body = encode(SiteReportRequest(only_server=True, only_services=only_upkeep))
            try:
                response = await self._parts.routes.send(
                    server.destination, methods.STATUS_FINDINGS.name, body, self._clock() + SERVER_S
                )
                report = decode(response, SiteReport)
                self._sends_alerts[node] = report.sends_alerts is True
                return [received(row, row.datacenter or here) for row in report.findings]
            except (ProconsulError, TimeoutError) as error:
                reason += f": {str(error) or 'timeout'}"
        return [routes.SERVER_UNREACHABLE.found(reason, datacenter=here, node=node)]

    async def _of_this_server(self) -> list[Finding]:
        parts = self._parts
        context = self._context
        here = context.datacenter
        inspection = await parts.reporter.inspection(is_quiet=False)
        found = list(inspection.found())
        named = {finding.datacenter for finding in found} - {""}
        primary = context.config.identity.primary_datacenter
        found = [
            replace(row, datacenter=concerned_site(row.datacenter, here, primary, named))
            for row in found
        ]
        found += await self._upkeep()
        found += self._detours()
        if context.is_leader:
            peering = await parts.peering.report("", EVERYTHING)
            found += (finding for peer in peering.peers for finding in peer.findings())
            # These keep their peer as well, because it decides who may read them.
            found += (received(row, here) for row in peering.problems)
        return found

    async def _upkeep(self) -> list[Finding]:
        """Returns the findings about this server's disk, certificates and snapshots. It sends nothing.

        The leader adds the faults that the machines announce.
        """
        context = self._context
        here = context.datacenter
        node = context.config.identity.node_name
        found = list(low_disk(await disk_of(context), here, node))
        await self._certificates.look()
        problems = (row.problem for row in self._certificates.report() if row.problem)
        found += (replace(received(problem, here), node=node) for problem in problems)
        if context.is_leader:
            snapshots = self._parts.snapshots
            if (report := snapshots.report()) and (
                report.failures or not snapshots.is_catching_up()
            ):
                found += missed_snapshots(report)
            for member in self._parts.network.gossip.lan.members():
                if (tag := member.tags.get(FAULTS_TAG)) and member.status is MemberStatus.ALIVE:
                    found += announced_faults(here, plain_name(member.name), tag)
        return found

    def _detours(self) -> Iterator[Finding]:
        for name in sorted(self._parts.detoured):
            yield routes.DETOUR.found(
                f"calls to {name} take a detour through a relay",
                remedy=investigate(
                    "repair the link from {here} to {name}",
                    here=self._context.datacenter,
                    name=name,
                ),
            )


def received(row: FindingRow, site: str) -> Finding:
    """Returns the finding of a row in a site's report."""
    cause = cause_in_site(row.cause, row.kind)
    peer = row.name if row.kind == "peer" else ""
    return replace(received_finding(row, site), cause=cause, peer=peer)
