"""Compares a directory with the primary, and decides which stored entries it may replace or delete.

`apply` notes in an entry's metadata who wrote it, with a digest of the contents. `export` must not write to
the primary, so it notes in the directory what it has read.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from difflib import unified_diff
from typing import NamedTuple, TypeAlias

from proconsul.domain.codec.json_view import View
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.edge.issued import is_issued
from proconsul.gitops.documents import EntryVersion
from proconsul.mesh.config_entries.transition import EntryKey
from proconsul.publishing.changes import AUTHOR, MARK

APPLIED = "proconsul-applied"
"""The key of the note. Its value is `OWNER DIGEST` or `OWNER/FOLDER DIGEST`."""
ACME = "ACME"

Versions: TypeAlias = dict[EntryKey, EntryVersion]


class ExportedVersion(NamedTuple):
    """What `export` has read. An entry with another `create_index` is a new one with the same name."""

    digest: str
    create_index: int


@dataclass(frozen=True)
class Ownership:
    """The claims of one directory."""

    owner: str
    exported: Mapping[EntryKey, ExportedVersion]
    folders: tuple[str, ...] = ()
    """Unless the owner was chosen, the names of the directory and then of those above it."""

    def other_manager(self, stored: EntryVersion) -> str:
        """Names the other directory or command that manages an entry, or returns ""."""
        entry = stored.entry
        if isinstance(entry, kinds.InlineCertificateConfigEntry) and is_issued(entry):
            return ACME
        if owner := _applied(stored).owner:
            return "" if owner == self.owner else f"-owner {owner}"
        meta = (entry.meta or {}).items()
        sources = entry.sources if isinstance(entry, kinds.ServiceIntentionsConfigEntry) else None
        if MARK.items() <= meta or {source.description for source in sources or ()} == {AUTHOR}:
            return AUTHOR
        return "proconsul services add" if MANAGED_BY.items() <= meta else ""

    def manages(self, stored: EntryVersion) -> bool:
        """Returns True if the directory has written the entry, or has got it from an export."""
        exported = self.exported.get(stored.key)
        is_exported = exported is not None and exported.create_index == stored.entry.create_index
        return (is_exported or APPLIED in stored.notes) and not self.other_manager(stored)

    def has_seen(self, version: EntryVersion, stored: EntryVersion | None) -> bool:
        """Returns True if these contents were last exported, or last applied over the `stored` entry."""
        exported = self.exported.get(version.key)
        if exported is not None and exported.digest == version.digest:
            return True
        return stored is not None and self.has_applied(version, stored)

    def has_applied(self, version: EntryVersion, stored: EntryVersion) -> bool:
        """Returns True if these contents were last applied over the `stored` entry."""
        note = _applied(stored)
        return (note.owner, note.digest) == (self.owner, version.digest)

    def mark(self, wanted: EntryVersion) -> str:
        """Returns the note for an entry that the directory writes."""
        return f"{'/'.join((self.owner, *self.folders[:1]))} {wanted.digest}"

    def other_folder(self, wanted: Versions, stored: Versions) -> str:
        """Names another directory with the same default owner whose entries `-prune` would delete.

        A directory that has one of its entries counts as a copy of it, unless it lies below it.
        """
        if not self.folders:
            return ""
        origins = {key: _applied(row).folder for key, row in stored.items() if self.manages(row)}
        copied = {origins.get(key) for key in wanted}.difference(self.folders[1:])
        pruned = {origins[key] for key in origins.keys() - wanted.keys() - self.exported.keys()}
        return min(pruned - copied - {"", self.folders[0]}, default="")


class _AppliedNote(NamedTuple):
    owner: str
    folder: str
    digest: str


def _applied(stored: EntryVersion) -> _AppliedNote:
    writer, _, digest = stored.notes.get(APPLIED, "").rpartition(" ")
    owner, _, folder = writer.partition("/")
    return _AppliedNote(owner, folder, digest)


@dataclass(frozen=True, repr=False)
class PlannedChange:
    """Replaces `stored` by `wanted`. At most one is None."""

    wanted: EntryVersion | None
    stored: EntryVersion | None
    mark: str = ""
    conflict: str = ""
    """Why it needs `-force`, as the predicate of a sentence about the entry."""

    @property
    def subject(self) -> EntryVersion:
        """The wanted version, or else the stored one."""
        version = self.wanted or self.stored
        assert version is not None
        return version

    @property
    def key(self) -> EntryKey:
        return self.subject.key

    @property
    def verb(self) -> str:
        """One of "create", "change" and "delete", or "adopt" if only the note changes."""
        if self.wanted is None or self.stored is None:
            return "create" if self.wanted else "delete"
        return "adopt" if self.wanted.is_like(self.stored) else "change"

    @property
    def action(self) -> str:
        """For example, "create the service-defaults web"."""
        return f"{self.verb} the {self.subject.title}"

    def body(self) -> View:
        """Returns the JSON to write, with the stored notes and ours."""
        document = self.subject.document
        notes = (self.stored.notes if self.stored else {}) | {APPLIED: self.mark}
        return document | {"Meta": document.get("Meta", {}) | notes}

    def difference(self) -> list[str]:
        """Returns the lines of a unified diff, without secret keys."""
        old, new = (
            json.dumps(side.public, indent=2, ensure_ascii=False).split("\n") if side else []
            for side in (self.stored, self.wanted)
        )
        if old == new and self.verb == "change":
            return ["Only a secret key differs."]
        return list(unified_diff(old, new, lineterm=""))[2:]


def compare(
    wanted: Versions, stored: Versions, ownership: Ownership, *, prunes: bool, forces: bool = False
) -> Iterator[PlannedChange]:
    """Yields the changes, with writes in the order of their kinds and then deletions in the reverse one."""
    ranks = {kind: rank for rank, kind in enumerate(kinds.ENTRY_TYPES)}
    keys = sorted(wanted | stored, key=lambda key: (ranks[key[0]], key))
    for key in filter(wanted.__contains__, keys):
        new = wanted[key]
        old = stored.get(key)
        if old is None:
            yield PlannedChange(new, None, ownership.mark(new))
        elif not new.is_like(old):
            conflict = _conflict(old, ownership)
            if new.digest == old.digest and not ownership.has_applied(old, old):
                conflict = conflict or "has another secret key, which may be newer than the export"
            yield PlannedChange(new, old, ownership.mark(new), conflict)
        elif _needs_adoption(old, ownership, forces=forces):
            yield PlannedChange(new, old, ownership.mark(new))
    for key in reversed(keys) if prunes else ():
        if key not in wanted and ownership.manages(stored[key]):
            yield PlannedChange(None, stored[key], conflict=_conflict(stored[key], ownership))


def _needs_adoption(stored: EntryVersion, ownership: Ownership, *, forces: bool) -> bool:
    if manager := ownership.other_manager(stored):
        return forces and manager != ACME
    return not (ownership.manages(stored) and ownership.has_seen(stored, stored))


def _conflict(stored: EntryVersion, ownership: Ownership) -> str:
    if ownership.has_seen(stored, stored):
        return ""
    if manager := ownership.other_manager(stored):
        return f"is managed by {manager}"
    if ownership.manages(stored):
        return "has changed since it was exported or applied"
    return "was written in another way"
