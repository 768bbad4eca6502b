"""Runs the changes of registrations one after the other."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from proconsul.runtime.scope import TaskScope


class InOrder:
    """Runs one change at a time, because each waits for the disk between its checks and its effect."""

    def __init__(self, scope: TaskScope) -> None:
        self._scope = scope
        self._lock = asyncio.Lock()

    async def run(self, change: Callable[[], Awaitable[None]]) -> None:
        """Waits for earlier changes, runs `change` and raises its errors.

        A change that has begun is completed even if the caller is cancelled.
        """
        await self._lock.acquire()
        task = self._scope.spawn("registration", _error_of(change))
        task.add_done_callback(lambda _: self._lock.release())
        if (error := await asyncio.shield(task)) is not None:
            raise error


async def _error_of(change: Callable[[], Awaitable[None]]) -> Exception | None:
    try:
        await change()
    except Exception as error:  # noqa: BLE001 - raised again in the caller
        return error
    return None
