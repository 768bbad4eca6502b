"""`Federation.Findings`: combines the reports of the sites into the findings that one token may see.

Only the primary reports about other sites, for example that their shared keys lag, or that it refuses their
new machine. Its leader remembers one refusal for each open invitation, for ten minutes.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import replace

from msgspec.structs import asdict

from proconsul.diagnostics.sites.intention_names import IntentionNames
from proconsul.diagnostics.sites.open_identities import open_identities
from proconsul.diagnostics.sites.outages import Outage, find_outages
from proconsul.diagnostics.sites.own_site import OwnSite, received
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.diagnostics.sites.route_probes import RouteProbes
from proconsul.diagnostics.sites.watch import NoReport, SiteWatch
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis.catalog import cause_named
from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.faults import own_wrong_clock
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.diagnosis.ordering import RankedFinding, ancestors, ranked_by_site
from proconsul.domain.diagnosis.site_report import (
    FindingsReport,
    FindingsRequest,
    RankedRow,
    SiteFindings,
    SiteReport,
    concerned_site,
)
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.domain.federation.remedies import investigate, look_there
from proconsul.domain.mesh.config_entries.datacenter_group import not_a_datacenter
from proconsul.federation.status.coverage import neighbours, report_timeout_s
from proconsul.federation.status.health.outdated import outdated_site
from proconsul.runtime.workers import compute
from proconsul.util.clock import rfc3339
from proconsul.util.errors import ProconsulError

ROUTE_FRESH_S = 30.0
"""How often a silent site is probed while requests follow it."""
ABSENCE_FRESH_S = 300.0
"""The same for an often-offline site, whose absence is part of an ordinary day."""
CLEARED_FRESH_S = 3600.0
"""The same for a site whose route had no fault, until its report changes. Otherwise, a till that is switched
off at night would cause a probe every 30 s, whose handshakes are expensive on a metered link."""
FOLLOWED_PROBES_S = 5.0
"""How long a request with `follow` waits for probes. Prometheus gives up after 10 s."""


class SiteCollector:
    """One server's view of the sites with which it has links. The primary and relays have links with all."""

    def __init__(self, parts: SiteParts) -> None:
        self._parts = parts
        self._context = parts.context
        self.own = OwnSite(parts)
        self.watch = SiteWatch(parts, self.own)
        self._routes = RouteProbes(parts)
        self._intention_names = IntentionNames(parts.context)
        self._symptoms: dict[str, frozenset[str] | None] = {}
        """The causes in each site's last report, or None if it was silent."""
        self._outages: tuple[object, list[Outage]] = None, []
        """The reports that were last compared, and the result."""

    async def findings(self, request: FindingsRequest, authorizer: Authorizer) -> FindingsReport:
        """Returns the findings of the requested sites, without the names that the token may not read.

        Raises `NoPathToDatacenterError` if the named site is unknown, or not visible from a branch.
        """
        known = self._parts.known_sites()
        results = await self._read_reports(request, known)
        shown = [request.site] if request.site else sorted(results)
        reports = _reports(results)
        silent = _silent(results)
        found = await self._of_sites(request, results, shown, known)
        outages = await self._find_outages(reports, known, silent)
        outages = [outage for outage in outages if outage.site in shown]
        named = {name for outage in outages for name in (outage.site, outage.caller_site)}
        named.update(name for name in shown for row in found[name] if row.cause.may_name_services)
        of_sites = await self._authorizers(request.token, authorizer, named, reports)
        for name in shown:
            found[name] = [_visible(row, authorizer, of_sites.get(name)) for row in found[name]]

        def may_read(site: str, service: str) -> bool:
            return site in of_sites and of_sites[site].service_read(service)

        for outage in outages:
            found[outage.site].append(outage.finding(may_read))
        last_seen = self._parts.recorder.last_seen
        ranked = await compute(ranked_by_site, found)
        sites = (
            _site(name, ranked[name], name in reports, last_seen.get(name, 0.0)) for name in shown
        )
        return FindingsReport(self._context.datacenter, await compute(tuple, sites))

    async def current(
        self, *, all_sites: bool
    ) -> dict[str, tuple[list[Finding], SiteReport | None]]:
        """Follows all sites or only ours, and returns their unfiltered findings and their reports.

        Unlike in a response, the outage of a service names no caller. Each finding then concerns at most one
        service, so the history can later filter it by the permission for that service alone.
        """
        known = self._parts.known_sites()
        request = FindingsRequest(follow=True)
        if all_sites:
            results = await self._read_reports(request, known)
        else:
            results = await self.watch.latest([self._context.datacenter])
        reports = _reports(results)
        found = await self._of_sites(request, results, sorted(results), known)
        silent = _silent(results) | self._parts.recorder.silent()
        for outage in await self._find_outages(reports, known, silent):
            found[outage.site].append(outage._replace(caller="").finding(lambda *_: True))
        return {name: (findings, reports.get(name)) for name, findings in found.items()}

    async def _of_sites(
        self,
        request: FindingsRequest,
        results: Mapping[str, SiteReport | NoReport],
        shown: Sequence[str],
        known: set[str],
    ) -> dict[str, list[Finding]]:
        """Returns the findings of the `shown` sites, apart from the outages of services."""
        primary = self._context.config.identity.primary_datacenter
        reports = _reports(results)
        silent = _silent(results).intersection(shown)
        routes_found = await self._probe_routes(request, silent, reports)
        found: dict[str, list[Finding]] = {name: [] for name in shown}
        for name in shown:
            result = results[name]
            of_route = routes_found.get(name, [])
            if isinstance(result, NoReport):
                found[name] += of_route or [self._absence(name, result)]
            else:
                own = [self._own_finding(row, name) for row in result.findings]
                found[name] += _merged(own, of_route)
        # A finding about a site that has never connected is shown at the primary, which has reported it.
        for row in reports.get(primary, SiteReport()).about_others:
            site = concerned_site(row.datacenter, primary, primary, known)
            if site in found:
                found[site].append(received(row, row.datacenter))
        if self._context.datacenter == primary and primary in found and known <= results.keys():
            found[primary] += await self._intention_names.findings(reports.values())
            found[primary] += await open_identities(self._context, reports.values())
        return self._with_own_clock(found, reports)

    def _with_own_clock(
        self, found: dict[str, list[Finding]], reports: Mapping[str, SiteReport]
    ) -> dict[str, list[Finding]]:
        """Each site compares its clock with ours. If most of them differ, the fault is ours."""
        node = self._context.config.identity.node_name
        skew = routes.CLOCK_SKEW
        skewed = {
            name
            for name, report in reports.items()
            for row in report.findings
            if row.cause == skew.code
        }
        ours = own_wrong_clock(
            self._context.datacenter, node, skewed=skewed, responding=reports.keys()
        )

        def placed(finding: Finding) -> Finding:
            if ours and finding.cause is skew:
                return replace(finding, fault=ours.fault, node=node, remedy=ours.remedy)
            return finding

        return {name: list(map(placed, findings)) for name, findings in found.items()}

    async def _find_outages(
        self, reports: Mapping[str, SiteReport], known: set[str], silent: set[str]
    ) -> list[Outage]:
        """Compares the reports only if they have changed, because the history calls this every 5 s."""
        is_branch = self._context.is_branch  # It does not know all datacenters.
        inputs = reports, known, silent, is_branch
        if inputs != self._outages[0]:
            found = await compute(find_outages, reports, lambda n: is_branch or n in known, silent)
            self._outages = inputs, found
        return self._outages[1]

    async def _read_reports(
        self, request: FindingsRequest, known: set[str]
    ) -> dict[str, SiteReport | NoReport]:
        """Reads all linked sites even for one named site, since they may call it or take over its calls."""
        context = self._context
        primary = context.config.identity.primary_datacenter
        visible = {context.datacenter} if context.is_branch else known
        if request.site and request.site not in visible:
            is_group = context.groups.find(request.site)
            raise not_a_datacenter(request.site) if is_group else NoPathToDatacenterError
        linked = neighbours(context.membership.roles.topology, context.datacenter, primary, visible)
        names = sorted({*linked, request.site} - {""})
        if request.follow:
            return await self.watch.latest(names)
        # The primary also has findings about other sites.
        in_full = (request.site, primary) if request.site else names
        return await self.watch.read_once(names, () if request.only_services else in_full)

    async def _probe_routes(
        self, request: FindingsRequest, silent: set[str], reports: Mapping[str, SiteReport]
    ) -> dict[str, list[Finding]]:
        """Returns the findings about the routes that may be broken, and about one that a command names.

        A route may be broken although its site reports. If only the connections that a site dials are
        dropped, it still responds to us, and reports that its replication fails. Without a probe, an alert
        would name that consequence, and `federation status` the link.
        """
        if request.only_services:
            return {}
        suspects = {name for name, report in reports.items() if _may_be_cut(report)}
        symptoms: dict[str, frozenset[str] | None] = dict.fromkeys(silent)
        for name, report in reports.items():
            symptoms[name] = frozenset(row.cause for row in report.findings)
        seen_before = symptoms.keys() & self._symptoms.keys()
        self._routes.forget(
            [name for name in seen_before if symptoms[name] != self._symptoms[name]]
        )
        self._symptoms |= symptoms
        doubtful = silent | (suspects & {request.site} if request.site else suspects)
        if not request.follow:
            names = {*doubtful, request.site} - {""}
            return await self._routes.findings(
                dict.fromkeys(names, 0.0), report_timeout_s(len(names)) + 1
            )
        fresh_s = {name: self._fresh_s(name, is_silent=name in silent) for name in doubtful}
        return await self._routes.findings(fresh_s, FOLLOWED_PROBES_S)

    def _fresh_s(self, name: str, *, is_silent: bool) -> float:
        if not is_silent:
            return CLEARED_FRESH_S if self._routes.is_cleared(name) else ROUTE_FRESH_S
        is_away = name in self._context.membership.roles.often_offline
        return ABSENCE_FRESH_S if is_away else ROUTE_FRESH_S

    async def _authorizers(
        self, token: str, authorizer: Authorizer, sites: set[str], reports: Mapping[str, SiteReport]
    ) -> dict[str, Authorizer]:
        """Returns the token's permissions in each site. A site is left out if they cannot be resolved."""
        authorizers = {self._context.datacenter: authorizer}
        for name in sorted(sites & reports.keys() - authorizers.keys()):
            with suppress(ProconsulError):
                authorizers[name] = await self._parts.tokens.resolve_in(
                    name, token, default_allow=reports[name].default_allow
                )
        return authorizers

    def _own_finding(self, row: FindingRow, site: str) -> Finding:
        """Prefixes the machines in a remedy with their site, since many sites use the same names."""
        finding = received(row, site)
        if site == self._context.datacenter:
            return finding
        steps = (
            replace(step, nodes=tuple(f"{step.datacenter or site}/{node}" for node in step.nodes))
            for step in finding.remedy
        )
        return replace(finding, remedy=tuple(steps))

    def _absence(self, name: str, result: NoReport) -> Finding:
        """Returns the finding for a site without a report, if the probes have found no fault."""
        context = self._context
        if result.is_outdated:
            return outdated_site(name)
        if result.runs_consul:
            reason = f"{name} runs Consul, which does not report its findings"
            return health.SITE_UNREPORTED.found(reason, datacenter=name)
        if result.error:
            reason = f"{name} did not report its findings: {result.error}"
            return health.SITE_UNREPORTED.found(reason, datacenter=name, remedy=look_there(name))
        roles = context.membership.roles
        if name in roles.often_offline:
            return routes.OFFLINE.found(
                f"{name} is offline, which is declared to be normal", datacenter=name
            )
        reason = f"{name} did not report in time, and no fault of its route is known"
        remedy = investigate("run `proconsul federation status`, which probes its route")
        return health.SITE_UNREPORTED.found(reason, datacenter=name, remedy=remedy)


