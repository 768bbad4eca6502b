"""Says which version of each entry a directory last saw, and which entries belong to other directories.

A directory sees an entry when it applies it, and when it exports it. Only `apply` writes the servers' record,
so `export` keeps its claims in the directory. Each counts until the record has something newer: another
version of that entry, or the note that this export has been applied. Otherwise an urgent change back to the
exported version would look like no change:

    step                         the live db allows    the directory last saw
    export                       web                   web, by the export
    add vendor, and apply        web, vendor           web, vendor, by the record
    intention delete vendor db   web                   web, vendor, so the next apply has a conflict

An `apply` from a checkout that lacks the export does not end its claims, which may be waiting for a merge.

`export` needs only a token that reads. The digests in its file `.directory` cover no secret key, since they
go into git.
"""

from collections.abc import Iterable, Iterator
from copy import replace
from dataclasses import dataclass
from functools import cached_property

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.directories import (
    DirectoryRecord,
    DirectoryRecords,
    EntryClaim,
)
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.gitops.directory import EntryDirectory, Manifest
from proconsul.gitops.documents import APPLIED_NOTE, EntryVersion, Versions
from proconsul.gitops.generated import without_generated

UNKNOWN_DIGEST = "unknown"
"""Stands for the version that release 0.3.0 last applied. It is unknown, so an entry that differs from
its file or is missing is a conflict."""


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
    export: str
    """The ID of the directory's last export, or ""."""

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
        if manifest.export or record.revision:
            seen = recorded | _by_key(_pending_claims(manifest, record, recorded))
        else:
            unclaimed = {key: row for key, row in stored.items() if key not in foreign}
            seen = _by_key(_claims_of_older_release(directory, unclaimed))
        seen = {key: claim for key, claim in seen.items() if key not in foreign}
        origin = directory.origin.name
        return cls(record, recorded, seen, foreign, origin, records.datacenter, manifest.export)

    @cached_property
    def taken_over(self) -> dict[EntryKey, EntryClaim]:
        """The claims that the directory has lost since its last `apply`."""
        return _by_key(self.record.taken_over)

    def moved_here(self) -> Ownership:
        """Returns the ownership in which all entries have the present origin of the directory."""
        seen = {key: replace(claim, origin=self.origin) for key, claim in self.seen.items()}
        return replace(self, seen=seen)

    def taking_over(self, keys: Iterable[EntryKey]) -> Ownership:
        """Returns the ownership in which the directory has seen what others last saw of these entries."""
        taken = {
            key: replace(self.foreign[key][1], origin=self.origin)
            for key in keys
            if key in self.foreign
        }
        return replace(self, seen=self.seen | taken)

    def owner_of(self, key: EntryKey) -> str:
        """Returns the ID of the directory whose record lists the entry, or ""."""
        if key in self.foreign:
            return self.foreign[key][0]
        return self.record.id if key in self.recorded else ""

    def claim(self, entry: kinds.ConfigEntry, digest: str) -> EntryClaim:
        """Returns the directory's claim for a version of an entry. An earlier claim keeps its origin."""
        earlier = self.seen.get(entry_key(entry.KIND, entry.name))
        version = EntryVersion(entry)
        return EntryClaim(
            kind=entry.KIND,
            name=entry.name,
            digest=digest,
            origin=earlier.origin if earlier and earlier.digest else self.origin,
            datacenter=self.datacenter if entry.KIND in kinds.LOCAL_KINDS else "",
            has_generated=without_generated(version) is not version,
        )


def _by_key(claims: Iterable[EntryClaim]) -> dict[EntryKey, EntryClaim]:
    return {entry_key(claim.kind, claim.name): claim for claim in claims}


def _pending_claims(
    manifest: Manifest, record: DirectoryRecord, recorded: dict[EntryKey, EntryClaim]
) -> Iterator[EntryClaim]:
    """Yields the claims of the last export that are newer than the record's."""
    for row in () if manifest.export in record.exports else manifest.exported:
        if recorded.get(entry_key(row.kind, row.name), EntryClaim()).digest == row.replaces:
            yield EntryClaim(
                row.kind, row.name, row.digest, row.origin, row.datacenter, row.has_generated
            )


def applied_by_older_release(directory: EntryDirectory, version: EntryVersion) -> bool:
    """Returns True if release 0.3.0 has applied the entry from a folder of this name."""
    return version.notes.get(APPLIED_NOTE, "").startswith(f"default/{directory.folder} ")


def _claims_of_older_release(directory: EntryDirectory, stored: Versions) -> list[EntryClaim]:
    """Returns claims for all entries of a directory that release 0.3.0 has used, and none for a new one.

    That release noted `OWNER DIGEST` or `default/FOLDER DIGEST` in the entries that it wrote. Two teams may
    have the same folder, so such a note shows that the directory may have been applied, but claims nothing.
    """
    notes = {key: row.notes.get(APPLIED_NOTE, "").partition(" ")[0] for key, row in stored.items()}
    named = [stored[key].entry for key, note in notes.items() if note == directory.manifest.id]
    is_applied = any(notes.get(key) for key in directory.versions) or any(
        applied_by_older_release(directory, version) for version in stored.values()
    )
    if directory.older_export is None and not (named or is_applied):
        return []
    entries = (*named, *(version.entry for version in directory.versions.values()))
    names = (*(directory.older_export or ()), *((entry.KIND, entry.name) for entry in entries))
    return [EntryClaim(kind, name, UNKNOWN_DIGEST, directory.origin.name) for kind, name in names]
