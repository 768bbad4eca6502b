"""Says which version of each entry a directory last saw, and which entries belong to other directories.

A directory sees an entry when it applies it, and when it exports it. Only `apply` writes the servers' record,
so `export` keeps its claims in the directory, with the record's revision at that time. They count only until
that revision changes. Otherwise an urgent change back to the exported version would look like no change:

    step                         the live db allows    the directory last saw
    export                       web                   web, by the export
    add vendor, and apply        web, vendor           web, vendor, by the record
    intention delete vendor db   web                   web, vendor, so the next apply has a conflict
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from msgspec import structs

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.directories import (
    DirectoryRecord,
    DirectoryRecords,
    EntryClaim,
)
from proconsul.gitops.directory import EntryDirectory
from proconsul.gitops.documents import APPLIED_NOTE, Versions
from proconsul.mesh.config_entries.transition import EntryKey
from proconsul.state.tables import entry_key

UNKNOWN_DIGEST = "unknown"
"""Stands for the version that release 0.3.0 last applied. It equals no entry, and not its absence either.
Permanent, for stored data."""


@dataclass(frozen=True)
class Ownership:
    """What the servers and the last export know about one directory."""

    record: DirectoryRecord
    """It has no revision before the first `apply`."""
    recorded: dict[EntryKey, EntryClaim]
    """The claims of `record`."""
    seen: dict[EntryKey, EntryClaim]
    """The versions that the directory last saw. An empty digest means that it saw no entry."""
    foreign: dict[EntryKey, tuple[str, EntryClaim]]
    """The claims of other directories, each with the ID of its directory."""
    origin: str
    datacenter: str
    """The primary."""

    @classmethod
    def of(
        cls, directory: EntryDirectory, records: DirectoryRecords, stored: Versions
    ) -> Ownership:
        """Combines the servers' records with the directory's last export."""
        manifest = directory.manifest
        own = (record for record in records.directories if record.id == manifest.id)
        record = next(own, DirectoryRecord(manifest.id))
        foreign = {
            key: (other.id, claim)
            for other in records.directories
            if other is not record
            for key, claim in _by_key(other.claims).items()
        }
        recorded = _by_key(record.claims)
        if manifest.exported is not None and manifest.revision == record.revision:
            seen = recorded | _by_key(manifest.exported)
        elif record.revision:
            seen = recorded
        else:
            unclaimed = {key: row for key, row in stored.items() if key not in foreign}
            seen = _by_key(_claims_of_older_release(directory, unclaimed))
        seen = {key: claim for key, claim in seen.items() if key not in foreign}
        return cls(record, recorded, seen, foreign, directory.origin.name, records.datacenter)

    def moved_here(self) -> Ownership:
        """Returns the ownership in which all entries have the present origin of the directory."""
        seen = {key: structs.replace(claim, origin=self.origin) for key, claim in self.seen.items()}
        return replace(self, seen=seen)

    def owner_of(self, key: EntryKey) -> str:
        """Returns the ID of the directory whose record lists the entry, or ""."""
        if key in self.foreign:
            return self.foreign[key][0]
        return self.record.id if key in self.recorded else ""

    def claim(self, entry: kinds.ConfigEntry, digest: str) -> EntryClaim:
        """Returns the directory's claim for a version of an entry. An earlier claim keeps its origin."""
        earlier = self.seen.get(entry_key(entry.KIND, entry.name))
        return EntryClaim(
            kind=entry.KIND,
            name=entry.name,
            digest=digest,
            origin=earlier.origin if earlier and earlier.digest else self.origin,
            datacenter=self.datacenter if entry.KIND in kinds.LOCAL_KINDS else "",
        )


def _by_key(claims: Iterable[EntryClaim]) -> dict[EntryKey, EntryClaim]:
    return {entry_key(claim.kind, claim.name): claim for claim in claims}


def _claims_of_older_release(directory: EntryDirectory, stored: Versions) -> list[EntryClaim]:
    """Returns claims for all entries of a directory that release 0.3.0 has used, and none for a new one.

    That release noted `OWNER DIGEST` or `default/FOLDER DIGEST` in the entries that it wrote. Two teams may
    have the same folder, so such a note shows that the directory may have been applied, but claims nothing.
    Remove in 0.5.0.
    """
    notes = {key: row.notes.get(APPLIED_NOTE, "").partition(" ")[0] for key, row in stored.items()}
    named = [stored[key].entry for key, note in notes.items() if note == directory.manifest.id]
    is_applied = f"default/{directory.folder}" in notes.values() or any(
        notes.get(key) for key in directory.versions
    )
    if directory.older_export is None and not (named or is_applied):
        return []
    entries = (*named, *(version.entry for version in directory.versions.values()))
    names = (*(directory.older_export or ()), *((entry.KIND, entry.name) for entry in entries))
    return [EntryClaim(kind, name, UNKNOWN_DIGEST, directory.origin.name) for kind, name in names]
