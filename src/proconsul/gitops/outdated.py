"""Keeps an outdated checkout from undoing what another checkout of the same directory has applied.

All checkouts of a directory share one record, so `gitops.changes` cannot tell an old file from an edited one.
The record therefore says which checkout has last changed each entry. Only a checkout that has that change may
change the entry again:

    the change came from    this checkout has it if
    a commit                that is an ancestor of HEAD, and had the directory at the same path
    a pushed commit         git lacks the history back to it, but HEAD is newer and on the same remote branch
    uncommitted files       their commit is an ancestor of HEAD, and this is the same working tree (*)
    anywhere                a newer commit has the same version of the entry, as after a squash or a rebase
    anywhere                `.directory` lists its revision, which it gets only outside of git
    anywhere                it has neither git nor revisions, but the same place or only newer files (*)

(*) Not if the file is as it was before an uncommitted change, or if a later stash changes the entry.

The second row is the usual job of CI, with a clone of depth 1. A newer commit alone proves nothing, because
the change may be on another branch, or not be pushed yet. So when `apply` finds a change in a commit or on a
branch that the record does not name, it records that place.

For example, Ada removes `vendor` from `db.hcl`, commits and applies. Bob has not pulled, so his `db.hcl`
differs from the primary's entry. Ada's commit is no ancestor of his HEAD, and he gets a conflict. If he pulls
and reverts her commit, he gets none.

Outside of git, nothing tells old files that were unpacked again from a deliberate revert. So the record also
lists earlier versions, and there a return to one of them is a conflict if it may give access.

The record also lists the last 4,096 deleted entries. With one commit for the whole record, an outdated
checkout could replace that commit by a harmless change, and then prune.
"""

import os
import socket
import time
import uuid
from collections.abc import Iterator, Mapping
from contextlib import suppress
from copy import replace
from functools import cached_property
from hashlib import sha256

from proconsul.domain.mesh.config_entries.directories import (
    BRANCHES_MAX,
    ChangedEntry,
    Checkout,
    EntryClaim,
)
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.gitops.access import may_give_access
from proconsul.gitops.changes import PlannedChange
from proconsul.gitops.directory import (
    ENTRY_ERRORS,
    MANIFEST,
    EntryDirectory,
    is_entry_file,
    parse_entry,
)
from proconsul.gitops.documents import Versions
from proconsul.gitops.git import Commit, FileChange, Repository
from proconsul.gitops.ownership import Ownership
from proconsul.util.command_errors import file_errors

_ID_CHARS = 16
_SHOWN_CHARS = 10
_GONE = ""
"""The digest of an entry that the directory does not have."""
_GOES_BACK = (
    "was changed after these files were applied, and going back may give access again"
    " (use the newer files; if you mean to go back, add -force)"
)


