"""Keeps an outdated checkout from undoing what another checkout of the same directory has applied.

All checkouts of a directory share one record, so `gitops.changes` cannot tell an old file from an edited one.
The record therefore says which checkout has last changed each entry. Only a checkout that has that change may
change the entry again:

    the change came from    this checkout has it if
    a commit                that is an ancestor of HEAD, and had the directory at the same path
    uncommitted files       the same holds for their commit, and this is the same working tree
    anywhere                git lacks the history back to it, and has only newer commits
    anywhere                a newer commit has the same version of the entry, as after a squash or a rebase
    anywhere                `.directory` lists its revision, which it gets only outside of git
    anywhere                it has neither git nor revisions, but the same place or only newer files

For example, Ada removes `vendor` from `db.hcl`, commits and applies. Bob has not pulled, so his `db.hcl`
differs from the primary's entry. Ada's commit is no ancestor of his HEAD, and he gets a conflict. If he pulls
and reverts her commit, he gets none.
"""

from __future__ import annotations

import os
import socket
import time
import uuid
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256

from proconsul.domain.mesh.config_entries.directories import ChangedEntry, Checkout, EntryClaim
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.gitops.changes import PlannedChange
from proconsul.gitops.directory import (
    ENTRY_ERRORS,
    MANIFEST,
    EntryDirectory,
    is_entry_file,
    parse_entry,
)
from proconsul.gitops.git import FileChange, Repository
from proconsul.gitops.git_files import Commit
from proconsul.gitops.ownership import Ownership
from proconsul.util.command_errors import file_errors

_ID_CHARS = 16
_SHOWN_CHARS = 10
_GONE = ""
"""The digest of an entry that the directory does not have."""


