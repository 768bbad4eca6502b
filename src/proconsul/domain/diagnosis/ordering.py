"""Puts root causes before their consequences, much as Alertmanager's inhibition rules relate alerts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, TypeVar

from proconsul.domain.diagnosis.findings import Cause, Finding

RowT = TypeVar("RowT")


class RankedFinding(NamedTuple):
    finding: Finding
    root: Finding | None
    """The root cause that explains the finding, or None if it is one itself."""


def root_causes_first(findings: Iterable[Finding]) -> list[RankedFinding]:
    """Returns each distinct finding once, with each root cause directly before its consequences.

    A root cause is as urgent as its worst consequence. Equally urgent ones keep their order.
    """
    distinct = list(dict.fromkeys(findings))
    by_cause: dict[Cause, list[Finding]] = {}
    for finding in sorted(distinct, key=lambda finding: finding.severity.rank):
        by_cause.setdefault(finding.cause, []).append(finding)
    ancestry = {cause: ancestors(cause) for cause in by_cause}
    roots: dict[Finding, Finding] = {}
    groups: dict[Finding, list[Finding]] = {}
    # A cause has more ancestors than any of its ancestors, so this order is topological.
    for finding in sorted(distinct, key=lambda finding: len(ancestry[finding.cause])):
        causes = (cause for cause in by_cause if cause in ancestry[finding.cause])
        candidates = (other for cause in causes for other in by_cause[cause])
        parent = next((other for other in candidates if _affects(other, finding)), None)
        roots[finding] = roots[parent] if parent else finding
        groups.setdefault(roots[finding], []).append(finding)
    urgent_first = sorted(
        (finding for finding in distinct if finding in groups),
        key=lambda root: min(finding.severity.rank for finding in groups[root]),
    )
    return [
        RankedFinding(finding, None if finding is root else root)
        for root in urgent_first
        for finding in groups[root]
    ]


def in_causal_order(rows: Iterable[RowT], finding_of: Callable[[RowT], Finding]) -> list[RowT]:
    """Returns the rows of a report in the order that `root_causes_first` gives their findings."""
    by_finding: dict[Finding, list[RowT]] = {}
    for row in rows:
        by_finding.setdefault(finding_of(row), []).append(row)
    return [row for ranked in root_causes_first(by_finding) for row in by_finding[ranked.finding]]


def ancestors(cause: Cause) -> set[Cause]:
    """Returns the causes from which this one follows, directly or through others."""
    found: set[Cause] = set()
    pending = list(cause.follows_from)
    while pending:
        if (parent := pending.pop()) not in found:
            found.add(parent)
            pending += parent.follows_from
    return found


def _affects(origin: Finding, effect: Finding) -> bool:
    """Returns False if the two findings are known to be at unrelated places."""
    if origin.peer and origin.peer != effect.peer:
        return False
    if origin.datacenter in effect.depends_on:
        return True
    places = (
        (origin.datacenter, effect.datacenter),
        (origin.node, effect.node),
        (origin.service, effect.service),
    )
    return all(first == second for first, second in places if first and second)
