"""Who did what: the history's entries about changes, sign-ins and enrolments, and their limits.

An entry is redacted before it is stored, and never changes. There is no I/O here, and Consul has none of
these types.

All tokens of a person, or of an auth method, are one author. With `acl:write`, a token can get any person's
name, but its creation is recorded, and each entry has its accessor.

See docs/design/diagnosis.md.
"""

import heapq
from bisect import insort
from collections.abc import Iterable

from proconsul.domain.base import GoStruct, ReportRecord

# Entries compete for capacity only within their pool. Each branch has a pool for its own requests.
CONFIGURATION = "configuration"
ACLS = "acls"
MEMBERSHIP = "membership"
SIGN_INS = "sign-ins"
CALLS = "calls"
AUTOMATIC = "automatic"
REFUSALS = "refusals"
BRANCH_POOL_PREFIX = "branch-"
_CAPACITIES = {
    CONFIGURATION: 1000,
    ACLS: 1000,
    MEMBERSHIP: 1000,
    SIGN_INS: 1000,
    CALLS: 1000,
    AUTOMATIC: 200,
    REFUSALS: 200,
}
BRANCH_CAPACITY = 50

# The kinds of objects, besides those of config entries.
TOKEN = "token"
POLICY = "policy"
ROLE = "role"
BINDING_RULE = "binding-rule"
AUTH_METHOD = "auth-method"
IDENTITY = "identity"

# These actions are not the names of RPCs.
SIGN_IN = "sign-in"
COMMIT = "Membership.Commit"


class ChangeAuthor(GoStruct, frozen=True):
    """Who made a request. All fields are empty without ACLs."""

    person: str = ""
    accessor_id: str = ""
    description: str = ""
    """The token's description. Without a token, it says what is known about the sender."""
    group: str = ""
    """Authors of one group share their capacity, such as all tokens of a person or of an auth method."""


class RecordedChange(GoStruct, frozen=True):
    """One thing that somebody did to one object."""

    at_ns: int
    id: int
    """A random number, by which the copies of an entry are recognised."""
    pool: str
    author: ChangeAuthor
    action: str
    """The name of the RPC, as in the audit log, or `SIGN_IN` or `COMMIT`."""
    outcome: str = "success"
    """`success`, `denied`, `failure`, or `unknown` if the write may have taken effect."""
    kind: str = ""
    name: str = ""
    """With `kind`, the object. It decides who may read the entry."""
    is_name_redacted: bool = False
    """True if `name` is not the object's own, so that no ACL rule for it can be evaluated."""
    details: str = ""
    difference: tuple[str, ...] = ()
    call: str = ""
    """The `CallOutcome` of a person's call, if her client has reported one."""
    is_upkeep: bool = False
    """True if the servers have made a change that neither gives access nor takes it away."""


class ChangePool(GoStruct, frozen=True):
    """The entries of one pool, or a part of them. They are sorted by time."""

    name: str
    changes: tuple[RecordedChange, ...] = ()
    dropped_until_ns: int = 0
    """The time of the latest entry that was evicted or lost. The pool is complete only after it."""


class ChangeEntry(ReportRecord, frozen=True):
    """A `RecordedChange` as a reader sees it. The time is in RFC 3339."""

    time: str
    author: str
    """A person's name, or else a phrase that says what is known."""
    accessor: str
    action: str
    outcome: str
    kind: str
    name: str
    summary: str
    """The predicate of a sentence about the author."""
    difference: tuple[str, ...]
    person: str = ""
    """The author, if she is a person."""
    is_routine: bool = False
    """True for the servers' upkeep, and for the renewal of a certificate."""


type ChangeKey = tuple[int, int]
"""The time and the ID of an entry."""


class KeptChanges:
    """The union of the parts of one pool that were added, within its capacity.

    A busy or hostile author must not evict the entries of others. So every author's newest entry is kept
    first, then everybody's second newest, and so on. Adding entries never brings an evicted one back, so all
    servers get the same result, in whichever order they add the parts.

        a pool for 1000 gets               it keeps
        5 of Ada, then 9000 of a script    all 5 of Ada, and the newest 995 of the script
        800 of Ada, then 800 of Bob        the newest 500 of each
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.changes: dict[ChangeKey, RecordedChange] = {}
        self.dropped_until_ns = 0
        self._of_groups: dict[str, list[ChangeKey]] = {}
        """The keys of each group of authors, oldest first. No list is empty."""

    def add(self, part: ChangePool) -> tuple[set[ChangeKey], set[ChangeKey]]:
        """Returns the keys that the pool has gained, and those that it has lost."""
        added = set()
        for row in part.changes:
            if (key := (row.at_ns, row.id)) not in self.changes:
                added.add(key)
                self.changes[key] = row
                insort(self._of_groups.setdefault(row.author.group, []), key)
        evicted = self._evict()
        losses = self.dropped_until_ns, part.dropped_until_ns, *(at_ns for at_ns, _ in evicted)
        self.dropped_until_ns = max(losses)
        return added - evicted, evicted - added

    def _evict(self) -> set[ChangeKey]:
        """Removes the oldest entry among the authors with the most, until the rest fits."""
        evicted = set[ChangeKey]()
        excess = len(self.changes) - _CAPACITIES.get(self.name, BRANCH_CAPACITY)
        groups = self._of_groups.items() if excess > 0 else ()
        busiest = [(-len(keys), keys[0], group) for group, keys in groups]
        heapq.heapify(busiest)
        for _ in range(excess):
            _, key, group = heapq.heappop(busiest)
            evicted.add(key)
            keys = self._of_groups[group]
            del self.changes[key], keys[0]
            if keys:
                heapq.heappush(busiest, (-len(keys), keys[0], group))
            else:
                del self._of_groups[group]
        return evicted

    def part(self, keys: Iterable[ChangeKey] | None = None) -> ChangePool:
        """Returns the entries with these keys, or all of them."""
        rows = (self.changes[key] for key in sorted(self.changes if keys is None else keys))
        return ChangePool(self.name, tuple(rows), self.dropped_until_ns)
