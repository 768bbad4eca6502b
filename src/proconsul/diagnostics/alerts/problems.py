"""Selects the findings that deserve a message, and gives each a lasting identity. There is no I/O here.

A problem is a root cause that is critical, or the outage of a device. Its key survives a better diagnosis:
a dead shop is one problem, although its cause changes from a timeout to `site-silent`.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import health, services
from proconsul.domain.diagnosis.findings import FaultPlace, Finding, Severity, declared_in
from proconsul.domain.diagnosis.ordering import ranked_by_site
from proconsul.domain.diagnosis.site_report import ReportList, SiteReport
from proconsul.util.gocase import go_lower

type Sites = Mapping[str, tuple[Sequence[Finding], SiteReport | None]]
"""The findings of each site, and its report unless it sends none."""

_OUTAGES = declared_in(vars(services))


class ProblemKey(NamedTuple):
    """The identity of a problem. With only a `site`, it means that the site does not report."""

    site: str
    kind: str = ""
    """The word "service" or "device", the kind of the `fault`, or the code of a cause."""
    name: str = ""
    """The service, the machine or the peer."""
    fault: FaultPlace = FaultPlace("")
    """The failed component, if one is known. Keys are sorted, so it is never None."""


class ObservedProblems(NamedTuple):
    """What one look at all sites shows."""

    problems: Mapping[ProblemKey, Finding]
    lingering: frozenset[ProblemKey] = frozenset()
    """These need no message now, but have not ended: another problem explains them, or they are unknown."""
    eased: frozenset[ProblemKey] = frozenset()
    """These are found, but only as warnings or notes, as when calls fail over."""
    unseen: frozenset[str] = frozenset()
    """The sites whose reports are missing or incomplete, so that only their return can be observed."""
    cut: Mapping[str, SiteReport] = {}
    """The reports that omit critical rows."""
    is_blind: bool = False
    """True if our own site does not report, or if no other one does although some should."""

    def may_last(self, key: ProblemKey) -> bool:
        """Returns True if a problem that is not among `problems` cannot be said to have ended."""
        if key in self.lingering or not key.kind:
            return key in self.lingering
        return key.site in self.unseen or (
            key.site in self.cut and _may_omit(self.cut[key.site], key)
        )


def observe(sites: Sites, here: str) -> ObservedProblems:
    """Returns the problems that the server in the datacenter `here` sees."""
    found = {name: _with_urgent_devices(*site) for name, site in sites.items()}
    absent = {name for name, (_, report) in sites.items() if report is None}
    problems: dict[ProblemKey, Finding] = {}
    lingering = {ProblemKey(name) for name in absent if not found[name]}
    mild = set()
    lost = set()
    for name, rows in ranked_by_site(found).items():
        for finding, root in rows:
            key = ProblemKey(name) if name in absent else _key(name, finding)
            is_critical = finding.severity is Severity.CRITICAL
            if is_critical and root is None:
                problems.setdefault(key, finding)
            elif finding.severity.is_fault or (root and finding.cause in _OUTAGES):
                lingering.add(key)
            else:
                mild.add(key)
            if key.kind == "service":  # The death of the last device does not repair the first.
                lingering.add(key._replace(kind="device"))
            if is_critical and name in absent:
                lost.add(name)
    return ObservedProblems(
        problems=problems,
        lingering=frozenset(lingering),
        eased=frozenset(mild),
        unseen=frozenset(name for name, site in sites.items() if _is_incomplete(*site)),
        cut={name: report for name, (_, report) in sites.items() if report and report.omitted},
        is_blind=here in absent or (bool(lost) and sites.keys() - absent == {here}),
    )


def by_turns(keys: Iterable[ProblemKey]) -> list[ProblemKey]:
    """Returns one problem of each site before a second one, so that no site crowds out the others."""
    counts = Counter[str]()
    turns = {}
    for key in sorted(keys):
        counts[key.site] += 1
        turns[key] = counts[key.site]
    return sorted(turns, key=turns.__getitem__)


def _may_omit(report: SiteReport, key: ProblemKey) -> bool:
    """Returns True if the problem could be among the rows that the report omits."""
    omitted = report.omitted or ()
    if key.kind == "service":
        return ReportList.SERVICES in omitted and not report.serves(key.name)
    return (ReportList.DEVICES if key.kind == "device" else ReportList.FINDINGS) in omitted


def _with_urgent_devices(findings: Sequence[Finding], report: SiteReport | None) -> list[Finding]:
    """A device without known callers is only a warning, but no agent there could report its death."""
    devices = (
        {row.name for row in (*report.down, *(report.weakened or ())) if row.address}
        if report
        else ()
    )
    return [
        replace(row, severity=Severity.CRITICAL)
        if row.cause in _OUTAGES and row.service in devices
        else row
        for row in findings
    ]


def _key(site: str, finding: Finding) -> ProblemKey:
    if finding.cause is services.DEVICE_FAILS:
        return ProblemKey(site, "device", go_lower(finding.service))
    if finding.cause in _OUTAGES:
        return ProblemKey(site, "service", go_lower(finding.service))
    if finding.fault:
        return ProblemKey(site, finding.fault.kind, fault=finding.fault)
    return ProblemKey(site, finding.cause.code, finding.peer or finding.node)


def _is_incomplete(findings: Sequence[Finding], report: SiteReport | None) -> bool:
    """Only a leader makes most findings. An inspection may also fail, or leave out machines."""
    if report is None or not report.leader:
        return True
    return any(
        row.cause in (health.UNCHECKED, health.BRANCH_REPORTS)
        and row.severity is Severity.UNKNOWN
        and not (row.node or row.peer)
        for row in findings
    )
