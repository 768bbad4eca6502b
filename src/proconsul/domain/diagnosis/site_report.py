"""What a site reports about itself, and the findings of all sites that follow from that.

Consul has none of these types. No decision about access or routes rests on them.

See docs/design/diagnosis.md.
"""

import hashlib
from bisect import bisect_left
from collections.abc import Container
from copy import replace
from enum import StrEnum
from typing import NamedTuple

from msgspec import UNSET, UnsetType, field

from proconsul.domain.base import GoStruct, ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named
from proconsul.domain.diagnosis.causes import (
    health,
    services,
)
from proconsul.domain.diagnosis.findings import FindingRow, Severity, declared_in
from proconsul.domain.options import QueryOptions
from proconsul.util.gocase import go_lower


class ReportLimits(NamedTuple):
    """The longest lists in one report."""

    findings: int
    down: int
    paths: int
    serving: int


MEMBER_LIMITS = ReportLimits(findings=100, down=1000, paths=2000, serving=20_000)
BRANCH_LIMITS = ReportLimits(findings=40, down=320, paths=384, serving=512)
"""All 256 services of a machine can fail together."""


def concerned_site(named: str, sender: str, primary: str, known: Container[str]) -> str:
    """Returns the site at which a received finding is shown. `named` is the one that its sender has named.

    Only the primary may report about others, because it alone knows whose shared keys lag, or whose new
    machine it refuses. Any other sender could hide its own faults, or invent those of another site.

        sender        named               shown at
        the primary   a known site        that site
        the primary   an unknown site     the primary
        shop1         any site            shop1
    """
    return named if sender == primary and named in known else sender


class ReportList(StrEnum):
    """The lists of a report that may be cut."""

    FINDINGS = "findings"
    SERVICES = "services"
    """`down` and `paths`."""
    DEVICES = "devices"
    """`weakened`."""


class FailedPart(StrEnum):
    """Why an instance takes no calls."""

    APPLICATION = "application"
    SIDECAR = "sidecar"
    NODE = "node"
    MAINTENANCE = "maintenance"


class DownService(GoStruct, frozen=True):
    """A service that has instances, but no healthy one. `node` and `part` describe one of them."""

    name: str
    node: str
    part: str
    """A `FailedPart`, or a value of a later release."""
    instances: int = 1
    address: str = ""
    """The HOST:PORT of a device, which runs no agent. It is empty for other services."""


class CallPath(GoStruct, frozen=True):
    """Calls from the site whose first choice is not a healthy instance of its own."""

    service: str
    caller: str
    """One of the callers. It is empty if only an intention or a gateway's listener suggests calls."""
    targets: tuple[tuple[str, str], ...]
    """The datacenter and the lower-case service of each target before a healthy local one, sorted."""
    has_fallback: bool = False
    """True if there is such a healthy one, or one at a peer."""


class SiteReportRequest(GoStruct, frozen=True):
    """The request of `Status.Findings`. It blocks while the report's index is `min_query_index`."""

    min_query_index: int = 0
    only_services: bool = False
    """Skips the inspection of the machines. The report then has only the findings about upkeep."""
    only_server: bool = False
    """Asks for the findings that only this server can make. Servers of the same datacenter set it."""
    follower: tuple[str, str] = ("", "")
    """The datacenter and the node of a server that follows the site."""
    unix_s: float = 0.0
    """The time of the `follower`, if there is one. The site reports if its own clock differs."""


