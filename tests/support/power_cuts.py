"""A model of what a power cut leaves of a directory tree, by the guarantees of POSIX.

A file keeps the content that it had at its last sync, and a directory keeps the names that it had at its
last sync. A rename may reach the disk at any time, so its source must be durable before it. The model cannot
see the syncs of LMDB, which is written in C, and therefore trusts the content of its files.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from proconsul.runtime import portable

type _Content = bytes | dict[str, int]
"""The bytes of a file, or the inode of each name in a directory."""


class PowerCuts:
    """Follows the syncs and renames below `root`. All that exists at the start is durable."""

    def __init__(self, root: Path, open_files: ExitStack) -> None:
        self.early_renames: list[str] = []
        """The paths that were not durable when they, or their directory, were renamed."""
        self._root = root
        self._open_files = open_files
        self._durable: dict[int, _Content] = {}
        for path in _tree(root):
            self._record(path)

    def at_risk(self, top: Path | None = None) -> list[str]:
        """Returns the paths that a power cut could change now, relative to the root."""
        paths = [path for path in _tree(top or self._root) if path.suffix != ".mdb"]
        return [str(path.relative_to(self._root)) for path in paths if not self._is_durable(path)]

    def sync(self, descriptor: int) -> None:
        status = os.fstat(descriptor)
        for path in _tree(self._root):
            if os.path.samestat(path.stat(), status):
                self._record(path)

    def rename(self, real: Callable[[Path, Path], None], source: Path, target: Path) -> None:
        self.early_renames += self.at_risk(Path(source).absolute())
        real(source, target)

    def _is_durable(self, path: Path) -> bool:
        content = _content(path)
        return content == self._durable.get(path.stat().st_ino, type(content)())

    def _record(self, path: Path) -> None:
        self._durable[path.stat().st_ino] = _content(path)
        # The inode of an open file is not used again, so it identifies that file.
        for known in (path, *path.glob("*")):
            self._open_files.callback(os.close, os.open(known, os.O_RDONLY))


@contextmanager
def power_cuts(root: Path) -> Iterator[PowerCuts]:
    """While this lasts, syncs reach only the model."""
    with ExitStack() as open_files, pytest.MonkeyPatch.context() as patch:
        model = PowerCuts(root, open_files)
        patch.delattr(portable.fcntl, "F_FULLFSYNC", raising=False)
        for name in ("fsync", "fdatasync"):
            patch.setattr(os, name, model.sync, raising=False)
        for name in ("rename", "replace"):
            patch.setattr(os, name, partial(model.rename, getattr(os, name)))
        yield model


def _tree(top: Path) -> list[Path]:
    return [top, *sorted(top.rglob("*"))]


def _content(path: Path) -> _Content:
    if not path.is_dir():
        return path.read_bytes()
    # LMDB creates its lock file again.
    return {file.name: file.stat().st_ino for file in path.iterdir() if file.name != "lock.mdb"}