class WorkingCopy:
    """The files of a directory, with their history. The methods raise `CommandError`."""

    def __init__(self, directory: EntryDirectory, ownership: Ownership) -> None:
        self._directory = directory
        self._ownership = ownership
        self._repository = Repository.around(directory.root)
        self._worktree = _short_hash(f"{socket.gethostname()}:{os.path.realpath(directory.root)}")
        self._folder = _short_hash(self._repository.folder) if self._repository else ""
        self._blobs: dict[str, Versions | None] = {"": {}}
        """The entry in each blob that has been read, if it is valid. None if a partial clone lacks it."""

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
        found = {
            key: replace(changes[key], conflict=_GOES_BACK, is_outdated=True)
            for key in self._going_back(changes)
        }
        for checkout in ownership.record.checkouts:
            entries = [entry for entry in checkout.entries if _key(entry) in suspects]
            for entry in self._lacking(checkout, entries) if entries else ():
                conflict = self._describe(checkout, entry)
                found[_key(entry)] = replace(
                    changes[_key(entry)], conflict=conflict, is_outdated=True
                )
        return found

    def _going_back(self, changes: Mapping[EntryKey, PlannedChange]) -> Iterator[EntryKey]:
        """Yields the entries that would give access by returning to an earlier version, outside of git."""
        superseded = {(_key(row), row.digest) for row in self._ownership.record.superseded}
        for key, change in () if self.is_in_git else changes.items():
            is_earlier = (key, _digest(change.claim)) in superseded
            if is_earlier and change.changes_entry and not change.conflict:
                old, new = (side.public if side else {} for side in (change.stored, change.wanted))
                if may_give_access(change.kind, old, new):
                    yield key

    def _lacking(self, checkout: Checkout, entries: list[ChangedEntry]) -> list[ChangedEntry]:
        repository = self._repository
        if checkout.revision in self._directory.manifest.revisions:
            return []
        unedited = [entry for entry in entries if self._is_unedited(entry)]
        if repository is None:
            return unedited if self._is_unpacked_after(checkout) else entries
        if checkout.folder == self._folder and repository.contains(checkout.commit):
            if checkout.worktree == self._worktree:
                stashed = self._stashed(checkout)
                entries = [row for row in entries if row in unedited or _key(row) in stashed]
            else:
                entries = [entry for entry in entries if entry.is_uncommitted]
        elif self._shares_branch(checkout) and repository.is_cut_after(checkout.time):
            entries = [entry for entry in entries if entry.is_uncommitted]
        commits = (
            repository.changes_after(Commit(checkout.commit, checkout.time)) if entries else ()
        )
        for files in commits:
            made = self._made_by(repository, files)
            entries = [entry for entry in entries if not self._is_recorded(_key(entry), made)]
            if not entries:
                break
        return entries

    @cached_property
    def _branches(self) -> list[str]:
        """The digests include the origin, because a fork and a copied folder have the same branches."""
        names = self._repository.remote_branches() if self._repository else []
        return [_short_hash(f"{self._directory.origin.name} {name}") for name in names]

    def _shares_branch(self, checkout: Checkout) -> bool:
        return not set(self._branches).isdisjoint(checkout.branches)

    def _stashed(self, checkout: Checkout) -> set[EntryKey]:
        """Returns the entries with uncommitted changes that may have moved from the files to a stash."""
        repository = self._repository
        keys = {_key(entry) for entry in checkout.entries if entry.is_uncommitted}
        if repository is None or not keys:
            return set()
        stashes = repository.stashed_since(checkout.time)
        return keys & {key for files in stashes for key in self._made_by(repository, files)}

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
        written = [self._read(repository, file.new) for file in files]
        made = {}
        if None not in written:  # A file that a partial clone lacks may have any entry.
            made = {key: _GONE for file in files for key in self._read(repository, file.old) or ()}
        for versions in filter(None, written):
            made |= {key: row.digest for key, row in versions.items()}
        return made

    def _read(self, repository: Repository, blob: str) -> Versions | None:
        if blob not in self._blobs:
            data = repository.read(blob)
            self._blobs[blob] = None if data is None else {}
            with suppress(*ENTRY_ERRORS):  # Nobody has applied an invalid file.
                if data is not None:
                    version = parse_entry(data)
                    self._blobs[blob] = {version.key: version}
        return self._blobs[blob]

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
        return f"was {verb} from {source}, and {self._lack_and_remedy(checkout, entry)}"

    def _lack_and_remedy(self, checkout: Checkout, entry: ChangedEntry) -> str:
        repository = self._repository
        remedy = "pull it"
        if repository is None:
            remedy = f"use the newer files, with their {MANIFEST}; to go back, add -force"
        elif checkout.worktree == self._worktree and _key(entry) in self._stashed(checkout):
            return "that change may be in a stash (`git stash pop` it, or drop the stash)"
        elif entry.is_uncommitted:
            remedy += " once it is committed, or `git stash pop` it; if it was dropped, add -force"
        elif checkout.commit:
            remedy += "; if that commit was amended or dropped, add -force"
        if repository and repository.is_cut_after(checkout.time):
            return (
                "this clone lacks the history that would show whether it has that change"
                " (run `git fetch --unshallow`, or let CI fetch all commits)"
            )
        if repository and repository.lacked_objects:
            remedy += "; if it was squashed or rebased, clone without --filter"
        return f"this checkout lacks that change ({remedy})"

    def newly_committed(self) -> list[EntryKey]:
        """Returns the entries that HEAD has as they were applied, and for which it is the better proof.

        They were applied from uncommitted files, or from a commit that later clones of this depth and
        branch could not place.
        """
        ownership = self._ownership
        if (repository := self._repository) is None:
            return []
        keys: list[EntryKey] = []
        for checkout in ownership.record.checkouts:
            is_unplaced = repository.is_cut and self._branches and not self._shares_branch(checkout)
            entries = [
                entry
                for entry in checkout.entries
                if (entry.is_uncommitted or is_unplaced)
                and _key(entry) not in ownership.foreign
                and self._has_as_recorded(_key(entry))
                and _key(entry) not in self._uncommitted
            ]
            # A first commit does not show its deletions.
            is_newer = not entries or repository.is_cut_after(checkout.time)
            lacking = set() if is_newer else set(self._lacking(checkout, entries))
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
        branches = self._branches[:BRANCHES_MAX]
        return Checkout(
            revision, head.id, head.time, self._folder, self._worktree, entries, branches
        )

    @cached_property
    def _uncommitted(self) -> dict[EntryKey, str]:
        """The digests in HEAD of the entries that differ from it.

        A directory of which git has no entry counts as generated from the commit.
        """
        repository = self._repository
        tracked = set(filter(is_entry_file, repository.committed_files if repository else ()))
        if repository is None or not tracked:
            return {}
        directory = self._directory
        keys = {str(path.relative_to(directory.root)): key for key, path in directory.paths.items()}
        edited = repository.uncommitted_files(tracked | keys.keys())
        digests = {keys[path]: _GONE for path in edited & keys.keys()}
        for path in edited & tracked:
            versions = self._read(repository, repository.committed_files[path]) or {}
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


def _key(entry: ChangedEntry | EntryClaim) -> EntryKey:
    return entry_key(entry.kind, entry.name)


def _digest(claim: EntryClaim | None) -> str:
    return claim.digest if claim else _GONE