def _reports(results: Mapping[str, SiteReport | NoReport]) -> dict[str, SiteReport]:
    return {name: row for name, row in results.items() if isinstance(row, SiteReport)}


def _silent(results: Mapping[str, SiteReport | NoReport]) -> set[str]:
    return {name for name, row in results.items() if row == NoReport()}


def _visible(finding: Finding, authorizer: Authorizer, of_site: Authorizer | None) -> Finding:
    """Returns the finding without the peers and the services that the token may not read."""
    if finding.peer and not authorizer.peering_read():
        remedy = investigate('ask again with a token that has peering = "read"')
        return replace(finding, peer="", reason=finding.cause.description, remedy=remedy)
    return finding if of_site and of_site.reads_all("service") else finding.without_services()


def _merged(own: Sequence[Finding], of_route: Sequence[Finding]) -> list[Finding]:
    """Combines the findings that a site reports with those of our probes.

    If both have a cause, the site's finding is kept, because it has the precise remedy. But only the probe
    may show that calls fail. For example, a site reports a gateway in maintenance as a warning, and the probe
    finds that no other gateway takes its calls. A probe's warning is added only if it can explain one of the
    site's findings.
    """
    faults = {finding.cause: finding for finding in of_route if finding.severity.is_fault}
    kept = [
        replace(finding, severity=probed.severity, fault=probed.fault)
        if (probed := faults.get(finding.cause)) and not finding.severity.is_fault
        else finding
        for finding in own
    ]
    reported = {finding.cause for finding in kept}
    wanted = set(faults).union(*map(ancestors, reported)) - reported
    return [*kept, *(finding for finding in of_route if finding.cause in wanted)]


def _may_be_cut(report: SiteReport) -> bool:
    """Returns True if a broken route would explain one of the site's findings, or may follow from one."""
    causes = {cause_named(row.cause) for row in report.findings}
    return any(cause.is_planned or ancestors(cause) & {*routes.CUTS} for cause in causes)


def _site(name: str, ranked: Sequence[RankedFinding], reports: bool, seen_s: float) -> SiteFindings:
    rows = tuple(
        RankedRow(**asdict(FindingRow.of(finding)), follows_from=root.cause.code if root else "")
        for finding, root in ranked
    )
    worst = min((row.finding.severity for row in ranked), key=lambda each: each.rank, default=None)
    return SiteFindings(name, reports, worst, rows, None if reports else rfc3339(seen_s))
