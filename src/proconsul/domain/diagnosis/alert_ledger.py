"""What the receivers of alerts were told, as in `history/alerts.json` and in `Status.Alerts`.

It is not in Raft, because a restore must not make a leader forget the problems that it has announced.

Each term of a leader writes one page. A new leader copies the rows of all other pages into its own, and
empties those pages in the same step. Copies merge page by page, so a row is never lost, whichever servers
have missed a write:

    one copy           another copy            the merged page
    version 3          version 4               version 4
    version 4          version 4, emptied      the emptied one, whose rows are on a later page
    version 5          version 4, emptied      version 5, which the present leader takes over again
"""

from copy import replace

from proconsul.domain.base import GoStruct

PAGE_BYTES_MAX = 1 << 20
FILLED_PAGES_MAX = 6
"""There is more than one only after leaders could not reach each other's copies."""
EMPTY_PAGES_MAX = 32
"""A server that has missed more terms may bring an old page back, which only causes duplicates."""


class AnnouncedProblem(GoStruct, frozen=True):
    """A problem that the `receivers` may take to be open. The first four fields identify it."""

    site: str = ""
    kind: str = ""
    name: str = ""
    fault: str = ""
    label: str = ""
    """Its wording, for the message about its end."""
    receivers: tuple[str, ...] = ()
    """Digests of their URLs, which are secrets."""


class AccessExpiry(GoStruct, frozen=True, order=True):
    """The end of a person's token or SSH access, in Unix seconds."""

    at_s: int = 0
    person: str = ""
    is_ssh: bool = False


class AnnouncedExpiry(GoStruct, frozen=True):
    """An expiry of which the `receivers` have accepted the notice."""

    expiry: AccessExpiry = AccessExpiry()
    receivers: tuple[str, ...] = ()


class AlertPage(GoStruct, frozen=True):
    """The rows of the term that the server `node` began at `began_ns`. Only that term raises `version`."""

    began_ns: int = 0
    node: str = ""
    version: int = 0
    problems: tuple[AnnouncedProblem, ...] = ()
    expiries: tuple[AnnouncedExpiry, ...] = ()

    @property
    def term(self) -> tuple[int, str]:
        return self.began_ns, self.node

    @property
    def is_empty(self) -> bool:
        return not (self.problems or self.expiries)

    def emptied(self) -> AlertPage:
        return replace(self, problems=(), expiries=())


class AlertLedger(GoStruct, frozen=True):
    """One server's copy of the pages, the oldest first."""

    pages: tuple[AlertPage, ...] = ()

    def merged(self, other: AlertLedger) -> AlertLedger:
        """Returns the latest version of each page, within the limits."""
        by_age = sorted((*self.pages, *other.pages), key=lambda p: (p.term, p.version, p.is_empty))
        latest = {page.term: page for page in by_age}.values()
        filled = [page for page in latest if not page.is_empty][-FILLED_PAGES_MAX:]
        empty = [page for page in latest if page.is_empty][-EMPTY_PAGES_MAX:]
        return AlertLedger(tuple(sorted((*filled, *empty), key=lambda page: page.term)))
