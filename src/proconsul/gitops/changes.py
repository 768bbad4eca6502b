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
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.edge.issued import is_issued
from proconsul.gitops.documents import EntryVersion
from proconsul.mesh.config_entries.transition import EntryKey
from proconsul.publishing.changes import AUTHOR

APPLIED = "proconsul-applied"
"""The key of the note. Its value is the owner and the digest, with a space between them."""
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

    def other_manager(self, stored: EntryVersion) -> str:
        """Names the other directory or command that manages an entry, or returns ""."""
        entry = stored.entry
        if isinstance(entry, kinds.InlineCertificateConfigEntry) and is_issued(entry):
            return ACME
        if owner := _applied(stored)[0]:
            return "" if owner == self.owner else f"-owner {owner}"
        author = (entry.meta or {}).get("managed-by", "")
        if isinstance(entry, kinds.ServiceIntentionsConfigEntry):
            authors = {source.description for source in entry.sources or ()}
            author = AUTHOR if authors == {AUTHOR} else author
        if author == "proconsul":
            return "proconsul services add"
        return author if author == AUTHOR else ""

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
        return stored is not None and _applied(stored) == (self.owner, version.digest)

    def mark(self, wanted: EntryVersion) -> str:
        """Returns the note for an entry that the directory writes."""
        return f"{self.owner} {wanted.digest}"


def _applied(stored: EntryVersion) -> tuple[str, str]:
    owner, _, digest = stored.notes.get(APPLIED, "").rpartition(" ")
    return owner, digest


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
        """ "create", "change", "delete", or "adopt" if only the note changes."""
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
            yield PlannedChange(new, old, ownership.mark(new), _conflict(old, ownership))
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
