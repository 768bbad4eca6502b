"""Compares the files of a directory, the versions that it last saw, and the primary's entries. It has no I/O.

`apply` must never undo what somebody else has done. So it changes only an entry that is as the directory last
saw it:

    the file             the primary's entry        result
    equals the entry     is not another's           nothing, but the directory has now seen it
    differs, or is new   as last seen               the file is written
    differs, or is new   changed, deleted or new    a conflict
    was deleted          as last seen               -prune deletes the entry
    was deleted          changed                    a conflict, with -prune
    never existed        belongs to no directory    drift, if the directory is complete
    exists               is another directory's     a conflict
"""

import json
from dataclasses import dataclass, field
from difflib import unified_diff

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.directories import EntryClaim
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.gitops import generated
from proconsul.gitops.documents import EntryVersion, Versions
from proconsul.gitops.ownership import UNKNOWN_DIGEST, Ownership


@dataclass(frozen=True, repr=False)
class PlannedChange:
    """Replaces `stored` by `wanted`, and the claim for the entry by `claim`."""

    kind: str
    name: str
    stored: EntryVersion | None
    wanted: EntryVersion | None
    """It is `stored` itself if only the claim changes."""
    claim: EntryClaim | None
    conflict: str = ""
    """Why it needs `-force`, as the predicate of a sentence about the entry."""
    is_outdated: bool = False
    """The conflict is with a change that the checkout lacks."""

    @property
    def title(self) -> str:
        """The kind and the name, for messages."""
        return f"{self.kind} {self.name}"

    @property
    def changes_entry(self) -> bool:
        return self.wanted is not self.stored

    @property
    def verb(self) -> str:
        """One of "create", "change" and "delete", or "adopt" or "release" if only the claim changes."""
        if not self.changes_entry:
            return "adopt" if self.claim else "release"
        if self.wanted is None:
            return "delete"
        return "change" if self.stored else "create"

    def difference(self) -> list[str]:
        """Returns the lines of a unified diff, without secret keys."""
        old, new = (
            json.dumps(side.public, indent=2, ensure_ascii=False).split("\n") if side else []
            for side in (self.stored, self.wanted)
        )
        if old == new and self.changes_entry:
            return ["Only a secret key differs."]
        return list(unified_diff(old, new, lineterm=""))[2:]


@dataclass
class Comparison:
    """How the primary differs from a directory."""

    changes: dict[EntryKey, PlannedChange] = field(default_factory=dict)
    unpruned: list[EntryVersion] = field(default_factory=list)
    """The directory's entries that have no file, and stay because `-prune` is missing."""
    unowned: list[EntryVersion] = field(default_factory=list)
    """The entries that people have written, and that belong to no directory."""


def compare(files: Versions, stored: Versions, ownership: Ownership, *, prunes: bool) -> Comparison:
    """Returns the changes in the order of their kinds and names."""
    comparison = Comparison()
    ranks = {kind: rank for rank, kind in enumerate(kinds.ENTRY_TYPES)}
    for key in sorted({*files, *stored, *ownership.seen}, key=lambda key: (ranks[key[0]], key)):
        entry = stored.get(key)
        seen = ownership.seen.get(key)
        own_part = part_of_directory(entry, files.get(key), seen)
        if key in files:
            change = _follow_file(files[key], entry, own_part, ownership)
        elif seen and seen.digest:
            change = _drop(seen, entry, own_part, ownership)
            if (own_part or change.conflict) and not prunes:
                comparison.unpruned += [own_part] if own_part else []
                change = PlannedChange(seen.kind, seen.name, entry, entry, seen)
        else:
            comparison.unowned += [own_part] if own_part and key not in ownership.foreign else []
            if seen is None:
                continue
            change = PlannedChange(seen.kind, seen.name, entry, entry, None)
        recorded = ownership.recorded.get(key)
        if change.changes_entry or change.conflict or not (change.claim == recorded == seen):
            comparison.changes[key] = change
    return comparison


def kept(key: EntryKey, stored: Versions, ownership: Ownership) -> PlannedChange:
    """Returns the change that leaves an entry and its claim as they are."""
    claim = ownership.recorded.get(key)
    entry = stored.get(key)
    return PlannedChange(key[0], claim.name if claim else key[1], entry, entry, claim)


