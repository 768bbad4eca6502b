"""Runs blocking calls in order on one thread, for writes to a disk.

Unlike `ThreadPoolExecutor`, it needs no future and no condition variable for each call, and a disk that
hangs does not keep the process from ending.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from proconsul.runtime.loops import settle

T = TypeVar("T")

IDLE_S = 1.0
"""The thread ends after this time without calls. The next call starts a new one."""


class Worker:
    """Runs one call at a time. The callers limit how many calls wait."""

    def __init__(self, name: str, idle_s: float = IDLE_S) -> None:
        self._name, self._idle_s = name, idle_s
        self._calls: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._lock = threading.Lock()
        """Keeps the thread from ending while a call is added."""
        self._running = False

    def post(self, call: Callable[[], object]) -> None:
        """Runs `call` after all earlier calls. It must not raise."""
        with self._lock:
            if not self._running:
                threading.Thread(target=self._work, name=self._name, daemon=True).start()
                self._running = True
            self._calls.put(call)

    async def run(self, call: Callable[[], T]) -> T:
        """Returns or raises what `call()` does. The call happens even if the caller is cancelled."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self.post(lambda: _report(call, future))
        return await future

    async def drain(self) -> None:
        """Waits until all earlier calls have returned."""
        if self._running:
            await self.run(lambda: None)

    def _work(self) -> None:
        while True:
            try:
                self._calls.get(timeout=self._idle_s)()
            except Empty:
                with self._lock:
                    if self._calls.empty():
                        self._running = False
                        return


def _report(call: Callable[[], object], future: asyncio.Future[Any]) -> None:
    try:
        result = call()
    except Exception as error:  # noqa: BLE001 - raised again where it is awaited
        settle(future, error=error)
    else:
        settle(future, result)
