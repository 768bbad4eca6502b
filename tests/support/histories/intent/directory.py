"""What `config export`, `diff` and `apply` mean (see `gitops`).

`apply` changes only entries that are as the directory last saw them, so it undoes no change of somebody else.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.histories.intent.policy import (
    DESTINATIONS,
    MESH,
    SHARES,
    Content,
    Entries,
    Export,
    Policy,
    Record,
    Refused,
)
from tests.support.histories.preconditions import precondition


class Checkout(NamedTuple):
    """A second copy of a directory, which nobody updates."""

    step: int
    files: Entries
    recorded: Entries
    """The entries of the directory's record when it was copied."""


@dataclass
class Directory:
    """A folder of files. No restore rewinds it."""

    name: str
    token: str
    """The token with which its pipeline runs."""
    files: Entries = field(default_factory=dict)
    exported: Export | None = None
    """None if it was made by hand."""
    checkout: Checkout | None = None

    def _record(self, policy: Policy) -> Record:
        return policy.records.get(self.name, Record(0, {}))

    def _foreign(self, policy: Policy) -> set[str]:
        others = (record for name, record in policy.records.items() if name != self.name)
        return {name for record in others for name in record.entries}

    def _seen(self, policy: Policy) -> Entries:
        """Returns its entries as it last saw them. An export counts until the record has something newer."""
        record = self._record(policy)
        seen = dict(record.entries)
        if (export := self.exported) and export not in record.exports:
            for name in {*export.recorded, *export.entries}:
                if record.entries.get(name) == export.recorded.get(name):
                    seen[name] = export.entries.get(name, Content())
        return {name: seen[name] for name in seen.keys() - self._foreign(policy) if seen[name]}

    def export(self, policy: Policy, *, forces: bool) -> None:
        """It leaves out the entries of other directories, and loses no edit unless it is forced."""
        left_out = self._foreign(policy) - self.files.keys()
        live = {name: content for name, content in policy.entries.items() if name not in left_out}
        seen = self._seen(policy)
        for name in {*self.files, *seen}:
            if self.files.get(name) not in (live.get(name), seen.get(name)) and not forces:
                raise Refused("never applied")
        self.files = dict(live)
        record = self._record(policy)
        self.exported = Export(record.step, dict(record.entries), live)

    def _changes(self, policy: Policy, *, prunes: bool) -> Entries:
        """Returns what `apply -force` would write. An empty content stands for a deletion."""
        wanted = {name: Content() for name in self._seen(policy) if prunes} | self.files
        return {name: new for name, new in wanted.items() if new != policy.entries.get(name, {})}

    def diff(self, policy: Policy, *, prunes: bool) -> None:
        foreign = self._foreign(policy)
        unowned = policy.entries.keys() - {*self.files, *self._seen(policy), *foreign}
        has_drift = self.exported and unowned
        if has_drift or foreign & self.files.keys() or self._changes(policy, prunes=prunes):
            raise Refused("Entries that differ|overlap|would not hold")

    def clone(self, policy: Policy, step: int) -> None:
        precondition(bool(self.exported) or self.name in policy.records, "it has no ID yet")
        self.checkout = Checkout(step, dict(self.files), self._seen(policy))

    def apply_clone(self, policy: Policy, *, prunes: bool) -> None:
        """The model covers only a checkout that would undo what the directory has applied since."""
        record = self._record(policy)
        checkout = self.checkout
        precondition(checkout is not None and checkout.step < record.step, "it is not outdated")
        undone = [
            name
            for name, content in record.entries.items()
            if content == policy.entries.get(name)
            and content not in (checkout.recorded.get(name), checkout.files.get(name))
            and (prunes or name in checkout.files)
        ]
        precondition(bool(undone), "it would undo nothing")
        raise Refused("pull|Update this checkout|overlap")

    def apply(self, policy: Policy, step: int, flags: tuple[str, ...]) -> None:
        prunes = "-prune" in flags
        seen = self._seen(policy)
        changes = self._changes(policy, prunes=prunes)
        taken = self._foreign(policy) & self.files.keys()
        record = self._record(policy)
        changed = [name for name in changes if policy.entries.get(name) != seen.get(name)]
        lost = (record.taken_over & self.files.keys()) - policy.entries.keys()
        goes_back = any(
            (name, new) in record.superseded
            and _gives_access(name, policy.entries.get(name, {}), new)
            for name, new in changes.items()
        )
        if (taken or changed or lost or goes_back) and "-force" not in flags:
            raise Refused("would undo other changes")
        if changes and not self.files and "-yes" not in flags:
            raise Refused("would delete all")
        policy.change(changes)
        for name in taken:
            owner = policy.owner_of(name)
            other = policy.records[owner]
            del other.entries[name]
            policy.records[owner] = other._replace(taken_over=other.taken_over | {name})
        kept = {name: seen[name] for name in seen.keys() & policy.entries.keys()}
        if changes or not (kept | self.files == record.entries == seen):
            exports = (*record.exports, *filter(None, [self.exported]))
            entries = kept | self.files
            replaced = (
                (name, record.entries.get(name, {}))
                for name in sorted({*record.entries, *entries})
                if self.name in policy.records and record.entries.get(name) != entries.get(name)
            )
            superseded = (*record.superseded, *replaced)
            policy.records[self.name] = Record(step, entries, exports, superseded=superseded)


def _gives_access(name: str, old: Content, new: Content) -> bool:
    if name in DESTINATIONS:
        changed = (source for source in {*old, *new} if old.get(source) != new.get(source))
        return any(old.get(source) == "deny" or new.get(source) == "allow" for source in changed)
    return name == MESH or (name in SHARES and bool(new))