class WorkingCopy:
    """The files of a directory, with their history. The methods raise `CommandError`."""

    def __init__(self, directory: EntryDirectory, ownership: Ownership) -> None:
        self._directory = directory
        self._ownership = ownership
        self._repository = Repository.around(directory.root)
        self._worktree = _short_hash(f"{socket.gethostname()}:{os.path.realpath(directory.root)}")
        self._folder = _short_hash(self._repository.folder) if self._repository else ""
        self._digests: dict[str, dict[EntryKey, str]] = {}
        """The entry in each blob that has been read, if it has a valid one."""

    @property
    def is_in_git(self) -> bool:
        return self._repository is not None

    def conflicts(self, changes: Mapping[EntryKey, PlannedChange]) -> dict[EntryKey, PlannedChange]:
        """Returns those changes that would undo what this checkout lacks, each with its conflict."""
        ownership = self._ownership
        suspects = {
            key
            for key, change in changes.items()
            if change.changes_entry
            and not change.conflict
            # Otherwise, an export has seen a later version than the recorded one.
            and _digest(ownership.seen.get(key)) == _digest(ownership.recorded.get(key))
        }
        found = {}
        for checkout in ownership.record.checkouts:
            entries = [entry for entry in checkout.entries if _key(entry) in suspects]
            for entry in self._lacking(checkout, entries) if entries else ():
                conflict = self._describe(checkout, entry)
                found[_key(entry)] = replace(
                    changes[_key(entry)], conflict=conflict, is_outdated=True
                )
        return found

    def _lacking(self, checkout: Checkout, entries: list[ChangedEntry]) -> list[ChangedEntry]:
        repository = self._repository
        if checkout.revision in self._directory.manifest.revisions:
            return []
        if repository is None:
            return [] if self._is_unpacked_after(checkout) else entries
        if checkout.folder == self._folder and repository.contains(checkout.commit):
            is_elsewhere = checkout.worktree != self._worktree
            entries = [entry for entry in entries if entry.is_uncommitted and is_elsewhere]
        elif repository.is_cut_after(checkout.time):
            return []
        commits = (
            repository.changes_after(Commit(checkout.commit, checkout.time)) if entries else ()
        )
        for files in commits:
            made = self._made_by(repository, files)
            entries = [entry for entry in entries if not self._is_recorded(_key(entry), made)]
            if not entries:
                break
        return entries

    def _is_unpacked_after(self, checkout: Checkout) -> bool:
        """Decides for a directory that keeps no revisions, because it is read-only or a job's artifact."""
        directory = self._directory
        if directory.manifest.revisions:
            return False
        with file_errors("Cannot read the directory", str(directory.root)):
            oldest = min(
                (int(path.stat().st_mtime) for path in directory.paths.values()), default=0
            )
        return checkout.worktree == self._worktree or oldest > checkout.time

    def _made_by(self, repository: Repository, files: list[FileChange]) -> dict[EntryKey, str]:
        """Returns the digests of the entries that a commit has changed. A moved file is not a deletion."""
        files = [file for file in files if is_entry_file(file.path)]
        made = {key: _GONE for file in files for key in self._read(repository, file.old)}
        for file in files:
            made |= self._read(repository, file.new)
        return made

    def _read(self, repository: Repository, blob: str) -> dict[EntryKey, str]:
        if blob and blob not in self._digests:
            self._digests[blob] = {}
            with suppress(*ENTRY_ERRORS):  # Nobody has applied an invalid file.
                version = parse_entry(repository.read(blob))
                self._digests[blob] = {version.key: version.digest}
        return self._digests.get(blob, {})

    def _is_recorded(self, key: EntryKey, digests: Mapping[EntryKey, str]) -> bool:
        """Returns True if `digests` has the version that was last applied. Secret keys do not count."""
        recorded = _digest(self._ownership.recorded.get(key))
        if (digest := digests.get(key)) == _GONE:
            return recorded == _GONE
        return digest is not None and recorded.startswith(digest)

    def _describe(self, checkout: Checkout, entry: ChangedEntry) -> str:
        verb = "changed" if _key(entry) in self._ownership.recorded else "deleted"
        source = "a copy outside of git"
        if checkout.commit:
            source = f"the commit {checkout.commit[:_SHOWN_CHARS]}"
        if entry.is_uncommitted:
            source = f"files that were edited after {source}"
        remedy = (
            "pull it" if self.is_in_git else f"pull it, or copy the files with their {MANIFEST}"
        )
        return f"was {verb} from {source}, and this checkout lacks that change ({remedy})"

    def checkout(self, changes: Mapping[EntryKey, PlannedChange]) -> Checkout:
        """Returns what the servers should record about these changes."""
        recorded = self._ownership.recorded
        changed = {
            key: change
            for key, change in changes.items()
            if change.changes_entry or _digest(change.claim) != _digest(recorded.get(key))
        }
        uncommitted = self._uncommitted(changed)
        head = self._repository.head if self._repository else Commit("", int(time.time()))
        entries = (
            ChangedEntry(row.kind, row.name, key in uncommitted) for key, row in changed.items()
        )
        revision = uuid.uuid4().hex[-_ID_CHARS:]
        return Checkout(revision, head.id, head.time, self._folder, self._worktree, list(entries))

    def _uncommitted(self, keys: Iterable[EntryKey]) -> set[EntryKey]:
        """A directory of which git has no entry counts as generated from the commit."""
        repository = self._repository
        if repository is None or not any(map(is_entry_file, repository.committed_files())):
            return set()
        root = self._directory.root
        paths = self._directory.paths
        edited = {root / path for path in repository.uncommitted_files() if is_entry_file(path)}
        has_deletion = not edited <= set(paths.values())
        return {key for key in keys if (paths[key] in edited if key in paths else has_deletion)}

    def revisions(self) -> tuple[str, ...]:
        """Returns the recorded checkouts that `.directory` lists, or whose changes are all in the files."""
        files = {key: version.digest for key, version in self._directory.versions.items()}
        return tuple(
            checkout.revision
            for checkout in self._ownership.record.checkouts
            if checkout.revision in self._directory.manifest.revisions
            or all(
                self._is_recorded(key, {key: files.get(key, _GONE)})
                for key in map(_key, checkout.entries)
            )
        )


def _short_hash(path: str) -> str:
    return sha256(os.fsencode(path)).hexdigest()[:_ID_CHARS]


def _key(entry: ChangedEntry) -> EntryKey:
    return entry_key(entry.kind, entry.name)


def _digest(claim: EntryClaim | None) -> str:
    return claim.digest if claim else _GONE
