"""Lets registrations take turns at changing their files."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class DiskTurns:
    """Lets only one registration at a time change the files, since several may need the same ones.

    Each begins in a new turn of the event loop. Otherwise one registration per connection could follow
    another before any other request is served.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    @asynccontextmanager
    async def next(self) -> AsyncIterator[None]:
        """Wait for a turn, and hold it."""
        await self._lock.acquire()
        try:
            yield
        finally:
            asyncio.get_running_loop().call_soon(self._lock.release)
