"""Puts root causes before their consequences, much as Alertmanager's inhibition rules relate alerts."""

from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from itertools import chain
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.faults import Faults, Viewpoint, place_of
from proconsul.domain.diagnosis.findings import Cause, FaultPlace, Finding, Severity


class RankedFinding(NamedTuple):
    finding: Finding
    root: Finding | None
    """The root cause that explains the finding, or None if it is one itself."""


class _Origins:
    """The findings of one cause by datacenter. Without this index, a wide outage would compare all pairs."""

    def __init__(self) -> None:
        self._findings: list[Finding] = []
        self._positions: dict[str, list[int]] = {}

    def add(self, finding: Finding) -> None:
        self._positions.setdefault(finding.datacenter, []).append(len(self._findings))
        self._findings.append(finding)

    def near(self, effect: Finding) -> Iterable[Finding]:
        """Returns those whose datacenter can matter for `effect`, the last one first."""
        if not effect.datacenter:
            return reversed(self._findings)
        names = {"", effect.datacenter, *effect.depends_on}
        positions = [position for name in names for position in self._positions.get(name, ())]
        return [self._findings[position] for position in sorted(positions, reverse=True)]


def root_causes_first(
    findings: Iterable[Finding], viewpoint: Viewpoint | None = None
) -> list[RankedFinding]:
    """Returns each distinct finding once, with each root cause directly before its consequences.

    The edges of the catalog apply first, and then the rules of `faults`, which may add a finding for a
    broken link. A root cause is as urgent as its worst consequence. Equally urgent ones keep their order,
    except that a locked-out machine comes last, because repairing a cut may end the lockout as well.
    """
    distinct = list(dict.fromkeys(findings))
    viewpoint = viewpoint or Viewpoint()
    groups = _group_by_catalog(distinct, viewpoint)
    _join_faults(groups, distinct, viewpoint)
    urgent_first = sorted(
        (finding for finding in dict.fromkeys((*distinct, *groups)) if finding in groups),
        key=lambda root: (
            min(finding.severity.rank for finding in groups[root]),
            root.cause is health.MACHINE_LOCKED_OUT,
        ),
    )
    return [
        RankedFinding(finding, None if finding is root else root)
        for root in urgent_first
        for finding in groups[root]
    ]


def ranked_by_site(found: Mapping[str, Sequence[Finding]]) -> dict[str, list[RankedFinding]]:
    """Ranks the findings of each site, so that one fault is one root cause in all these lists together.

    If the hub's gateway is dead, the probe of each shop finds that. It becomes a root cause in the hub's
    list, and a consequence in those of the shops. Alerts select root causes by their severity, so a root
    cause gets the severity of its worst consequence. A note keeps its own, since it was declared normal.
    """
    at_place: dict[str, dict[object, Finding]] = {name: {} for name in found}
    origins: dict[Finding, Finding] = {}
    for name, findings in found.items():
        for finding in findings:
            if finding.fault and (place := place_of(finding)) != name and place in found:
                copy = replace(finding, datacenter=place)
                origins[finding] = at_place[place].setdefault((copy.cause, copy.node), copy)
    ranked = {}
    for name, findings in found.items():
        rows = root_causes_first((*findings, *at_place[name].values()))
        ranked[name] = [
            RankedFinding(finding, root or origins.get(original))
            for (original, root), finding in zip(rows, _with_urgent_roots(rows), strict=True)
        ]
    return ranked


def at_their_places(found: Mapping[str, Sequence[Finding]]) -> dict[str, list[Finding]]:
    """Returns the findings of `ranked_by_site`, without those that only show the fault of another site."""

    def is_elsewhere(finding: Finding, name: str) -> bool:
        return bool(finding.fault) and place_of(finding) != name and place_of(finding) in found

    return {
        name: [finding for finding, _ in rows if not is_elsewhere(finding, name)]
        for name, rows in ranked_by_site(found).items()
    }


def _with_urgent_roots(rows: Sequence[RankedFinding]) -> list[Finding]:
    """Returns the findings of ranked rows, each root cause with the severity of its worst consequence."""
    findings = [row.finding for row in rows]
    root_at = 0
    for position, (finding, root) in enumerate(rows):
        if root is None:
            root_at = position
        elif finding.severity.rank < findings[root_at].severity.rank < Severity.NOTE.rank:
            findings[root_at] = replace(root, severity=finding.severity)
    return findings


