"""One server's histories, in memory and in its data directory. They are not in Raft.

Observed periods grow every few seconds, and writing them that often would wear out the disk. So the
history of each site has two parts:

    part       content                                written
    settled    all that was known at the last change  to the site's file, when a finding begins or ends
    current    the periods that are still growing     for all sites together to one file, called the mark

The mark is written five minutes after a change, and less often the longer nothing happens. It is also
written before a reader gets a response, so that a crash erases no time that somebody has seen. After a crash,
the time since the last mark is unknown.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from copy import replace
from pathlib import Path
from urllib.parse import quote

from proconsul.diagnostics.sites.history.change_store import ChangeStore
from proconsul.domain.diagnosis.history import SiteHistory, merge, trim
from proconsul.federation.status.history.files import HistoryFile
from proconsul.util.throttle import TokenBucket

MARK_S = 300.0
MARK_S_MAX = 1800.0
"""Each pause is as long as the quiet time before it: 5, 10, 20, 40, 70 and 100 minutes after a change."""
READ_MARKS_MAX = 720
READ_MARK_S = 60.0
"""Readers cause that many marks in a row, which is an hour of looks, and then one in this time. A screen that
shows the history all day therefore does not wear out the disk."""
FORMER_SITES_MAX = 64
"""How many sites keep their history after they have left the federation."""


class HistoryStore:
    """Without a directory, or with a full disk, the histories are only in memory."""

    def __init__(self, data_dir: Path | None) -> None:
        self._data_dir = data_dir
        self._clock = asyncio.get_running_loop().time
        self._files: dict[str, HistoryFile[SiteHistory]] = {}
        self._mark = HistoryFile(data_dir, "mark.json", list[SiteHistory])
        self._marked_at = self._clock()
        self._changed_at = self._clock()
        self._read_marks = TokenBucket(1 / READ_MARK_S, READ_MARKS_MAX)
        self._saving = asyncio.Lock()
        """A file that is being written is no longer outdated, but is not on the disk yet."""
        self.settled: dict[str, SiteHistory] = {}
        self.current: dict[str, SiteHistory] = {}
        self.version = 0
        self.versions: dict[str, int] = {}
        """The `version` at which each settled part last changed."""
        self.changes = ChangeStore(data_dir)

    def read(self, name: str) -> SiteHistory:
        """Returns all that is known about a site."""
        current = self.current.get(name, SiteHistory(name))
        whole = merge(current, self.settled.get(name, current))
        return replace(whole, default_allow=current.default_allow)

    def add(self, *parts: SiteHistory) -> None:
        """Merges parts of one site's history into its settled part."""
        name = parts[0].name
        before = self.settled.get(name)
        after = trim(merge(before or parts[0], *parts))
        if after != before:
            self.settled[name] = after
            self._changed_at = self._clock()
            self.version += 1
            self.versions[name] = self.version
            self._file(name).is_outdated = True

    def extend(self, current: SiteHistory) -> None:
        """Replaces a site's current part. If it has only grown longer, no file becomes outdated."""
        before = self.current.get(current.name)
        self.current[current.name] = current
        self._mark.is_outdated |= current != before
        if before is None or _beginnings(before) != _beginnings(current):
            self.add(current, before or current)

    async def load(self) -> None:
        """Reads the files. Unreadable ones are renamed, so their time is unknown."""
        if self._data_dir is None:
            return
        await self.changes.load()
        directory = self._data_dir / "history/sites"
        for path in await asyncio.to_thread(lambda: sorted(directory.glob("*.json"))):
            file = HistoryFile(self._data_dir, f"sites/{path.name}", SiteHistory)
            if history := await file.load():
                self.add(history)
                self._file(history.name).is_outdated = False
        for current in await self._mark.load() or ():
            self.extend(current)

    async def save(self, *, with_mark: bool = False) -> None:
        """Writes the files that have changed, and the mark if it is due or demanded."""
        async with self._saving:
            for name, file in list(self._files.items()):
                await file.save(self.settled[name])
            pause_s = min(max(self._marked_at - self._changed_at, MARK_S), MARK_S_MAX)
            if with_mark or self._clock() - self._marked_at >= pause_s:
                self._marked_at = self._clock()
                # A site whose file lacks a finding must not be marked as observed.
                rows = self.current.values()
                saved = (row for row in rows if not self._file(row.name).is_outdated)
                await self._mark.save([_without_reasons(row) for row in saved])

    async def save_for_reader(self) -> None:
        """Makes durable what a reader is about to get, within the limit of `READ_MARKS_MAX`."""
        await self.save(with_mark=self._mark.is_outdated and self._read_marks.take(self._clock()))

    async def forget_former_sites(self, members: Collection[str]) -> None:
        """Keeps the `FORMER_SITES_MAX` other sites that were observed last."""
        await self.changes.forget_former_branches(members)
        former = self.settled.keys() - members
        ranked = sorted(former, key=lambda name: (self.settled[name].observed[-1:], name))
        for name in ranked[:-FORMER_SITES_MAX]:
            for table in (self.settled, self.current, self.versions, self._files):
                table.pop(name, None)
            if self._data_dir:
                with suppress(OSError):
                    await asyncio.to_thread((self._data_dir / "history" / site_file(name)).unlink)

    def _file(self, name: str) -> HistoryFile[SiteHistory]:
        if name not in self._files:
            self._files[name] = HistoryFile(self._data_dir, site_file(name), SiteHistory)
        return self._files[name]


def site_file(name: str) -> str:
    """Returns the file of a site's settled part, below `history/`."""
    return f"sites/{quote(name, safe='', errors='replace')}.json"


def _beginnings(history: SiteHistory) -> object:
    """Returns a value that stays equal while the periods and episodes only grow longer."""
    episodes = {(row.key, row.began_s, row.is_open) for row in history.episodes}
    return [began_s for began_s, _ in history.observed], episodes


def _without_reasons(history: SiteHistory) -> SiteHistory:
    """Keeps the mark small. The site's own file has the reasons."""
    return replace(history, episodes=tuple(replace(row, reason="") for row in history.episodes))
