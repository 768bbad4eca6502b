"""One server's entries about changes, in memory and in its data directory. They are not in Raft.

Each pool has a file, which is written only after that pool has changed.

See docs/design/diagnosis.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from urllib.parse import quote

from proconsul.domain.diagnosis.changes import (
    BRANCH_POOL_PREFIX,
    ChangePool,
    RecordedChange,
    merge_pool,
)
from proconsul.federation.status.history.files import HistoryFile

CHANGES_PER_RESPONSE = 200
FORMER_BRANCHES_MAX = 64


class ChangeStore:
    """Keeps the pools of entries. Without a directory, or with a full disk, they are only in memory."""

    def __init__(self, data_dir: Path | None) -> None:
        self._data_dir = data_dir
        self._files: dict[str, HistoryFile[ChangePool]] = {}
        self.pools: dict[str, ChangePool] = {}
        self.version = 0
        self._arrivals: dict[tuple[str, int, int], tuple[int, RecordedChange]] = {}
        """All kept entries, each with the `version` at which it arrived, in that order."""

    def add(self, part: ChangePool) -> None:
        """Merges a part of a pool. Adding it again changes nothing."""
        before = self.pools.get(part.name, ChangePool(part.name))
        after = merge_pool(before, part)
        if after == before:
            return
        self.pools[part.name] = after
        self._file(part.name).is_outdated = True
        kept = {(part.name, row.at_ns, row.id): row for row in after.changes}
        for key in {(part.name, row.at_ns, row.id) for row in before.changes} - kept.keys():
            self._arrivals.pop(key, None)
        for key, row in kept.items():
            if key not in self._arrivals:
                self.version += 1
                self._arrivals[key] = self.version, row

    def since(self, version: int) -> tuple[tuple[ChangePool, ...], int]:
        """Returns a batch of the entries that arrived after a version, and the version to continue from."""
        if version >= self.version:
            return (), self.version
        news = [arrival for arrival in self._arrivals.values() if arrival[0] > version]
        batch = news[:CHANGES_PER_RESPONSE]
        reached = self.version if len(batch) == len(news) else batch[-1][0]
        return self._as_parts(row for _, row in batch), reached

    def _as_parts(self, changes: Iterable[RecordedChange]) -> tuple[ChangePool, ...]:
        by_pool = groupby(sorted(changes, key=lambda row: row.pool), lambda row: row.pool)
        return tuple(
            ChangePool(name, tuple(rows), self.pools[name].dropped_until_ns)
            for name, rows in by_pool
        )

    async def load(self) -> None:
        """Reads the files. Unreadable ones are renamed, and the other servers fill them again."""
        if self._data_dir is None:
            return
        directory = self._data_dir / "history/changes"
        for path in await asyncio.to_thread(lambda: sorted(directory.glob("*.json"))):
            if pool := await HistoryFile(self._data_dir, f"changes/{path.name}", ChangePool).load():
                self.add(pool)
                self._file(pool.name).is_outdated = False

    async def save(self) -> None:
        """Writes the files of the pools that have changed. Calls must not overlap."""
        for name, file in list(self._files.items()):
            if pool := self.pools.get(name):
                await file.save(pool)

    async def forget_former_branches(self, members: Collection[str]) -> None:
        """Deletes the pools of former branches, except the `FORMER_BRANCHES_MAX` with the newest entries."""
        former = sorted(
            (max((row.at_ns for row in pool.changes), default=0), name)
            for name, pool in self.pools.items()
            if name.startswith(BRANCH_POOL_PREFIX)
            and name.removeprefix(BRANCH_POOL_PREFIX) not in members
        )
        for _, name in former[:-FORMER_BRANCHES_MAX]:
            del self._files[name]
            for row in self.pools.pop(name).changes:
                del self._arrivals[name, row.at_ns, row.id]
            if self._data_dir:
                with suppress(OSError):
                    await asyncio.to_thread((self._data_dir / "history" / _path(name)).unlink)

    def _file(self, name: str) -> HistoryFile[ChangePool]:
        if name not in self._files:
            self._files[name] = HistoryFile(self._data_dir, _path(name), ChangePool)
        return self._files[name]


def _path(name: str) -> str:
    return f"changes/{quote(name, safe='', errors='replace')}.json"
