"""Reads the history of the git checkout that a directory is in.

It writes nothing, runs no program, and never uses the network. What a shallow or partial clone lacks is
therefore unknown, and proves nothing. Any other missing or damaged object is an error.
"""

import os
import re
import stat
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

lazy from dulwich import objects
lazy from dulwich.diff_tree import tree_changes
lazy from dulwich.objects import ObjectID

from proconsul.gitops.git_directory import GitDirectory, reading
from proconsul.gitops.git_worktree import Worktree

_CLOCK_SKEW_S = 24 * 3600
"""The search for the branches that have HEAD ends at commits that are this much older."""


class Commit(NamedTuple):
    """A commit, with the committer's Unix time in seconds."""

    id: str
    time: int


class FileChange(NamedTuple):
    """What a commit has done to one file. The IDs are those of blobs, and "" stands for no file."""

    path: str
    old: str
    new: str


class _Node(NamedTuple):
    time: int
    tree: "ObjectID"  # noqa: UP037 - the import stays lazy
    parents: "Sequence[ObjectID]"  # noqa: UP037 - the import stays lazy
    """It is empty where a shallow clone ends."""


class Repository:
    """The checkout around `root`. Paths are relative to `root`. The methods raise `CommandError`."""

    def __init__(self, git: GitDirectory, root: Path) -> None:
        self._git = git
        self.folder = os.path.relpath(os.path.realpath(root), git.top)
        """The path of `root` in the repository."""
        self._store = git.open_objects()
        weakref.finalize(self, self._store.close)
        self._refs = git.read_refs()
        self._shallow = git.shallow_commits()
        self._nodes: dict[ObjectID, _Node] = {}
        self.lacked_objects = False
        """True once an object was needed that this partial clone lacks."""

    @classmethod
    def around(cls, root: Path) -> Repository | None:
        """Returns None outside of git, and before the first commit."""
        if (git := GitDirectory.around(root)) is None:
            return None
        with reading(git.top):
            repository = cls(git, root)
            return None if repository._is_new() else repository

    def _is_new(self) -> bool:
        """A branch without a commit looks like one whose ref is lost, unless there is no commit at all."""
        if self._refs.head:
            self._node(self._refs.head)
            return False
        found = (self._store[name] for name in self._store)
        if self._refs.remote_branches or any(isinstance(row, objects.Commit) for row in found):
            raise ValueError("HEAD names a branch that has no commit")
        return True

    @property
    def _head(self) -> ObjectID:
        assert self._refs.head
        return self._refs.head

    @property
    def head(self) -> Commit:
        return Commit(self._head.decode(), self._nodes[self._head].time)

    def contains(self, commit: str) -> bool:
        """Returns True if the commit is known to be HEAD or an ancestor of it."""
        with reading(self._git.top):
            return self._has(commit) and ObjectID(commit.encode()) in self._walk([self._head])

    @property
    def is_cut(self) -> bool:
        """True if the older part of the history is missing, as in a clone of depth 1."""
        return bool(self._shallow)

    def is_cut_after(self, time: int) -> bool:
        """Returns True if the known history begins after this Unix time, and its older part is missing."""
        with reading(self._git.top):
            nodes = map(self._node, self._walk([self._head]) if self.is_cut else ())
            return any(node.time > time and not node.parents for node in nodes)

    def remote_branches(self) -> list[str]:
        """Returns the branches of `origin` that had HEAD when they were last fetched, the nearest first."""
        oldest = self.head.time - _CLOCK_SKEW_S
        children = defaultdict[ObjectID, list[ObjectID]](list)

        def later_parents(commit: ObjectID) -> Sequence[ObjectID]:
            node = self._node(commit)
            return node.parents if node.time >= oldest and commit != self._head else ()

        with reading(self._git.top):
            # As in git, a branch whose commit is missing is skipped.
            tips = {
                name: at for name, at in self._refs.remote_branches.items() if at in self._store
            }
            for commit in self._walk(tips.values(), later_parents):
                for parent in later_parents(commit):
                    children[parent].append(commit)
        descendants = set(self._walk([self._head], children.__getitem__))
        names = (name for name, tip in tips.items() if tip in descendants)
        return sorted(names, key=lambda name: (self._nodes[tips[name]].time, name))

    @cached_property
    def committed_files(self) -> dict[str, str]:
        """The IDs of the blobs that HEAD has below `root`, by their paths."""
        with reading(self._git.top):
            return {file.path: file.new for file in self._compare(None, self._tree(self._head))}

    def uncommitted_files(self, paths: Iterable[str]) -> set[str]:
        """Returns those of the files that differ from HEAD, including new and deleted ones."""
        worktree = Worktree(self._git, self._store.object_format)
        found = set()
        for path in paths:
            blob = self.committed_files.get(path, "")
            committed = self.read(blob) if blob else None
            file = Path(self.folder, path)
            with reading(self._git.top):
                if worktree.differs(file, blob, committed) if blob else worktree.would_add(file):
                    found.add(path)
        return found

    def changes_after(self, commit: Commit) -> Iterator[list[FileChange]]:
        """Yields the changes below `root` of each commit in HEAD that is not as old as the given one.

        As in `git log`, a merge has no changes of its own, and a side whose changes it drops is left out.
        """
        with reading(self._git.top):
            older = set(self._walk([ObjectID(commit.id.encode())] if self._has(commit.id) else []))

            def is_newer(other: ObjectID) -> bool:
                return other not in older if older else self._node(other).time > commit.time

            def sources(child: ObjectID) -> Iterable[ObjectID]:
                return filter(is_newer, self._merged_parents(child))

            for newer in self._walk(filter(is_newer, [self._head]), sources):
                if len(self._node(newer).parents) < 2:
                    yield self._changes(newer)

    def stashed_since(self, time: int) -> Iterator[list[FileChange]]:
        """Yields the changes below `root` that `git stash` has put aside at this Unix time or later."""
        with reading(self._git.top):
            for stash in self._refs.stashes:
                if (node := self._node(stash)).time >= time:
                    # The parents are HEAD, the index, and maybe the untracked files.
                    yield from map(self._changes, (stash, *node.parents[2:]))

    def read(self, blob: str) -> bytes | None:
        """Returns the contents of a file in the history, or None if this partial clone lacks it."""
        with reading(self._git.top):
            try:
                return self._store[ObjectID(blob.encode())].as_raw_string()
            except KeyError as error:
                self._note_missing(error)
                return None

    def _has(self, commit: str) -> bool:
        is_id = re.fullmatch(f"[0-9a-f]{{{len(self._head)}}}", commit)
        return bool(is_id) and ObjectID(commit.encode()) in self._store

    def _node(self, name: ObjectID) -> _Node:
        if name not in self._nodes:
            commit = self._store[name]
            if not isinstance(commit, objects.Commit):
                raise ValueError(f"{name.decode()} is no commit")
            parents = () if name in self._shallow else commit.parents
            self._nodes[name] = _Node(commit.commit_time, commit.tree, parents)
        return self._nodes[name]

    def _walk(
        self,
        starts: Iterable[ObjectID],
        successors: Callable[[ObjectID], Iterable[ObjectID]] | None = None,
    ) -> Iterator[ObjectID]:
        """Yields commits breadth first, by default along their parents.

        dulwich's walker orders them by time, and can misjudge ancestry after a rebase or with a wrong clock.
        """
        queue = list(dict.fromkeys(starts))
        seen = set(queue)
        for commit in queue:
            yield commit
            following = successors(commit) if successors else self._node(commit).parents
            new = [other for other in following if other not in seen]
            seen.update(new)
            queue.extend(new)

    def _merged_parents(self, commit: ObjectID) -> Sequence[ObjectID]:
        """Returns only one parent if a merge has taken the whole directory from it."""
        parents = self._node(commit).parents
        try:
            for parent in parents if len(parents) > 1 else ():
                if self._tree(parent) == self._tree(commit):
                    return [parent]
        except KeyError as error:
            self._note_missing(error)
            return parents[:1]
        return parents

    def _changes(self, commit: ObjectID) -> list[FileChange]:
        """Compares a commit with its first parent."""
        parents = self._node(commit).parents
        try:
            return self._compare(self._tree(parents[0]) if parents else None, self._tree(commit))
        except KeyError as error:
            self._note_missing(error)
            return []

    def _tree(self, commit: ObjectID) -> ObjectID | None:
        """Returns the tree of `root`, or None if the commit lacks the directory."""
        found = self._node(commit).tree
        for name in map(os.fsencode, Path(self.folder).parts):
            tree = self._store[found]
            if not (
                isinstance(tree, objects.Tree) and name in tree and stat.S_ISDIR(tree[name][0])
            ):
                return None
            found = tree[name][1]
        return found

    def _compare(self, old: ObjectID | None, new: ObjectID | None) -> list[FileChange]:
        files = []
        for change in tree_changes(self._store, old, new):
            sides = change.old, change.new
            path = next(side.path for side in sides if side)
            blobs = [
                side.sha.decode() if side and not objects.S_ISGITLINK(side.mode) else ""
                for side in sides
            ]
            if any(blobs):
                files.append(FileChange(os.fsdecode(path), *blobs))
        return files

    def _note_missing(self, error: KeyError) -> None:
        if not self._git.is_partial:
            raise error
        self.lacked_objects = True
