"""What each receiver knows, what it has yet to hear, and how that is stored. There is no I/O here.

There is no queue. A receiver gets the difference between the open problems and what it knows. Where that is
in doubt, a message is repeated rather than left out:

    the message about a problem       the problem is sent again     its end is sent
    was accepted                      no                            yes
    was refused                       yes                           no
    got no response                   yes                           yes
    came from an earlier leader       yes                           yes
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from dataclasses import dataclass, field

from proconsul.diagnostics.alerts.decision import AlertDifference, AlertState
from proconsul.diagnostics.alerts.errors import DeliveryError, UnconfirmedError
from proconsul.diagnostics.alerts.problems import ProblemKey, by_turns
from proconsul.diagnostics.alerts.wording import label_of
from proconsul.domain.diagnosis.alert_ledger import (
    PAGE_BYTES_MAX,
    AccessExpiry,
    AlertPage,
    AnnouncedExpiry,
    AnnouncedProblem,
)
from proconsul.domain.diagnosis.findings import FaultPlace
from proconsul.domain.golang.json import to_json

DOUBTFUL_MAX = 2000
"""Limits the ended problems that are kept for a receiver that never responds."""


@dataclass(slots=True)
class ReceiverKnowledge:
    """What one receiver has heard. `accepted` is a subset of the keys of `announced`."""

    announced: dict[ProblemKey, str] = field(default_factory=dict)
    """The labels of the problems that it may take to be open."""
    accepted: set[ProblemKey] = field(default_factory=set)
    """The problems that it is known to take to be open."""
    attempted: set[ProblemKey] = field(default_factory=set)
    """The problems that it can know only from the message in flight."""
    expiries: set[AccessExpiry] = field(default_factory=set)
    """The expiries of which it has accepted a notice."""

    def news(self, state: AlertState) -> AlertDifference | None:
        """Returns what to send, or None if the receiver is up to date."""
        begun = {key: row for key, row in state.open.items() if key not in self.accepted}
        ended = {key: label for key, label in self.announced.items() if not state.is_open(key)}
        still_open = len(self.announced.keys() - begun.keys() - ended.keys())
        eased = state.eased.intersection(ended)
        return AlertDifference(begun, ended, still_open, eased) if begun or ended else None

    def note_attempt(self, news: AlertDifference) -> None:
        """Notes that the message may arrive."""
        self.attempted = news.begun.keys() - self.announced.keys()
        self.announced |= {key: label_of(key, row) for key, row in news.begun.items()}
        self.accepted -= news.ended.keys()

    def note_acceptance(self, news: AlertDifference) -> None:
        self.accepted |= news.begun.keys()
        for key in news.ended:
            del self.announced[key]

    def note_failure(self, news: AlertDifference, error: DeliveryError) -> None:
        if not isinstance(error, UnconfirmedError) or len(news.ended) > DOUBTFUL_MAX:
            for key in self.attempted:
                del self.announced[key]

    def copied(self) -> ReceiverKnowledge:
        """Returns a copy of what is stored, which another thread may read."""
        return ReceiverKnowledge({**self.announced}, expiries={*self.expiries})


def receiver_id(url: str) -> str:
    """Returns the name under which the ledger knows a receiver."""
    return hashlib.sha256(url.encode()).hexdigest()[:16]


def read_page(page: AlertPage, receivers: dict[str, ReceiverKnowledge]) -> set[ProblemKey]:
    """Adds an earlier leader's page to the knowledge of the receivers, and returns its problems."""
    keys = set()
    for row in page.problems:
        keys.add(key := ProblemKey(row.site, row.kind, row.name, FaultPlace.parse(row.fault)))
        for name in row.receivers:
            known = receivers.setdefault(name, ReceiverKnowledge())
            known.announced.setdefault(key, row.label)
            known.attempted.discard(key)
    for notice in page.expiries:
        for name in notice.receivers:
            receivers.setdefault(name, ReceiverKnowledge()).expiries.add(notice.expiry)
    return keys


def filled_page(page: AlertPage, receivers: Mapping[str, ReceiverKnowledge]) -> AlertPage:
    """Returns the page with this knowledge. If it gets too large, each site keeps an equal share."""
    labels: dict[ProblemKey, str] = {}
    of_problem: dict[ProblemKey, list[str]] = {}
    of_expiry: dict[AccessExpiry, list[str]] = {}
    for name, known in sorted(receivers.items()):
        labels |= known.announced
        for key in known.announced:
            of_problem.setdefault(key, []).append(name)
        for expiry in known.expiries:
            of_expiry.setdefault(expiry, []).append(name)
    problems = (
        AnnouncedProblem(*key[:3], str(key.fault), labels[key], tuple(of_problem[key]))
        for key in by_turns(labels)
    )
    expiries = (AnnouncedExpiry(row, tuple(of_expiry[row])) for row in sorted(of_expiry))
    return replace(
        page,
        problems=tuple(_fitting(problems, PAGE_BYTES_MAX * 3 // 4)),
        expiries=tuple(_fitting(expiries, PAGE_BYTES_MAX // 4)),
    )


def _fitting[T: (AnnouncedProblem, AnnouncedExpiry)](
    rows: Iterable[T], left_bytes: int
) -> Iterator[T]:
    for row in rows:
        if (size := len(to_json(row)) + 1) <= left_bytes:
            left_bytes -= size
            yield row
