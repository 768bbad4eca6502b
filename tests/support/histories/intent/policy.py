"""The global data as the operator means it: config entries, the records of directories, and tokens.

An entry is known by its name alone. Its content is a small dictionary:

    db, web, *       intentions, by source    {"web": "allow", "dc:dc3/*": "deny"}
    prices, extra    shared keys              {"prefix": "prices/", "to": "dc2,branches", "overwrite": "yes"}
    mesh             the entry `mesh`         {"only": "yes"}
    global           `proxy-defaults`         {"gateways": "local"}, as `setup` has written it
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import permutations, product
from typing import NamedTuple

from tests.support.histories.preconditions import precondition

Content = dict[str, str]
type Entries = dict[str, Content]
type Source = tuple[str, str]
"""A destination, and a source of its intentions."""

DESTINATIONS = ("db", "web", "*")
SHARES = ("prices", "extra")
MESH = "mesh"
DEFAULTS = "global"
PREFIXES = ("prices/", "prices/eu/", "prices/us/")
"""An entry of shared keys has one of these."""


class Refused(Exception):
    """The command must fail and change nothing. The argument is a pattern for what it prints."""


class Caller(NamedTuple):
    """A service, as the proxies of one site see it."""

    service: str
    site: str
    is_branch: bool
    is_local: bool

    @property
    def is_confined(self) -> bool:
        """True if only a source that names its site or all branches can admit it."""
        return self.is_branch and not self.is_local

    def sources(self, service: str) -> list[str]:
        """Returns the sources with this service that fit the caller's site, the most specific first."""
        group = [f"branches:{service}"] if self.is_branch else []
        return [f"dc:{self.site}/{service}", *group, service]

    def is_meant_by(self, source: str) -> bool:
        """Returns True if a denial or a disconnect with this source concerns the caller."""
        return source in (*self.sources(self.service), *self.sources("*"))


class Disconnect(NamedTuple):
    step: int
    """The number of the step that requested it."""
    source: str
    destination: str


class Export(NamedTuple):
    """What a directory has read, and the step and the entries that its record had at that time."""

    step: int
    recorded: Entries
    entries: Entries


class Record(NamedTuple):
    """What a directory has last applied."""

    step: int
    """The number of the step that last changed it, or 0."""
    entries: Entries
    exports: tuple[Export, ...] = ()
    """The exports that it has applied."""
    taken_over: frozenset[str] = frozenset()
    """The entries that it has lost since then."""
    superseded: tuple[tuple[str, Content], ...] = ()
    """The names and contents that it had applied before. An empty content stands for no entry."""


