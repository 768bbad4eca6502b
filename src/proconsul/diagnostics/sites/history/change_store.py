"""One server's entries about changes, in memory and in its data directory. They are not in Raft.

Each pool has a file, and a journal to which its new entries are appended. An eviction is not written,
because adding the same entries at the next start repeats it.

See docs/design/diagnosis.md.
"""

import asyncio
from collections.abc import Collection
from itertools import takewhile
from pathlib import Path
from urllib.parse import quote

from proconsul.domain.diagnosis.changes import (
    BRANCH_POOL_PREFIX,
    ChangeKey,
    ChangePool,
    KeptChanges,
)
from proconsul.federation.status.history.files import HistoryJournal

CHANGES_PER_RESPONSE = 200
FORMER_BRANCHES_MAX = 64


class ChangeStore:
    """Keeps the pools of entries. Without a directory, or with a full disk, they are only in memory."""

    def __init__(self, data_dir: Path | None) -> None:
        self._data_dir = data_dir
        self._pools: dict[str, KeptChanges] = {}
        self._files: dict[str, HistoryJournal[ChangePool]] = {}
        self._unsaved: dict[str, set[ChangeKey]] = {}
        """The pools that have changed since they were saved, with the entries that their files lack."""
        self.version = 0
        self._arrivals: dict[tuple[str, ChangeKey], int] = {}
        """All kept entries, each with the `version` at which it arrived, in that order."""

    @property
    def pools(self) -> dict[str, ChangePool]:
        """A copy of all entries, by the names of their pools."""
        return {name: pool.part() for name, pool in self._pools.items()}

    def add(self, part: ChangePool) -> None:
        """Merges a part of a pool. Adding it again changes nothing."""
        name = part.name
        pool = self._pools.get(name) or KeptChanges(name)
        dropped_until_ns = pool.dropped_until_ns
        added, evicted = pool.add(part)
        if not added and pool.dropped_until_ns == dropped_until_ns:
            return
        self._pools[name] = pool
        unsaved = self._unsaved.setdefault(name, set())
        unsaved |= added
        unsaved -= evicted
        for key in evicted:
            del self._arrivals[name, key]
        for key in sorted(added):
            self.version += 1
            self._arrivals[name, key] = self.version

    def since(self, version: int) -> tuple[tuple[ChangePool, ...], int]:
        """Returns a batch of the entries that arrived after a version, and the version to continue from."""
        news = list(takewhile(lambda row: row[1] > version, reversed(self._arrivals.items())))
        batch = news[-CHANGES_PER_RESPONSE:]
        by_pool: dict[str, list[ChangeKey]] = {}
        for (name, key), _ in batch:
            by_pool.setdefault(name, []).append(key)
        parts = tuple(self._pools[name].part(keys) for name, keys in sorted(by_pool.items()))
        return parts, self.version if len(batch) == len(news) else batch[0][1]

    async def load(self) -> None:
        """Reads the files. Unreadable ones are renamed, and the other servers fill them again."""
        if self._data_dir is None:
            return
        directory = self._data_dir / "history/changes"
        paths = await asyncio.to_thread(
            lambda: [*directory.glob("*.json"), *directory.glob("*.journal")]
        )
        for stem in sorted({path.stem for path in paths}):
            file = HistoryJournal(self._data_dir, f"changes/{stem}.json", ChangePool)
            for part in await file.load():
                is_saved = part.name not in self._unsaved
                self.add(part)
                if is_saved:
                    self._unsaved.pop(part.name, None)

    async def save(self) -> None:
        """Writes the new entries. Calls must not overlap."""
        for name in list(self._unsaved):
            if (keys := self._unsaved.pop(name, None)) is None:
                continue
            pool = self._pools[name]
            is_saved = False
            try:
                is_saved = await self._file(name).save(pool.part(keys), pool.part)
            finally:
                if not is_saved and name in self._pools:
                    self._unsaved.setdefault(name, set()).update(keys & pool.changes.keys())

    async def forget_former_branches(self, members: Collection[str]) -> None:
        """Deletes the pools of former branches, except the `FORMER_BRANCHES_MAX` with the newest entries."""
        former = sorted(
            (max(pool.changes, default=(0, 0)), name)
            for name, pool in self._pools.items()
            if name.startswith(BRANCH_POOL_PREFIX)
            and name.removeprefix(BRANCH_POOL_PREFIX) not in members
        )
        for _, name in former[:-FORMER_BRANCHES_MAX]:
            file = self._file(name)
            del self._files[name]
            self._unsaved.pop(name, None)
            for key in self._pools.pop(name).changes:
                del self._arrivals[name, key]
            await file.delete()

    def _file(self, name: str) -> HistoryJournal[ChangePool]:
        if name not in self._files:
            path = f"changes/{quote(name, safe='', errors='replace')}.json"
            self._files[name] = HistoryJournal(self._data_dir, path, ChangePool)
        return self._files[name]
