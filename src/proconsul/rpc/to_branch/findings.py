"""Checks the report that a branch makes about itself, because operators act on it (docs/design/diagnosis.md).

The branch chooses among a few causes, and names its machines and services. The remedies come from our own
catalog.
"""

from msgspec.structs import replace

from proconsul.domain.diagnosis import history as h
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.causes import health, services
from proconsul.domain.diagnosis.findings import FindingRow, Severity, declared_in
from proconsul.domain.diagnosis.site_report import (
    BRANCH_LIMITS,
    CallPath,
    DownService,
    ReportList,
    SiteReport,
)
from proconsul.util.printable import plain_name, plain_text

TARGETS_MAX = 32
ACCOUNT_PERIODS_MAX = 50
INSTANCES_MAX = 1 << 20
_REPORTABLE = {cause.code: cause for cause in CAUSES if cause.branch_may_report}
_SERVICE_CAUSES = frozenset(cause.code for cause in declared_in(vars(services)))


def quoted_reason(branch: str, reason: str) -> str:
    """Returns a branch's text as one short line that is marked as its own."""
    return f'the branch {branch} reports "{plain_text(reason)}"'


def checked_site_report(report: SiteReport, branch: str) -> SiteReport:
    """Returns the report within its limits, with plain names, and with findings only about the branch."""
    report = report.bounded(BRANCH_LIMITS, branch)
    return replace(
        report,
        findings=tuple(dict.fromkeys(_checked_finding(row, branch) for row in report.findings)),
        down=tuple(map(_checked_service, report.down)),
        weakened=report.weakened and tuple(map(_checked_service, report.weakened)),
        paths=tuple(map(_checked_path, report.paths)),
        serving=report.serving and tuple(map(plain_name, report.serving)),
        omitted=report.omitted and tuple(row.value for row in ReportList if row in report.omitted),
        about_others=(),
        default_allow=False,
        leader=plain_name(report.leader),
    )


def checked_account(copy: h.HistoryCopy, branch: str) -> h.HistoryCopy:
    """Returns only the branch's history of itself, within limits, and with the causes that it may name."""
    accounts = []
    for history in copy.sites[:1]:
        cut = history.episodes[: -h.EPISODES_MAX]
        accounts.append(
            h.SiteHistory(
                branch,
                history.observed[-ACCOUNT_PERIODS_MAX:],
                tuple(_checked_episode(row, branch) for row in history.episodes[len(cut) :]),
                max([history.complete_from_s, *(row.until_s for row in cut)]),
            )
        )
    return h.HistoryCopy(copy.now_s, sites=tuple(accounts))


def _checked_episode(row: h.Episode, branch: str) -> h.Episode:
    checked = replace(
        row,
        node=plain_name(row.node),
        name=plain_name(row.name),
        reason=quoted_reason(branch, row.reason[: h.REASON_CHARS_MAX]),
    )
    if row.cause in _SERVICE_CAUSES:
        return replace(checked, kind="service")
    if row.cause == h.NO_CONTACT:
        return replace(checked, kind="site", severity=Severity.NOTE)
    if row.cause == h.LEADER:
        return replace(checked, kind="", name="", severity=Severity.NOTE)
    cause = _REPORTABLE.get(row.cause, health.BRANCH_REPORTS)
    if row.kind == "peer":  # Its reason names the peer, which not every reader may see.
        return replace(checked, cause=cause.code)
    return replace(checked, cause=cause.code, kind="", name="")


def _checked_finding(row: FindingRow, branch: str) -> FindingRow:
    finding = _REPORTABLE.get(row.cause, health.BRANCH_REPORTS).found(
        quoted_reason(branch, row.reason),
        datacenter=branch,
        node=plain_name(row.node),
        peer=plain_name(row.name) if row.kind == "peer" else "",
        severity=row.severity,
    )
    return FindingRow.of(finding)


def _checked_service(row: DownService) -> DownService:
    return DownService(
        plain_name(row.name),
        plain_name(row.node),
        plain_name(row.part),
        min(row.instances, INSTANCES_MAX),
        plain_name(row.address),
    )


def _checked_path(path: CallPath) -> CallPath:
    """One of the targets that are cut off may take the calls."""
    targets = tuple(
        (plain_name(site), plain_name(name)) for site, name in path.targets[:TARGETS_MAX]
    )
    has_fallback = path.has_fallback or len(path.targets) > TARGETS_MAX
    return CallPath(plain_name(path.service), plain_name(path.caller), targets, has_fallback)
