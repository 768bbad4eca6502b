"""The global data as the operator means it: config entries, the records of directories, and tokens.

An entry is known by its name alone. Its content is a small dictionary:

    db, web, *       intentions, by source    {"web": "allow", "dc:dc3/*": "deny"}
    prices, extra    shared keys              {"prefix": "prices/", "to": "dc2,branches", "overwrite": "yes"}
    mesh             the entry `mesh`         {"only": "yes"}
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import permutations
from typing import NamedTuple

Content = dict[str, str]
Entries = dict[str, Content]

DESTINATIONS = ("db", "web", "*")
SHARES = ("prices", "extra")
MESH = "mesh"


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

    def is_named_by(self, source: str) -> bool:
        """Returns True if an intention with this source could admit the caller."""
        fits = source in (*self.sources(self.service), *self.sources("*"))
        return fits and (":" in source or not self.is_confined)


class Disconnect(NamedTuple):
    step: int
    """The number of the step that requested it."""
    source: str
    destination: str


@dataclass
class Policy:
    """What the primary replicates, and a restore rewinds."""

    entries: Entries = field(default_factory=dict)
    records: dict[str, Entries] = field(default_factory=dict)
    """What each directory has last applied. No entry is in two records."""
    disconnects: set[Disconnect] = field(default_factory=set)
    tokens: set[str] = field(default_factory=set)

    def allows(self, caller: Caller, destination: str) -> bool:
        """Decides a call by the precedence in docs/how-to/branches.md. The default is to deny."""
        for name in (destination, "*"):
            actions = self.entries.get(name, {})
            ranked = [*caller.sources(caller.service), *caller.sources("*")]
            if actions.get(whole_site := f"dc:{caller.site}/*") == "deny":
                ranked.insert(1, whole_site)
            for source in ranked:
                if actions.get(source) == "deny":
                    return False
                if source in actions and caller.is_named_by(source):
                    return True
        return False

    def change(self, changes: Entries) -> None:
        """Writes all these entries or none. An empty content deletes one."""
        entries = {name: content for name, content in (self.entries | changes).items() if content}
        prefixes = [entries[name]["prefix"] for name in SHARES if name in entries]
        if any(first.startswith(second) for first, second in permutations(prefixes, 2)):
            raise Refused("overlap")
        self.entries = entries

    def owner_of(self, name: str) -> str:
        return next((owner for owner, record in self.records.items() if name in record), "")


@dataclass
class Directory:
    """A folder of files. No restore rewinds it."""

    name: str
    token: str
    """The token with which its pipeline runs."""
    files: Entries = field(default_factory=dict)
    exported: Entries | None = None
    """What the last export has seen. It is None for a directory that was made by hand."""
    is_export_newer: bool = False
    """True from an export until the next `apply`."""

    def export(self, policy: Policy) -> None:
        self.files = dict(policy.entries)
        self.exported = dict(policy.entries)
        self.is_export_newer = True

    def _known(self, policy: Policy) -> Entries:
        """Returns the entries as the directory has last seen them."""
        if self.exported is not None and (self.is_export_newer or self.name not in policy.records):
            return self.exported
        return policy.records.get(self.name, {})

    def changes(self, policy: Policy, *, prunes: bool) -> Entries:
        """Returns what `apply -force` would write. An empty content stands for a deletion."""
        pruned = {name: Content() for name in self._known(policy) if prunes}
        wanted = pruned | self.files
        return {name: new for name, new in wanted.items() if new != policy.entries.get(name, {})}

    def has_drift(self, policy: Policy) -> bool:
        unknown = policy.entries.keys() - self.files.keys() - self._known(policy).keys()
        return self.exported is not None and not all(map(policy.owner_of, unknown))

    def apply(self, policy: Policy, *, prunes: bool, forces: bool) -> None:
        known = self._known(policy)
        changes = self.changes(policy, prunes=prunes)
        for name in changes:
            is_foreign = policy.owner_of(name) not in ("", self.name)
            if not forces and (is_foreign or policy.entries.get(name) != known.get(name)):
                raise Refused("(?i)conflict")
        policy.change(changes)
        for other in policy.records.values():
            for name in changes:
                other.pop(name, None)
        record = self.files if prunes else known | self.files
        policy.records[self.name] = {
            name: content
            for name, content in record.items()
            if policy.owner_of(name) in ("", self.name)
        }
        self.is_export_newer = False
