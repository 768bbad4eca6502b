"""Copies of simulated disks, made file by file or block by block.

A block-level copy, such as the snapshot of a virtual machine, keeps the numbers of the inodes. No real
directory can be copied like that, so `seams.py` shows the numbers of the original to simulated processes.
"""

import os
import shutil
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class DiskImage:
    """A machine's files and units at one instant, as a power failure would leave them."""

    path: Path
    units: dict[str, list[str]]
    roles: tuple[str, ...]


class Disks:
    def __init__(self) -> None:
        self._inodes: dict[int, int] = {}
        """The numbers that processes see, by the real ones."""

    def copy(self, source: Path, target: Path, *, by_block: bool) -> None:
        """Replaces the directory `target`."""
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target, symlinks=True)
        for path in target.rglob("*"):
            original = source.joinpath(path.relative_to(target)).lstat().st_ino
            original = self._inodes.get(original, original)
            # The real number could be that of the original, since file systems reuse them.
            self._inodes[path.lstat().st_ino] = original if by_block else original + (1 << 40)

    def translate(self, status: os.stat_result) -> os.stat_result:
        """Returns the result of `stat` with the inode that a simulated process sees."""
        if status.st_ino not in self._inodes:
            return status
        _, (fields, named) = status.__reduce__()
        return os.stat_result((fields[0], self._inodes[status.st_ino], *fields[2:]), named)
