"""Decides which pages of the record are deleted. There is no I/O here.

Each entrance has its own limits, so a stolen one cannot displace the rows of another.

    the pages of                          what is evicted
    one person exceed PERSON_BYTES_MAX    her oldest
    all people exceed ENTRANCE_BYTES_MAX  the oldest of the person who has the most
"""

import hashlib
import heapq
from collections import deque
from collections.abc import Collection, Iterable
from typing import NamedTuple, Self

from proconsul.domain.diagnosis import connections as c
from proconsul.domain.golang.json import to_json

PERSON_BYTES_MAX = 32 << 20
ENTRANCE_BYTES_MAX = 256 << 20
PAGE_BYTES_MIN = 8 << 10
"""A page takes a block for its file, and one for its journal."""
PEOPLE_MAX = 10_000
"""An evicted person leaves a `DroppedRows`, so the names that an entrance may use need a limit, too."""


class KeptPage(NamedTuple):
    """What a server holds in memory about a page on its disk."""

    key: c.PageKey
    digest: int
    size: int
    row_count: int
    """How many rows the page is known to have. The file has fewer if some were lost."""
    first_ns: int
    last_began_ns: int
    last_ns: int
    """The latest start or end."""
    has_open_rows: bool = False

    @classmethod
    def of(cls, page: c.ConnectionPage) -> Self:
        """The page must be the result of `merged`, and have a row."""
        content = to_json(page)
        return cls(
            key=page.key,
            digest=int.from_bytes(hashlib.sha256(content).digest()[:7]),
            size=max(len(content), PAGE_BYTES_MIN),
            row_count=page.rows[-1].number + 1,
            first_ns=min(row.began_ns for row in page.rows),
            last_began_ns=max(row.began_ns for row in page.rows),
            last_ns=max(max(row.began_ns, row.ended_ns) for row in page.rows),
            has_open_rows=not all(row.ended_ns for row in page.rows),
        )

    @classmethod
    def unreadable(cls, key: c.PageKey) -> Self:
        """Stands for a damaged file. Readers get a gap, until another server supplies the page."""
        last_ns = key.opened_ns + c.PAGE_S_MAX * c.SECOND_NS
        return cls(key, 0, PAGE_BYTES_MIN, 1, key.opened_ns, last_ns, last_ns)


def evictions(pages: Collection[KeptPage]) -> list[KeptPage]:
    """Returns those pages of one entrance that exceed the limits, each person's oldest first."""
    total = sum(page.size for page in pages)
    if total <= PERSON_BYTES_MAX:
        return []
    people: dict[str, deque[KeptPage]] = {}
    for page in sorted(pages):
        people.setdefault(page.key.person, deque()).append(page)
    sizes = [(sum(page.size for page in hers), person) for person, hers in people.items()]
    heapq.heapify_max(sizes)
    evicted = []
    while sizes[0][0] > PERSON_BYTES_MAX or total > ENTRANCE_BYTES_MAX:
        size, person = sizes[0]
        oldest = people[person].popleft()
        evicted.append(oldest)
        total -= oldest.size
        heapq.heapreplace_max(sizes, (size - oldest.size, person))
    return evicted


def expiry_ns(pages: Iterable[KeptPage], now_ns: int) -> int:
    """Returns the time before which rows are deleted.

    The newest row must confirm the server's clock, so that a clock that jumps ahead deletes nothing.
    """
    newest_ns = max((page.last_ns for page in pages), default=0)
    return min(now_ns, newest_ns) - c.KEPT_DAYS * c.DAY_NS


def dropped(kept: KeptPage, page: c.ConnectionPage) -> c.DroppedRows:
    """Returns the trace of a page that is not kept."""
    answered = {
        row.reached or row.host for row in page.rows if row.outcome is c.ConnectionOutcome.ANSWERED
    }
    targets = tuple(sorted(answered)[: c.DROPPED_TARGETS_MAX])
    return c.DroppedRows(page.person, page.opened_ns, kept.first_ns, kept.last_ns, targets)
