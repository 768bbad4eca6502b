"""Compares the files of a working tree with those of a commit, without running the repository's filters."""

import os
from contextlib import suppress
from functools import cached_property
from pathlib import Path

lazy from dulwich.ignore import IgnoreFilter, IgnoreFilterManager
lazy from dulwich.index import Index, IndexEntry
lazy from dulwich.object_format import ObjectFormat

from proconsul.gitops.git_directory import GitDirectory


class Worktree:
    """Paths are relative to the top of the working tree. Call the methods within `reading`."""

    def __init__(self, git: GitDirectory, object_format: ObjectFormat) -> None:
        self._git = git
        self._object_format = object_format

    def differs(self, path: Path, blob: str, committed: bytes | None) -> bool:
        """Returns True if a file is not as in the blob. `committed` is None if a partial clone lacks that."""
        file = self._git.top / path
        if committed is None or not (file.is_symlink() or file.is_file()):
            return True
        present = os.fsencode(os.readlink(file)) if file.is_symlink() else file.read_bytes()
        if present.replace(b"\r\n", b"\n") == committed.replace(b"\r\n", b"\n"):
            return False
        return not self._is_filtered(path, blob, len(committed))

    def _is_filtered(self, path: Path, blob: str, blob_bytes: int) -> bool:
        """Returns True if the file is still as a filter, such as git-crypt, has made it from the blob."""
        entry = self._index.get(os.fsencode(path))
        if entry is None or entry.sha.decode() != blob or entry.size == blob_bytes:
            return False
        status = (self._git.top / path).lstat()
        return (entry.size, entry.mtime) == (status.st_size, divmod(status.st_mtime_ns, 10**9))

    @cached_property
    def _index(self) -> dict[bytes, IndexEntry]:
        """It is empty if dulwich cannot read it. Filtered files then count as edited, which is safe."""
        with suppress(Exception):
            index = Index(self._git.own / "index", object_format=self._object_format)
            return {path: entry for path, entry in index.items() if isinstance(entry, IndexEntry)}
        return {}

    def would_add(self, path: Path) -> bool:
        """Returns False for a file that git ignores, or that lies behind a link or in another repository."""
        folders = (self._git.top / folder for folder in path.parents[:-1])
        if any(folder.is_symlink() or os.path.lexists(folder / ".git") for folder in folders):
            return False
        return os.fsencode(path) in self._index or not self._ignored.is_ignored(str(path))

    @cached_property
    def _ignored(self) -> IgnoreFilterManager:
        path = self._git.shared / "info/exclude"
        filters = [IgnoreFilter.from_path(path)] if path.exists() else []
        return IgnoreFilterManager(str(self._git.top), filters, ignorecase=False)
