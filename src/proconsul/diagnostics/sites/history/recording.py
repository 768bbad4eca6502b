"""Turns repeated looks at the findings of sites into episodes. It decides no finding, and does no I/O.

A look is one sample of the findings. An episode is a finding with the time during which all samples had it.
"""

from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from typing import NamedTuple

from proconsul.diagnostics.sites.history.store import HistoryStore
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.history import REASON_CHARS_MAX, Episode, Period, SiteHistory
from proconsul.util.printable import printable

PAUSE_S_MAX = 30
"""After a longer pause between two looks, the time between them is unknown."""
CLOCK_STEP_S_MAX = 5
"""If the wall clock and the monotonic clock drift apart by more, the wall clock counts as having been set."""


class Look(NamedTuple):
    """What holds for one site now. The times of the episodes are not set yet."""

    episodes: Sequence[Episode]
    heard_s: int | None = None
    """When the site was last heard, or None if it does not report."""
    default_allow: bool = False
    is_hidden: bool = False
    """True if another site's fault keeps us from seeing this one, so that nobody sees an episode end."""


class Recording:
    """Extends the current part of each site's history in the store."""

    def __init__(self, store: HistoryStore) -> None:
        self._store = store
        self._looked_s = 0
        self._looked_at = 0.0
        self.current: dict[str, SiteHistory] = {}
        """The parts that the last look has extended."""

    def record(self, looks: Mapping[str, Look], now_s: int, monotonic_s: float) -> list[str]:
        """Records a look at these sites. Returns those whose observation has begun with it.

        The previous look holds until this one, but only as far as the site was heard. A shop that loses its
        power at 02:00:00 is found silent at 02:00:25. Its observed period ends with its last packet, so the
        25 s are unknown. A pause of this server, or a step of its clock, ends all periods in the same way.
        """
        if not self._last_look_holds(now_s, monotonic_s):
            self.current = {}
        self._looked_s = now_s
        self._looked_at = monotonic_s
        previous = self.current
        self.current = {}
        began = []
        for name, look in looks.items():
            before = previous.get(name, SiteHistory(name))
            self.current[name] = self._advance(before, look, now_s)
            self._store.extend(self.current[name])
            if look.heard_s is not None and not before.observed:
                began.append(name)
        return began

    def prolong(self, here: str, now_s: int, monotonic_s: float) -> None:
        """Records that the last look has held until now, which is what a reader is shown.

        Another site that reports is left out, because its record must not go beyond its last packet.
        """
        if not self._last_look_holds(now_s, monotonic_s):
            return
        for name, part in self.current.items():
            if name == here or not part.observed:
                observed = ((began_s, max(until_s, now_s)) for began_s, until_s in part.observed)
                episodes = (replace(row, until_s=max(row.until_s, now_s)) for row in part.episodes)
                self.current[name] = replace(
                    part, observed=tuple(observed), episodes=tuple(episodes)
                )
                self._store.extend(self.current[name])

    def _last_look_holds(self, now_s: int, monotonic_s: float) -> bool:
        """Returns False after a pause of this server, or a step of its clock."""
        elapsed_s = monotonic_s - self._looked_at
        drift_s = abs(now_s - self._looked_s - elapsed_s)
        return elapsed_s <= PAUSE_S_MAX and drift_s <= CLOCK_STEP_S_MAX

    def _advance(self, before: SiteHistory, look: Look, now_s: int) -> SiteHistory:
        """Returns the site's current part after a look, and adds the episodes that have ended to the store.

        A finding in both looks gets a longer episode. A new one begins an episode, and a missing one ends
        it. If the site has stopped reporting, its episodes stay open instead, because nobody saw them end.
        """
        at_s = now_s
        observed: tuple[Period, ...] = ()
        if look.heard_s is not None:
            began_s, until_s = before.observed[0] if before.observed else (now_s, now_s)
            at_s = max(until_s, min(look.heard_s, now_s))
            observed = ((began_s, at_s),)
        has_vanished = bool(before.observed) and not observed
        held = {} if has_vanished else {row.key: row for row in before.episodes}
        present = {row.key: row for row in look.episodes}
        ended = [
            row if look.is_hidden else replace(row, until_s=at_s, is_open=False)
            for key, row in held.items()
            if key not in present
        ]
        if ended:
            self._store.add(SiteHistory(before.name, episodes=tuple(ended)))
        episodes = (
            replace(held.get(key) or replace(row, began_s=at_s), until_s=at_s)
            for key, row in present.items()
        )
        default_allow = look.default_allow if observed else before.default_allow
        return SiteHistory(before.name, observed, tuple(episodes), default_allow=default_allow)


def episodes_of(findings: Iterable[Finding]) -> list[Episode]:
    """Returns an episode without times for each finding. Remedies are not kept, since they become wrong.

    A site's own probe and that of a route may find one fault. Only the more severe finding is kept.
    """

    def subject(row: Finding) -> object:
        return row.cause, row.node, row.service, row.peer, row.fault or row.reason

    findings = sorted(findings, key=lambda row: row.severity.rank)
    worst = {subject(row): row.severity for row in reversed(findings)}
    return [
        Episode(
            cause=row.cause.code,
            severity=row.severity,
            node=printable(row.node),
            kind="peer" if row.peer else "service" if row.service else "",
            name=printable(row.peer or row.service),
            reason=printable(row.reason[:REASON_CHARS_MAX]),
        )
        for row in findings
        if row.severity is worst[subject(row)]
    ]
