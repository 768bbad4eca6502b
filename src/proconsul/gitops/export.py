"""Makes the files of a directory equal to the primary's entries. It writes nothing to the servers."""

from copy import replace
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from msgspec.structs import asdict

from proconsul.domain.base import encode
from proconsul.domain.mesh.config_entries.directories import EntryClaim
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.gitops.changes import part_of_directory
from proconsul.gitops.directory import (
    OLDER_EXPORT,
    EntryDirectory,
    ExportedClaim,
    Manifest,
    write_entry,
    write_manifest,
)
from proconsul.gitops.documents import EntryVersion, Versions
from proconsul.gitops.generated import ACME, generator_of
from proconsul.gitops.git import Repository
from proconsul.gitops.ownership import Ownership
from proconsul.gitops.primary import PrimaryState
from proconsul.util.command_errors import CommandError, file_errors
from proconsul.util.listing import some_names

_ID_CHARS = 16


@dataclass
class ExportResult:
    """The outcome of an export."""

    exported: Versions = field(default_factory=dict)
    left_out: dict[str, list[str]] = field(default_factory=dict)
    """The titles of the entries that were not exported, by their manager."""
    written: list[Path] = field(default_factory=list)
    removed: list[Path] = field(default_factory=list)


def export(
    directory: EntryDirectory,
    state: PrimaryState,
    ownership: Ownership,
    *,
    is_complete: bool,
    takes_all: bool,
    with_keys: bool,
    forces: bool,
) -> ExportResult:
    """Writes and removes files until they match the primary. Raises `CommandError`.

    A file that matches is not rewritten.
    Without `is_complete`, only the entries that the directory already has are updated.
    """
    files = directory.versions
    stored = state.stored
    if is_complete:
        state.require_all("which a complete export needs")
    else:
        stored = {key: stored[key] for key in stored if key in files or key in ownership.seen}
    result = _select(directory, stored, ownership, takes_all=takes_all)
    locked = [row.title for row in result.exported.values() if row.lacks_secrets]
    if with_keys and locked:
        raise CommandError(
            f'The token may not read the key of the {some_names(locked)}: use one with mesh = "write"'
        )
    exported = result.exported
    stale = {key for key in files if not (key in exported and files[key].is_like(exported[key]))}
    if not forces:
        _refuse_edited(directory, ownership, exported, stale)
    for key, version in exported.items():
        if key not in files or key in stale or (with_keys and files[key].lacks_secrets):
            result.written.append(write_entry(directory, version, with_keys=with_keys))
            stale.add(key)
    for key in sorted(stale & files.keys()):
        if (path := directory.paths[key]) not in result.written:
            _remove(path)
            result.removed.append(path)
    _note_export(directory, ownership, exported, is_complete=is_complete)
    return result


def _select(
    directory: EntryDirectory, entries: Versions, ownership: Ownership, *, takes_all: bool
) -> ExportResult:
    """A file with an issued certificate would undo its next renewal, so none is ever written."""
    result = ExportResult()
    for key, stored in entries.items():
        file = directory.versions.get(key)
        version = stored if takes_all else part_of_directory(stored, file, ownership.seen.get(key))
        manager = generator_of(stored)
        if key in ownership.foreign and not (takes_all or file):
            version = None
            manager = f"the directory {ownership.owner_of(key)}"
        if version is None or manager == ACME:
            result.left_out.setdefault(manager, []).append(stored.title)
        else:
            result.exported[key] = version
    return result


def _refuse_edited(
    directory: EntryDirectory, ownership: Ownership, exported: Versions, stale: set[EntryKey]
) -> None:
    """Raises unless each stale file is as it was last exported or applied, and none would come back."""
    edited = [
        str(directory.paths[key])
        for key in sorted(stale)
        if not _is_unedited(directory.versions[key], ownership.seen.get(key), exported.get(key))
    ]
    unfiled = exported.keys() - directory.versions.keys()
    edited += (
        f"the deleted file of the {exported[key].title}"
        for key, claim in ownership.seen.items()
        if directory.has_manifest and claim.digest and key in unfiled
    )
    if edited:
        raise CommandError(
            f"These files differ from the primary, and may have changes that were never applied:"
            f" {some_names(edited)}\nCommit or apply them. Then -force replaces or removes them"
        )


def _is_unedited(file: EntryVersion, seen: EntryClaim | None, stored: EntryVersion | None) -> bool:
    if seen is None or not seen.digest.startswith(file.digest):
        return False
    if file.lacks_secrets or (file.secrets and seen.digest == file.whole_digest):
        return True
    # An export notes nothing about secrets. So if only a secret differs, the file's may be the newer one.
    return seen.digest == file.digest and not (stored and stored.digest == file.digest)


def _note_export(
    directory: EntryDirectory, ownership: Ownership, exported: Versions, *, is_complete: bool
) -> None:
    """Notes each entry that is not as the servers' record has it, including those that are gone."""
    recorded = ownership.recorded
    claims = {key: replace(recorded[key], digest="") for key in recorded.keys() - exported.keys()}
    for key, version in exported.items():
        if recorded.get(key) != ownership.claim(version.entry, version.whole_digest):
            claims[key] = ownership.claim(version.entry, version.digest)
    rows = tuple(
        ExportedClaim(**asdict(claims[key]), replaces=recorded.get(key, EntryClaim()).digest)
        for key in sorted(claims)
    )
    # Repeating an export leaves the file as it is, but one after an `apply` has another ID.
    export_id = sha256(encode((ownership.record.revision, rows))).hexdigest()[:_ID_CHARS]
    revisions = directory.manifest.revisions
    if Repository.around(directory.root) is None:
        # It is never empty, which would mean that the directory cannot keep any.
        revisions = tuple(row.revision for row in ownership.record.checkouts) or (export_id,)
    manifest = Manifest(directory.manifest.id, is_complete, export_id, rows, revisions)
    write_manifest(directory, manifest)
    if directory.older_export is not None:
        _remove(directory.root / OLDER_EXPORT)


def _remove(path: Path) -> None:
    with file_errors("Cannot remove a file", str(path)):
        path.unlink()
