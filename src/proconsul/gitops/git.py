"""Asks git about the checkout that a directory is in. It never writes there, and never uses the network."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from proconsul.gitops.git_files import (
    COMMIT_ID,
    REMOTE_BRANCHES,
    Commit,
    git_directory,
    read_head,
    remote_branches_at,
)
from proconsul.util.command_errors import CommandError

_OF_HOOKS = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""git sets these for its hooks. They may be relative, or name another repository than the directory's."""


class FileChange(NamedTuple):
    """What a commit has done to one file. The IDs are those of blobs, and "" stands for no file."""

    path: str
    old: str
    new: str


@dataclass(frozen=True)
class Repository:
    """The checkout around `root`. Paths are relative to `root`. The methods raise `CommandError`."""

    root: Path
    folder: str
    """The path of `root` in the repository."""
    head: Commit
    has_history: bool
    """False if only `head` is known, because the program git is missing or refuses the repository."""

    @classmethod
    def around(cls, root: Path) -> Repository | None:
        """Returns None outside of git, and before the first commit."""
        if (files := git_directory(root)) is None:
            return None
        folder = os.path.relpath(os.path.realpath(root), files.top)
        with suppress(CommandError):
            commit, time = _git(root, "log", "-1", "--format=%H %ct", "HEAD", "--").split()
            return cls(root, folder, Commit(commit.decode(), int(time)), has_history=True)
        head = read_head(files)
        return head and cls(root, folder, head, has_history=False)

    def contains(self, commit: str) -> bool:
        """Returns True if the commit is known to be HEAD or an ancestor of it."""
        if commit == self.head.id:
            return True
        return self._has(commit) and not _git(self.root, "rev-list", "-1", commit, "^HEAD", "--")

    @cached_property
    def is_cut(self) -> bool:
        """True if the older part of the history is missing, as in a clone of depth 1."""
        if not self.has_history:
            return True
        return _git(self.root, "rev-parse", "--is-shallow-repository").strip() == b"true"

    def is_cut_after(self, time: int) -> bool:
        """Returns True if the known history begins after this Unix time, and its older part is missing."""
        if not self.has_history:
            return self.head.time > time
        if not self.is_cut:
            return False
        starts = _git(self.root, "log", "--max-parents=0", "--format=%ct", "HEAD", "--").split()
        return max(map(int, starts)) > time

    def remote_branches(self) -> list[str]:
        """Returns the branches of `origin` that had HEAD when they were last fetched, the nearest first."""
        if not self.has_history:
            files = git_directory(self.root)
            return remote_branches_at(files, self.head.id) if files else []
        options = "--contains=HEAD", "--sort=committerdate", "--format=%(refname)"
        names = os.fsdecode(_git(self.root, "for-each-ref", *options, REMOTE_BRANCHES)).split()
        return [name for name in names if name != f"{REMOTE_BRANCHES}HEAD"]

    def committed_files(self) -> set[str]:
        """Returns the files that HEAD has below `root`."""
        return self._paths("ls-tree", "-z", "-r", "--name-only", "HEAD")

    def uncommitted_files(self) -> set[str]:
        """Returns the files below `root` that differ from HEAD, including new and deleted ones."""
        changed = self._paths(
            "diff", "-z", "--name-only", "--no-renames", "--relative", "HEAD", "--"
        )
        return changed | self._paths("ls-files", "-z", "--others", "--exclude-standard")

    def changes_after(self, commit: Commit) -> Iterator[list[FileChange]]:
        """Yields the changes below `root` of each commit in HEAD that is not as old as the given one."""
        if not self.has_history:
            return
        newer = f"^{commit.id}" if self._has(commit.id) else f"--since=@{commit.time + 1} +0000"
        yield from self._changes(newer, "HEAD")

    def stashed_since(self, time: int) -> Iterator[list[FileChange]]:
        """Yields the changes below `root` that `git stash` has put aside at this Unix time or later."""
        stashes = (
            _git(self.root, "stash", "list", "--format=%ct %H %P") if self.has_history else b""
        )
        for line in stashes.decode().splitlines():
            # The parents are HEAD, the index, and maybe the untracked files.
            made, stash, _, _, *untracked = line.split()
            if int(made) >= time:
                yield from self._changes("--no-walk", "-m", "--first-parent", stash, *untracked)

    def _changes(self, *commits: str) -> Iterator[list[FileChange]]:
        raw = ("--raw", "-z", "--no-abbrev", "--no-renames", "--relative", "--root")
        log = _git(self.root, "log", *raw, "--format=%x00", *commits, "--", ".")
        for block in log.split(b"\0\0\n")[1:]:
            words = os.fsdecode(block.strip(b"\0")).split("\0")
            yield [
                FileChange(path, *(blob if blob.strip("0") else "" for blob in row.split()[2:4]))
                for row, path in zip(words[::2], words[1::2], strict=True)
            ]

    def read(self, blob: str) -> bytes:
        """Returns the contents of a file in the history."""
        return _git(self.root, "cat-file", "blob", blob)

    def _has(self, commit: str) -> bool:
        if self.has_history and COMMIT_ID.fullmatch(commit):
            with suppress(CommandError):
                return not _git(self.root, "cat-file", "-e", f"{commit}^{{commit}}")
        return False

    def _paths(self, *arguments: str) -> set[str]:
        output = _git(self.root, *arguments) if self.has_history else b""
        return set(os.fsdecode(output).split("\0")[:-1])


def _git(root: Path, *arguments: str) -> bytes:
    environment = {name: value for name, value in os.environ.items() if name not in _OF_HOOKS}
    try:
        result = subprocess.run(
            ["git", "--no-optional-locks", "-c", "log.showSignature=false", *arguments],
            cwd=root,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
    except OSError as error:
        raise CommandError(f"Cannot run git in {root}: {error}") from None
    if result.returncode:
        reason = result.stderr.decode(errors="replace").strip()
        raise CommandError(f"`git {arguments[0]}` has failed in {root}: {reason}")
    return result.stdout