def part_of_directory(
    stored: EntryVersion | None, file: EntryVersion | None, seen: EntryClaim | None
) -> EntryVersion | None:
    """Returns a stored entry without what our commands have generated, unless the directory has that too."""
    if stored is None or (seen and (seen.has_generated or stored.has_digest(seen.digest))):
        return stored
    if file and generated.would_replace_generated(file, stored):
        return stored
    return generated.without_generated(stored)


def _follow_file(
    file: EntryVersion,
    stored: EntryVersion | None,
    own_part: EntryVersion | None,
    ownership: Ownership,
) -> PlannedChange:
    kind = file.entry.KIND
    name = file.entry.name
    conflict = ""
    seen = ownership.seen.get(file.key)
    if seen is None and file.key in ownership.foreign:
        owner, claim = ownership.foreign[file.key]
        conflict = f"belongs to the directory {owner} from {claim.origin}"
        if not (own_part and file.is_like(own_part)) and (
            changed := _conflict(claim, own_part, ownership)
        ):
            conflict += f", and {changed}"
    elif stored is None and file.key in ownership.taken_over:
        conflict = "was taken over by another directory, and then deleted"
    if own_part and file.is_like(own_part):
        claim = ownership.claim(file.entry, own_part.whole_digest)
        return PlannedChange(kind, name, stored, stored, claim, conflict)
    if not (own_part and generated.differs_only_by_mark(file, own_part)):
        conflict = conflict or _conflict(seen, own_part, ownership)
    # A token that sees no key can still compare, and the primary refuses its writes.
    if not (stored and stored.lacks_secrets):
        file = file.with_secrets_of(stored)
    if (
        seen
        and own_part
        and seen.digest != own_part.whole_digest
        and file.secrets != own_part.secrets
    ):
        conflict = conflict or "has another secret key, which may be newer than the export"
    claim = ownership.claim(file.entry, file.whole_digest)
    return PlannedChange(kind, name, stored, _in_place_of(own_part, stored, file), claim, conflict)


def _drop(
    seen: EntryClaim,
    stored: EntryVersion | None,
    own_part: EntryVersion | None,
    ownership: Ownership,
) -> PlannedChange:
    is_gone = own_part is None and seen.datacenter in ("", ownership.datacenter)
    conflict = "" if is_gone else _conflict(seen, own_part, ownership)
    wanted = _in_place_of(own_part, stored, None) if own_part else stored
    return PlannedChange(seen.kind, seen.name, stored, wanted, None, conflict)


def _in_place_of(
    own_part: EntryVersion | None, stored: EntryVersion | None, file: EntryVersion | None
) -> EntryVersion | None:
    """Returns the entry that has the file in place of the directory's part, and keeps the rest."""
    if stored is None:
        return file
    wanted = file if own_part is stored else generated.with_generated(file, stored)
    if wanted is None and stored.entry.KIND == kinds.MESH and stored.requests:
        wanted = EntryVersion.of({"Kind": kinds.MESH})
    return wanted and EntryVersion(wanted.entry, stored.requests | wanted.spelling)


def _conflict(seen: EntryClaim | None, own_part: EntryVersion | None, ownership: Ownership) -> str:
    """Says what somebody else has done to an entry since the directory saw it, or returns ""."""
    if seen is None or not seen.digest:
        if own_part is None:
            return ""
        if generator := generated.generator_of(own_part):
            return f"is managed by {generator}"
        return "already exists, and was not written from this directory"
    if seen.digest == UNKNOWN_DIGEST:
        state = "differs from the directory" if own_part else "is missing"
        return f"{state}, and an older release may have applied it without a record"
    if seen.datacenter not in ("", ownership.datacenter):
        return (
            f"belongs to the former primary {seen.datacenter}, where it stays until you delete it,"
            f" and {ownership.datacenter} has its own"
        )
    if own_part is None:
        return "was deleted since it was exported or applied"
    return (
        "" if own_part.has_digest(seen.digest) else "has changed since it was exported or applied"
    )
