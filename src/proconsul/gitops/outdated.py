"""Keeps an outdated checkout from undoing what another checkout of the same directory has applied.

All checkouts of a directory share one record, so `gitops.changes` cannot tell an old file from an edited one.
The record therefore says which checkout has last changed each entry. Only a checkout that has that change may
change the entry again:

    the change came from    this checkout has it if
    a commit                that is an ancestor of HEAD, and had the directory at the same path
    uncommitted files       the same holds for their commit, and this is the same working tree (*)
    anywhere                git lacks the history back to it, and has only newer commits (*)
    anywhere                a newer commit has the same version of the entry, as after a squash or a rebase
    anywhere                `.directory` lists its revision, which it gets only outside of git
    anywhere                it has neither git nor revisions, but the same place or only newer files (*)

(*) Not if the file is as it was before an uncommitted change, as after `git stash`. In a clone of depth 1, a
revert looks the same. So a change counts as committed once `apply` has seen it in a commit.

For example, Ada removes `vendor` from `db.hcl`, commits and applies. Bob has not pulled, so his `db.hcl`
differs from the primary's entry. Ada's commit is no ancestor of his HEAD, and he gets a conflict. If he pulls
and reverts her commit, he gets none.

The record also lists the last 4,096 deleted entries. With one commit for the whole record, an outdated
checkout could replace that commit by a harmless change, and then prune. While a server of a full member lacks
the capability `CHECKOUTS`, `apply` records no checkouts, and says so.
"""

from __future__ import annotations

import os
import socket
import time
import uuid
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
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
from proconsul.gitops.documents import Versions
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
        self._blobs: dict[str, Versions] = {}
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
        unedited = [entry for entry in entries if self._is_unedited(entry)]
        if repository is None:
            return unedited if self._is_unpacked_after(checkout) else entries
        if checkout.folder == self._folder and repository.contains(checkout.commit):
            is_here = checkout.worktree == self._worktree
            entries = unedited if is_here else [entry for entry in entries if entry.is_uncommitted]
        elif repository.is_cut_after(checkout.time):
            entries = unedited
        commits = (
            repository.changes_after(Commit(checkout.commit, checkout.time)) if entries else ()
        )
        for files in commits:
            made = self._made_by(repository, files)
            entries = [entry for entry in entries if not self._is_recorded(_key(entry), made)]
            if not entries:
                break
        return entries

    def _is_unedited(self, entry: ChangedEntry) -> bool:
        """Returns True if the file is as it was before an uncommitted change."""
        return entry.is_uncommitted and entry.committed_digest == self._file_digest(_key(entry))

    def _file_digest(self, key: EntryKey) -> str:
        version = self._directory.versions.get(key)
        return version.whole_digest if version else _GONE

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
            made |= {key: row.digest for key, row in self._read(repository, file.new).items()}
        return made

    def _read(self, repository: Repository, blob: str) -> Versions:
        if blob and blob not in self._blobs:
            self._blobs[blob] = {}
            with suppress(*ENTRY_ERRORS):  # Nobody has applied an invalid file.
                version = parse_entry(repository.read(blob))
                self._blobs[blob] = {version.key: version}
        return self._blobs.get(blob, {})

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
        remedy = "pull it"
        if not self.is_in_git:
            remedy += f", or copy the files with their {MANIFEST}"
        elif entry.is_uncommitted:
            remedy += " once it is committed, or `git stash pop` it; if it was dropped, add -force"
        elif checkout.commit:
            remedy += "; if that commit was amended or dropped, add -force"
        if entry.is_uncommitted:
            source = f"files that were edited after {source}"
        return f"was {verb} from {source}, and this checkout lacks that change ({remedy})"

    def newly_committed(self) -> list[EntryKey]:
        """Returns the entries that were applied from uncommitted files, and that HEAD now has as applied."""
        ownership = self._ownership
        keys: list[EntryKey] = []
        for checkout in ownership.record.checkouts if self.is_in_git else ():
            entries = [
                entry
                for entry in checkout.entries
                if entry.is_uncommitted
                and _key(entry) not in ownership.foreign
                and self._has_as_recorded(_key(entry))
                and _key(entry) not in self._uncommitted
            ]
            lacking = set(self._lacking(checkout, entries)) if entries else set()
            keys += (_key(entry) for entry in entries if entry not in lacking)
        return keys

    def _has_as_recorded(self, key: EntryKey) -> bool:
        version = self._directory.versions.get(key)
        return self._is_recorded(key, {key: version.digest if version else _GONE})

    def checkout(self, changes: Mapping[EntryKey, PlannedChange]) -> Checkout:
        """Returns what the servers should record about these changes."""
        recorded = self._ownership.recorded
        uncommitted = self._uncommitted
        committed = set(self.newly_committed())
        entries = [
            ChangedEntry(row.kind, row.name, key in uncommitted, uncommitted.get(key, _GONE))
            for key, row in changes.items()
            if row.changes_entry
            or _digest(row.claim) != _digest(recorded.get(key))
            or key in committed
        ]
        head = self._repository.head if self._repository else Commit("", int(time.time()))
        revision = uuid.uuid4().hex[-_ID_CHARS:]
        return Checkout(revision, head.id, head.time, self._folder, self._worktree, entries)

    @cached_property
    def _uncommitted(self) -> dict[EntryKey, str]:
        """The digests in HEAD of the entries that differ from it.

        A directory of which git has no entry counts as generated from the commit.
        """
        repository = self._repository
        tracked = set(filter(is_entry_file, repository.committed_files() if repository else ()))
        if repository is None or not tracked:
            return {}
        edited = repository.uncommitted_files()
        paths = {self._directory.root / path for path in edited}
        digests = {key: _GONE for key, path in self._directory.paths.items() if path in paths}
        for path in edited & tracked:
            versions = self._read(repository, f"HEAD:./{path}")
            digests |= {key: version.whole_digest for key, version in versions.items()}
        return {key: digest for key, digest in digests.items() if digest != self._file_digest(key)}

    def revisions(self) -> tuple[str, ...]:
        """Returns the recorded checkouts that `.directory` lists, or whose changes are all in the files."""
        return tuple(
            checkout.revision
            for checkout in self._ownership.record.checkouts
            if checkout.revision in self._directory.manifest.revisions
            or all(map(self._has_as_recorded, map(_key, checkout.entries)))
        )


def _short_hash(path: str) -> str:
    return sha256(os.fsencode(path)).hexdigest()[:_ID_CHARS]


def _key(entry: ChangedEntry) -> EntryKey:
    return entry_key(entry.kind, entry.name)


def _digest(claim: EntryClaim | None) -> str:
    return claim.digest if claim else _GONE