class SiteReport(GoStruct, frozen=True):
    """The response of `Status.Findings`."""

    index: int = 0
    findings: tuple[FindingRow, ...] = ()
    down: tuple[DownService, ...] = ()
    paths: tuple[CallPath, ...] = ()
    serving: tuple[str, ...] | None = None
    """The lower-case names that take calls from the mesh. None if they are too many, or not known."""
    default_allow: bool = False
    """The default ACL policy of the site."""
    about_others: tuple[FindingRow, ...] = field(default=(), name="Lagging")
    """Its findings about other sites. Readers use only those of the primary."""
    leader: str = ""
    """The node of its leader, for the history. It is empty if none is known."""
    sends_alerts: bool | UnsetType = UNSET
    """In the response to `only_server`, True if that server has the settings for alerts."""
    weakened: tuple[DownService, ...] | UnsetType = UNSET
    """The services that still work although a device of theirs fails. `instances` counts the failing ones.
    A server that leaves it out of a response is older than `BASELINE`."""
    omitted: tuple[str, ...] | UnsetType = UNSET
    """The `ReportList` values of the lists that have lost rows that could be critical."""

    def serves(self, name: str) -> bool:
        """Returns True if the service with this lower-case name is known to take calls."""
        serving = self.serving or ()
        place = bisect_left(serving, name)
        return serving[place : place + 1] == (name,)

    def bounded(self, limits: ReportLimits, site: str) -> SiteReport:
        """Returns the report of `site` with the most urgent rows, and a finding if a list is cut."""
        is_cut = (
            len(self.findings) > limits.findings
            or max(len(self.down), len(self.weakened or ())) > limits.down
            or len(self.paths) > limits.paths
        )
        report = self._cut(limits, site) if is_cut else self
        return (
            report if len(self.serving or ()) <= limits.serving else replace(report, serving=None)
        )

    def _cut(self, limits: ReportLimits, site: str) -> SiteReport:
        """Devices come first, and then the services that an intention or an upstream names."""
        named = {name for path in self.paths for place, name in path.targets if place == site}
        dead = {(site, go_lower(row.name)) for row in self.down}

        def is_urgent(row: DownService) -> bool:
            return bool(row.address) or go_lower(row.name) in named

        def rank(row: FindingRow) -> int:
            return (row.severity or Severity.NOTE).rank

        down = sorted(self.down, key=lambda row: (not row.address, not is_urgent(row)))
        paths = sorted(self.paths, key=lambda row: (row.has_fallback, dead.isdisjoint(row.targets)))
        findings = sorted(self.findings, key=rank)
        weakened = self.weakened or ()
        is_lost = {
            ReportList.FINDINGS: any(row.is_fault for row in findings[limits.findings - 1 :]),
            ReportList.DEVICES: len(weakened) > limits.down,
            ReportList.SERVICES: any(map(is_urgent, down[limits.down :]))
            or not all(row.has_fallback for row in paths[limits.paths :]),
        }
        reason = (
            f"the report of {site} is cut to its most urgent rows. It has {len(down)} services that are"
            f" down, {len(weakened)} that lack a device, {len(paths)} calls without a healthy local"
            f" instance, and {len(findings)} other findings"
        )
        cut = FindingRow.of(health.REPORT_CUT.found(reason, datacenter=site))
        return replace(
            self,
            findings=(*findings[: limits.findings - 1], cut),
            down=tuple(down[: limits.down]),
            weakened=self.weakened and weakened[: limits.down],
            paths=tuple(paths[: limits.paths]),
            omitted=tuple(name.value for name in ReportList if is_lost[name]),
        )

    def indexed(self) -> SiteReport:
        """Returns the report with a digest as its index. Reasons do not count, since some contain times."""
        findings = sorted((row.cause, str(row.severity), row.node) for row in self.findings)
        others = sorted((row.datacenter, row.cause, row.node) for row in self.about_others)
        services = self.down, self.weakened, self.paths, self.serving, self.omitted or ()
        content = ascii((findings, others, services, self.default_allow, self.leader))
        return replace(
            self, index=int.from_bytes(hashlib.sha256(content.encode()).digest()[:6]) or 1
        )


class FindingsRequest(QueryOptions, frozen=True):
    """Asks a server of our own datacenter about the sites that it has links with, or about one `site`."""

    site: str = ""
    only_services: bool = False
    follow: bool = False
    """True if the request will be repeated. The server then has the sites send their changes."""


class RankedRow(FindingRow, frozen=True):
    """A finding in a list in which each root cause comes directly before its consequences."""

    follows_from: str = ""
    """The cause of the finding that explains this one, whose remedy is the one to follow. "" for a root."""


class SiteFindings(ReportRecord, frozen=True):
    """The findings of one site, root causes first."""

    name: str
    reports: bool
    """False if the site has sent no report. Its own findings are then replaced by those that say why."""
    severity: Severity | None
    findings: tuple[RankedRow, ...]
    last_seen: str | None = None
    """When a site that does not report last responded, in RFC 3339."""


class FindingsReport(ReportRecord, frozen=True):
    """The response of `GET /v1/internal/federation/findings`. The sites are sorted by name."""

    datacenter: str
    sites: tuple[SiteFindings, ...]

    def about_services(self) -> list[RankedRow]:
        """Returns the findings about services without a healthy instance, the most urgent first."""
        found = [row for site in self.sites for row in site.findings if row.cause in _OF_SERVICES]
        return sorted(found, key=lambda row: row.severity is not Severity.CRITICAL)

    def about_upkeep(self) -> list[RankedRow]:
        """Returns the findings about disks, certificates, snapshots and units, the most urgent first."""
        rows = (row for site in self.sites for row in site.findings)
        found = [row for row in rows if cause_named(row.cause).is_upkeep]
        return sorted(found, key=lambda row: row.severity is not Severity.CRITICAL)


_OF_SERVICES = frozenset(cause.code for cause in declared_in(vars(services)))