def _group_by_catalog(
    findings: Sequence[Finding], viewpoint: Viewpoint
) -> dict[Finding, list[Finding]]:
    """Returns each root cause with its group, which begins with the root cause itself.

    The catalog relates only the findings of one observer. If dc2 cannot reach dc3, that does not explain
    what our own probes find in dc3. So a finding with `seen_from` can only join others of the same fault.
    """
    own = [finding for finding in findings if not finding.seen_from]
    present = {finding.cause for finding in own}
    # Absent ancestors must not count, or they would decide which symptom of one fault is the root.
    ancestry = {cause: ancestors(cause) & present for cause in present}
    # A cause has more ancestors than any of its ancestors, so this order is topological.
    own.sort(key=lambda row: (len(ancestry[row.cause]), row.severity.rank))
    by_cause: dict[Cause, _Origins] = {}
    by_fault: dict[FaultPlace | None, list[Finding]] = {}
    roots: dict[Finding, Finding] = {}
    groups: dict[Finding, list[Finding]] = {}
    for finding in (*own, *(row for row in findings if row.seen_from)):
        possible = () if finding.seen_from else ancestry[finding.cause]
        causes = (cause for cause in by_cause if cause in possible)
        # Of several origins with one cause, the last is chosen, so that the finding follows them all.
        candidates = (row for cause in causes for row in by_cause[cause].near(finding))
        origins = (row for row in candidates if _explains(row, finding))
        symptoms = by_fault.setdefault(finding.fault, []) if finding.fault else []
        same_fault = (row for row in symptoms if _may_be_equal(row.node, finding.node))
        parents = (row for row in chain(origins, same_fault) if viewpoint.allows(row, finding))
        root = next((roots[parent] for parent in parents), finding)
        roots[finding] = finding if _hides_lockout(root, finding) else root
        by_cause.setdefault(finding.cause, _Origins()).add(finding)
        symptoms.append(finding)
        groups.setdefault(roots[finding], []).append(finding)
    return groups


def _join_faults(
    groups: dict[Finding, list[Finding]], findings: Sequence[Finding], viewpoint: Viewpoint
) -> None:
    """Moves the groups of each fault that another one explains into the group of that explanation."""
    roots = {finding: root for root, group in groups.items() for finding in group}
    by_fault: dict[FaultPlace | None, list[Finding]] = {}
    for root in groups:
        by_fault.setdefault(root.fault, []).append(root)
    for fault, origin in Faults(findings).explanations(viewpoint):
        root = roots.get(origin, origin)
        for effect in by_fault.get(fault, ()):
            if effect in groups and root.fault != fault and viewpoint.allows(origin, effect):
                moved = groups.pop(effect)
                groups.setdefault(root, [root]).extend(moved)
                roots.update(dict.fromkeys(moved, root))


def _hides_lockout(root: Finding, effect: Finding) -> bool:
    """Returns True if `effect` is a locked-out machine, and only a cut elsewhere would explain it.

    A consequence is shown without its remedy. If a shop's link is cut while its till is locked out, the cut
    may merely delay the till's check, but the till may also have a fault that outlasts the cut. So only a
    fault of the same machine, an invalid authority or a wrong clock explains a lockout.
    """
    if effect.cause is not health.MACHINE_LOCKED_OUT:
        return False
    is_same_machine = root.node and (root.datacenter, root.node) == (effect.datacenter, effect.node)
    return not (is_same_machine or root.cause in (health.AUTHORITY_INVALID, routes.CLOCK_SKEW))


def ancestors(cause: Cause) -> set[Cause]:
    """Returns the causes from which this one follows, directly or through others."""
    found: set[Cause] = set()
    pending = list(cause.follows_from)
    while pending:
        if (parent := pending.pop()) not in found:
            found.add(parent)
            pending += parent.follows_from
    return found


def _explains(origin: Finding, effect: Finding) -> bool:
    """Returns True if `origin`, whose cause is an ancestor of the effect's, is at a place that matters.

    The first row that applies decides:

        the origin                                              it explains the effect
        is not critical, and only an indirect ancestor          never
        concerns another peer                                   never
        is milder than declared, since calls get around it      on the same machine
        precedes a cause that is declared with `same_node`      on the same machine
        is in a datacenter on which the effect depends          always
        is any other                                            unless datacenter, node or service differ
    """
    if origin.severity is not Severity.CRITICAL and origin.cause not in effect.cause.follows_from:
        return False  # One dead server explains a lost quorum, but not the consequences of that.
    if origin.peer and origin.peer != effect.peer:
        return False
    is_here = _may_be_equal(origin.datacenter, effect.datacenter)
    is_bypassed = origin.severity.rank > origin.cause.severity.rank
    if is_bypassed or effect.cause.same_node:
        return is_here and bool(origin.node) and origin.node == effect.node
    return origin.datacenter in effect.depends_on or (
        is_here
        and _may_be_equal(origin.node, effect.node)
        and _may_be_equal(origin.service, effect.service)
    )


def _may_be_equal(first: str, second: str) -> bool:
    return not first or not second or first == second