@dataclass
class Policy:
    """What the primary replicates, and a restore rewinds."""

    entries: Entries = field(default_factory=dict)
    records: dict[str, Record] = field(default_factory=dict)
    """By directory. No entry is in two records."""
    holders: dict[str, set[str]] = field(default_factory=dict)
    """For each of `PREFIXES`: the primaries that have shared it, unless an entry has included them."""
    epoch: int = 0
    """The number of promotions before `holders` was last updated."""
    disconnects: set[Disconnect] = field(default_factory=set)
    tokens: set[str] = field(default_factory=set)
    personal_tokens: set[str] = field(default_factory=set)
    unsent: dict[int, set[str | Source]] = field(default_factory=dict)
    """By forced promotion: the `grants` that the lost primary took away, unless they have changed since."""

    def sources(self) -> dict[Source, str]:
        """Returns the actions of all intentions."""
        entries = ((name, self.entries.get(name, {})) for name in DESTINATIONS)
        return {(name, source): action for name, row in entries for source, action in row.items()}

    def grants(self) -> set[str | Source]:
        """Returns the tokens of directories, and the allowing sources."""
        allowing = (source for source, action in self.sources().items() if action == "allow")
        return {*self.tokens, *allowing}

    def take_away(self, grants: set[str | Source]) -> None:
        self.tokens -= grants
        for name, source in self.sources().keys() & grants:
            self.change({name: {k: v for k, v in self.entries[name].items() if k != source}})

    def allows(self, caller: Caller, destination: str) -> bool:
        """Decides a call by the precedence in docs/how-to/branches.md. The default is to deny."""
        return self._admitting(caller, destination) is not None

    def _admitting(self, caller: Caller, destination: str) -> Source | None:
        for name in (destination, "*"):
            actions = self.entries.get(name, {})
            ranked = [*caller.sources(caller.service), *caller.sources("*")]
            if actions.get(whole_site := f"dc:{caller.site}/*") == "deny":
                ranked.insert(1, whole_site)
            for source in ranked:
                if actions.get(source) == "deny":
                    return None
                if source in actions and (":" in source or not caller.is_confined):
                    return name, source
        return None

    def _is_outranked(self, denial: Source, *, are_branches: bool) -> bool:
        """Returns True if an allow admits a call of the denial, and also has calls outside of it."""
        places = [source.rpartition("/") for _, source in self.sources()]
        sites = {place.removeprefix("dc:"): are_branches for place, _, _ in places if place}
        services = {service.removeprefix("branches:") for _, _, service in places} | {"*"}
        calls = [
            (Caller(service, site, is_branch, is_local), called)
            for site, is_branch in (*sites.items(), ("a branch", True), ("a member", False))
            for service, is_local, called in product(services, (True, False), DESTINATIONS)
        ]

        def calls_of(name: str, source: str) -> set[tuple[Caller, str]]:
            return {row for row in calls if name in (row[1], "*") and row[0].is_meant_by(source)}

        denied = calls_of(*denial)
        allows = filter(None, (self._admitting(*call) for call in denied))
        return any(not calls_of(*allow) <= denied for allow in allows)

    def change(self, changes: Entries) -> None:
        """Writes all these entries or none. An empty content deletes one."""
        entries = {name: content for name, content in (self.entries | changes).items() if content}
        prefixes = [entries[name]["prefix"] for name in SHARES if name in entries]
        if any(first.startswith(second) for first, second in permutations(prefixes, 2)):
            raise Refused("overlap")
        changed = Policy(entries)
        added = changed.sources().items() - self.sources().items()
        denials = [source for source, action in added if action == "deny" and ":" in source[1]]
        verdicts = {
            any(changed._is_outranked(denial, are_branches=guess) for denial in denials)
            for guess in (True, False)
        }
        precondition(len(verdicts) == 1, "the policy does not know which sites are branches")
        if any(verdicts):
            raise Refused("would not hold")
        self.entries = entries

    def owner_of(self, name: str) -> str:
        return next((owner for owner, record in self.records.items() if name in record.entries), "")

    @property
    def shares(self) -> dict[str, Content]:
        """The entries of shared keys, by prefix."""
        return {row["prefix"]: row for name, row in self.entries.items() if name in SHARES}

    def note_primary(self, primary: str, epoch: int) -> None:
        """A former primary goes on getting the keys that it has shared, until an entry includes it.

        That lasts through edits. It also outlasts the end of the sharing, but only until the next promotion.
        """
        if epoch != self.epoch:
            shared = tuple(self.shares)
            self.holders = {
                part: row for part, row in self.holders.items() if part.startswith(shared)
            }
            self.epoch = epoch
        for prefix, share in self.shares.items():
            parts = [part for part in PREFIXES if part.startswith(prefix)]
            sites = {primary}.union(*(self.holders.get(part, ()) for part in parts))
            for part in parts:
                self.holders[part] = {site for site in sites if not _includes(share, {site})}

    def shares_with(self, site: str, *, is_branch: bool) -> Iterator[Content]:
        """Yields the entries whose keys a secondary gets. They overwrite only in sites that they include."""
        for prefix, share in self.shares.items():
            if _includes(share, {site, "branches"} if is_branch else {site}):
                yield share
            elif site in self.holders[prefix]:
                yield {"prefix": prefix}


def _includes(share: Content, names: set[str]) -> bool:
    return not {"*", *names}.isdisjoint(share["to"].split(","))
