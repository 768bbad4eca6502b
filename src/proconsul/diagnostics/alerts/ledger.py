"""Keeps the `AlertLedger` on this server's disk, and exchanges it with the servers that may lead next.

The leader sends it when it has changed, and to a server that has not confirmed it yet. So nothing is sent or
written while no alert is.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from proconsul.domain.diagnosis.alert_ledger import AlertLedger
from proconsul.federation.status.history.files import HistoryFile
from proconsul.runtime.scope import run_concurrently
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.alerts")

FILE = "alerts.json"

type LedgerHolders = Mapping[str, Callable[[AlertLedger], Awaitable[AlertLedger]]]
"""For the ID of each other server, a call of its `LedgerCopy.merge`."""


class LedgerCopy:
    """One server's copy. Without a directory, or with a full disk, it is only in memory."""

    def __init__(self, data_dir: Path | None, holders: Callable[[], LedgerHolders]) -> None:
        self._file = HistoryFile(data_dir, FILE, AlertLedger)
        self._holders = holders
        self._lock = asyncio.Lock()
        self._is_loaded = False
        self._confirmed: dict[str, AlertLedger] = {}
        """The last response of each server."""
        self.current = AlertLedger()

    async def merge(self, other: AlertLedger) -> AlertLedger:
        """Adds the pages of `other`, and returns the result once it is saved."""
        async with self._lock:
            if not self._is_loaded:
                self.current = await self._file.load() or AlertLedger()
                self._is_loaded = True
            if (merged := self.current.merged(other)) != self.current:
                self.current = merged
                self._file.is_outdated = True
            await self._file.save(self.current)
            return self.current

    async def collect(self) -> None:
        """Reads the file, and exchanges the ledger with all servers. A new leader begins with this."""
        self._confirmed.clear()
        await self.merge(AlertLedger())
        await self.spread()

    async def spread(self) -> None:
        """Exchanges the ledger with the servers that are not known to have it. A failure is only logged."""
        holders = self._holders()
        self._confirmed = {name: row for name, row in self._confirmed.items() if name in holders}

        async def exchange(name: str) -> None:
            try:
                self._confirmed[name] = theirs = await holders[name](self.current)
            except (ProconsulError, TimeoutError) as error:
                log.debug("failed to copy the ledger of alerts: server=%s error=%s", name, error)
            else:
                await self.merge(theirs)

        due = [name for name in holders if self._confirmed.get(name) != self.current]
        await run_concurrently("ledger", map(exchange, due))
