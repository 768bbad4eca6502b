"""One server's record of connections. The rows are in its data directory, and only an index is in memory.

    below history/connections/              content
    ENTRANCE.json                           an `EntranceLog`
    ENTRANCE.pages/OPENED-PERSON.json       a `ConnectionPage`

Each file has a journal. Unlike the rest of the history, a change counts only once it is on disk, because the
entrance forgets what the servers confirm.
"""

import asyncio
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from urllib.parse import quote, unquote

from proconsul.diagnostics.sites.history.connections import retention
from proconsul.diagnostics.sites.history.connections.retention import KeptPage
from proconsul.domain.diagnosis import connections as c
from proconsul.domain.errors import DomainError
from proconsul.federation.status.history.files import HistoryJournal

DIGESTS_PER_RESPONSE = 1000
RECENT_PAGES_MAX = 64
_PAGE_FILE = re.compile(r"(?P<opened_ns>\d+)-(?P<person>.+)\.(json|journal)(\.unreadable-.+)?")


class ConnectionStore:
    """Await `load` first. The other methods raise `DomainError` if the disk fails."""

    def __init__(self, data_dir: Path | None) -> None:
        """Without a directory, all pages stay in memory."""
        self._data_dir = data_dir
        self._using_files = asyncio.Lock()
        self._log_files: dict[str, HistoryJournal[c.EntranceLog]] = {}
        self._recent: dict[
            c.PageKey, tuple[HistoryJournal[c.ConnectionPage], c.ConnectionPage]
        ] = {}
        """The pages that were written last, in that order."""
        self._versions: dict[str | c.PageKey, int] = {}
        """All logs and pages, each with the `version` of its last change, in that order."""
        self.version = 0
        self.logs: dict[str, c.EntranceLog] = {}
        self.pages: dict[c.PageKey, KeptPage] = {}

    async def load(self) -> None:
        """Builds the index. Unreadable files are renamed, and the other servers fill them again."""
        if self._data_dir is None:
            return
        names, keys = await asyncio.to_thread(_list_files, self._data_dir / "history/connections")
        for name in sorted(names):
            self._index_log(c.EntranceLog(name).merged(*await self._log_file(name).load()))
        for key in sorted(keys):
            page = _empty(key).merged(*await self._page_file(key).load())
            self._index_page(KeptPage.of(page) if page.rows else KeptPage.unreadable(key))
        for name in names:  # A crash may have interrupted an eviction.
            await self._delete_dropped(name)

    async def add(self, logs: Iterable[c.EntranceLog], pages: Sequence[c.ConnectionPage]) -> None:
        """Merges parts of logs and pages, and returns once they are on disk."""
        async with self._using_files:
            for page in pages:
                await self._add_page(page)
            # A log says that rows have arrived, so it follows them.
            for part in logs:
                await self._add_log(part)
            for name in sorted({page.entrance for page in pages}):
                await self._evict(name)

    async def read(self, key: c.PageKey) -> c.ConnectionPage:
        """Returns a page. It has no rows if it is not kept."""
        async with self._using_files:
            return await self._read(key)

    def news(self, version: int) -> c.ConnectionExchange:
        """Returns a batch of what has changed after a version."""
        changed = [item for item in self._versions.items() if item[1] > version]
        batch = changed[:DIGESTS_PER_RESPONSE]
        return c.ConnectionExchange(
            version=batch[-1][1] if batch else version,
            has_more=len(changed) > len(batch),
            logs=tuple(self.logs[name] for name, _ in batch if isinstance(name, str)),
            digests=tuple(
                c.PageDigest(key, self.pages[key].digest)
                for key, _ in batch
                if isinstance(key, c.PageKey)
            ),
        )

    def differs(self, other: c.PageDigest) -> bool:
        """Returns True if another server's page may have rows that we lack."""
        kept = self.pages.get(other.key)
        return kept is None or kept.digest != other.digest

    def count_people(self, entrance: str, more: Iterable[str]) -> int:
        """Returns how many people an entrance would have in the record."""
        dropped = self.logs.get(entrance, c.EntranceLog(entrance)).dropped
        with_pages = (key.person for key in self.pages if key.entrance == entrance)
        return len({*with_pages, *(row.person for row in dropped), *more})

    async def expire(self, now_ns: int) -> None:
        """Deletes the pages that are older than a year."""
        async with self._using_files:
            expiry_ns = retention.expiry_ns(self.pages.values(), now_ns)
            await self._delete([key for key, row in self.pages.items() if row.last_ns < expiry_ns])

    async def _add_page(self, part: c.ConnectionPage) -> None:
        part.check()
        key = part.key
        if not part.rows:
            return
        if key.opened_ns <= self._dropped_until_ns(key.entrance).get(key.person, -1):
            late = _empty(key).merged(part)
            trace = retention.dropped(KeptPage.of(late), late)
            await self._add_log(c.EntranceLog(key.entrance, dropped=(trace,)))
            return
        before = await self._read(key)
        page = before.merged(part)
        if page == before:
            return
        file, _ = self._recent.get(key) or (self._page_file(key), None)
        self._recent[key] = self._recent.pop(key, (file, before))
        if not await file.save(part, lambda: page):
            raise DomainError(_CANNOT_WRITE)
        self._recent[key] = file, page
        self._index_page(KeptPage.of(page))
        while self._data_dir and len(self._recent) > RECENT_PAGES_MAX:
            del self._recent[next(iter(self._recent))]

    async def _add_log(self, part: c.EntranceLog) -> None:
        before = self.logs.get(part.name, c.EntranceLog(part.name))
        whole = before.merged(part)
        if whole == before:
            return
        if not await self._log_file(part.name).save(part, lambda: whole):
            raise DomainError(_CANNOT_WRITE)
        self._index_log(whole)
        if whole.dropped != before.dropped:
            await self._delete_dropped(part.name)

    async def _evict(self, entrance: str) -> None:
        """Writes the gap first. Adding it to the log then deletes its pages."""
        pages = [page for key, page in self.pages.items() if key.entrance == entrance]
        traces = [
            retention.dropped(kept, await self._read(kept.key))
            for kept in retention.evictions(pages)
        ]
        await self._add_log(c.EntranceLog(entrance, dropped=tuple(traces)))

    def _dropped_until_ns(self, entrance: str) -> dict[str, int]:
        dropped = self.logs[entrance].dropped if entrance in self.logs else ()
        return {row.person: row.opened_ns for row in dropped}

    async def _delete_dropped(self, entrance: str) -> None:
        until_ns = self._dropped_until_ns(entrance)
        keys = [key for key in self.pages if key.entrance == entrance]
        await self._delete([key for key in keys if key.opened_ns <= until_ns.get(key.person, -1)])

    async def _delete(self, keys: Iterable[c.PageKey]) -> None:
        for key in keys:
            del self.pages[key], self._versions[key]
            self._recent.pop(key, None)
            await self._page_file(key).delete()

    async def _read(self, key: c.PageKey) -> c.ConnectionPage:
        if key in self._recent:
            return self._recent[key][1]
        if key not in self.pages:
            return _empty(key)
        try:
            return _empty(key).merged(*await self._page_file(key).read())
        except OSError as error:  # Taking the page for empty would overwrite it.
            raise DomainError(
                f"the server cannot read its record of connections: {error}"
            ) from None

    def _index_log(self, whole: c.EntranceLog) -> None:
        self.logs[whole.name] = whole
        self._note_change(whole.name)

    def _index_page(self, kept: KeptPage) -> None:
        self.pages[kept.key] = kept
        self._note_change(kept.key)

    def _note_change(self, subject: str | c.PageKey) -> None:
        self.version += 1
        self._versions.pop(subject, None)
        self._versions[subject] = self.version

    def _log_file(self, name: str) -> HistoryJournal[c.EntranceLog]:
        if name not in self._log_files:
            path = f"connections/{quote(name, safe='')}.json"
            self._log_files[name] = HistoryJournal(self._data_dir, path, c.EntranceLog)
        return self._log_files[name]

    def _page_file(self, key: c.PageKey) -> HistoryJournal[c.ConnectionPage]:
        path = f"connections/{quote(key.entrance, safe='')}.pages/{key.opened_ns}-{key.person}.json"
        return HistoryJournal(self._data_dir, path, c.ConnectionPage)


_CANNOT_WRITE = "the server cannot write its record of connections: see its log, and check its disk"


def _empty(key: c.PageKey) -> c.ConnectionPage:
    return c.ConnectionPage(key.person, key.opened_ns, entrance=key.entrance)


def _list_files(directory: Path) -> tuple[set[str], set[c.PageKey]]:
    """Returns the entrances and the pages that have files, even unreadable ones. It blocks."""
    keys = {
        c.PageKey(unquote(path.parent.stem), found["person"], int(found["opened_ns"]))
        for path in directory.glob("*.pages/*")
        if (found := _PAGE_FILE.fullmatch(path.name))
    }
    names = {unquote(path.stem) for path in directory.glob("*.json")}
    return names | {key.entrance for key in keys}, keys
