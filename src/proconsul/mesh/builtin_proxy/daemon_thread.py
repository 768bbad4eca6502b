"""Runs blocking calls in a thread that, unlike an executor's, does not keep the process from ending."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, TypeVar

T = TypeVar("T")


class DaemonThread:
    """Runs one call at a time, for one task."""

    def __init__(self) -> None:
        self._calls = SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None]()
        threading.Thread(target=self._work, name="blocking", daemon=True).start()

    async def run(self, call: Callable[[], T]) -> T:
        """Returns or raises what the call does. If this is cancelled, the call continues."""
        result = Future[T]()
        self._calls.put((call, result))
        return await asyncio.wrap_future(result)

    def close(self) -> None:
        """Lets the thread end after its present call."""
        self._calls.put(None)

    def _work(self) -> None:
        for call, result in iter(self._calls.get, None):
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(call())
                except Exception as error:  # noqa: BLE001 - `run` raises it
                    result.set_exception(error)
