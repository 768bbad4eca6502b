"""Runs blocking calls of libraries on threads that can be abandoned, because such calls cannot be
interrupted.

asyncio's own executor is shared, and the process waits for it at its end. A call that hangs in an HTTP
library would delay other work, and prevent the agent from stopping.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable
from typing import TypeVar

from proconsul.util.errors import ProconsulError

T = TypeVar("T")


class ThreadsBusyError(ProconsulError):
    """Too many earlier calls have not returned yet."""


class AbandonableThreads:
    """Runs each call on its own daemon thread, at most `limit` at the same time.

    If a caller is cancelled, its thread continues, and counts until the call returns.
    """

    def __init__(self, name: str, limit: int) -> None:
        self.name, self.limit = name, limit
        self._running = 0

    async def run(self, call: Callable[[], T]) -> T:
        """Returns or raises what `call()` does. Raises `ThreadsBusyError` instead of waiting for a thread."""
        if self._running >= self.limit:
            raise ThreadsBusyError(f"{self._running} earlier calls have not been answered")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()

        def deliver(result: T | None, error: Exception | None) -> None:
            self._running -= 1
            if future.done():
                return
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(result)  # type: ignore[arg-type]

        def work() -> None:
            result: T | None = None
            failure: Exception | None = None
            try:
                result = call()
            except Exception as error:  # noqa: BLE001 - raised again in the caller
                failure = error
            with contextlib.suppress(RuntimeError):  # the loop has ended in the meantime
                loop.call_soon_threadsafe(deliver, result, failure)

        self._running += 1
        threading.Thread(target=work, name=self.name, daemon=True).start()
        return await future
