"""`Federation.Findings`: combines the reports of the sites into the findings that one token may see."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from proconsul.diagnostics.sites.outages import Outage, find_outages
from proconsul.diagnostics.sites.own_site import OwnSite, received
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.diagnostics.sites.watch import NoReport, SiteWatch
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.domain.diagnosis.site_report import (
    FindingsReport,
    FindingsRequest,
    SiteFindings,
    SiteReport,
)
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.domain.federation.remedies import investigate, look_there
from proconsul.federation.status.coverage import neighbours
from proconsul.federation.status.health.outdated import outdated_site
from proconsul.federation.status.silence import switched_off
from proconsul.runtime.workers import compute
from proconsul.util.clock import rfc3339
from proconsul.util.errors import ProconsulError


class SiteCollector:
    """One server's view of the sites with which it has links. The primary and relays have links with all."""

    def __init__(self, parts: SiteParts) -> None:
        self._parts = parts
        self._context = parts.context
        self.own = OwnSite(parts)
        self.watch = SiteWatch(parts, self.own)

    async def findings(self, request: FindingsRequest, authorizer: Authorizer) -> FindingsReport:
        """Returns the findings of the requested sites, without the names that the token may not read.

        Raises `NoPathToDatacenterError` if the named site is unknown, or not visible from a branch.
        """
        context = self._context
        known = self._known()
        primary = context.config.identity.primary_datacenter
        results = await self._read_reports(request, known)
        shown = [request.site] if request.site else sorted(results)
        reports = {name: row for name, row in results.items() if isinstance(row, SiteReport)}
        silent = {name for name, row in results.items() if row == NoReport()}
        is_branch = context.is_branch  # It does not know all datacenters.
        outages = await compute(find_outages, reports, lambda n: is_branch or n in known, silent)
        outages = [outage for outage in outages if outage.site in shown]
        may_read = await self._service_reader(request.token, authorizer, outages, reports)
        lags = {row.datacenter: [row] for row in reports.get(primary, SiteReport()).lagging}
        found: dict[str, list[Finding]] = {name: [] for name in shown}
        for name in shown:
            if isinstance(result := results[name], NoReport):
                found[name].append(self._absence(name, result))
            elif not request.only_services:
                rows = *result.findings, *lags.get(name, ())
                found[name] += (self._own_finding(row, name, authorizer) for row in rows)
        for outage in outages:
            found[outage.site].append(outage.finding(may_read))
        last_seen = self._parts.recorder.last_seen
        sites = (
            _site(name, found[name], name in reports, last_seen.get(name, 0.0)) for name in shown
        )
        return FindingsReport(context.datacenter, await compute(tuple, sites))

    async def _read_reports(
        self, request: FindingsRequest, known: set[str]
    ) -> dict[str, SiteReport | NoReport]:
        """Reads all linked sites even for one named site, since they may call it or take over its calls."""
        context = self._context
        primary = context.config.identity.primary_datacenter
        visible = {context.datacenter} if context.is_branch else known
        if request.site and request.site not in visible:
            raise NoPathToDatacenterError
        linked = neighbours(context.membership.roles.topology, context.datacenter, primary, visible)
        names = sorted({*linked, request.site} - {""})
        if request.follow:
            return await self.watch.latest(names)
        # Only the primary knows whose shared keys lag.
        in_full = (request.site, primary) if request.site else names
        return await self.watch.read_once(names, () if request.only_services else in_full)

    def _known(self) -> set[str]:
        """Returns all datacenters, also those that are listed but have never connected."""
        record = self._context.membership.current
        listed = {row.datacenter for row in record.members()}
        return {self._context.datacenter, *self._parts.recorder.datacenters(), *listed}

    async def _service_reader(
        self,
        token: str,
        authorizer: Authorizer,
        outages: Sequence[Outage],
        reports: Mapping[str, SiteReport],
    ) -> Callable[[str, str], bool]:
        """Returns whether the token may read a service in a site, as that site would decide it."""
        authorizers = {self._context.datacenter: authorizer}
        sites = {name for outage in outages for name in (outage.site, outage.caller_site)}
        for name in sorted(sites & reports.keys() - authorizers.keys()):
            with suppress(ProconsulError):
                authorizers[name] = await self._parts.tokens.resolve_in(
                    name, token, default_allow=reports[name].default_allow
                )
        return lambda site, service: site in authorizers and authorizers[site].service_read(service)

    def _own_finding(self, row: FindingRow, site: str, authorizer: Authorizer) -> Finding:
        """Prefixes the machines in a remedy with their site, since many sites use the same names."""
        finding = received(row, site)
        if finding.peer and not authorizer.peering_read():
            remedy = investigate('ask again with a token that has peering = "read"')
            return replace(finding, peer="", reason=finding.cause.description, remedy=remedy)
        if site == self._context.datacenter:
            return finding
        steps = (
            replace(step, nodes=tuple(f"{step.datacenter or site}/{node}" for node in step.nodes))
            for step in finding.remedy
        )
        return replace(finding, remedy=tuple(steps))

    def _absence(self, name: str, result: NoReport) -> Finding:
        context = self._context
        if result.is_outdated:
            return outdated_site(name)
        if result.runs_consul:
            reason = f"{name} runs Consul, which does not report its findings"
            return health.SITE_UNREPORTED.found(reason, datacenter=name)
        if result.error:
            reason = f"{name} did not report its findings: {result.error}"
            return health.SITE_UNREPORTED.found(reason, datacenter=name, remedy=look_there(name))
        if obstacle := self._parts.reporter.obstacle(name):
            return obstacle
        roles = context.membership.roles
        if name in roles.often_offline:
            return routes.OFFLINE.found(
                f"{name} is offline, which is declared to be normal", datacenter=name
            )
        if (seen_s := self._parts.reporter.silent_since(name)) is not None:
            nodes = [row.node for row in context.membership.current.members(name)]
            return replace(switched_off(name, nodes, seen_s), datacenter=name)
        remedy = investigate("run `proconsul federation status`, which finds the hop that fails")
        return routes.SITE_SILENT.found(f"{name} does not respond", datacenter=name, remedy=remedy)


def _site(name: str, findings: Sequence[Finding], reports: bool, seen_s: float) -> SiteFindings:
    rows = tuple(FindingRow.of(ranked.finding) for ranked in root_causes_first(findings))
    worst = min((row.severity for row in findings), key=lambda each: each.rank, default=None)
    return SiteFindings(name, reports, worst, rows, None if reports else rfc3339(seen_s))
