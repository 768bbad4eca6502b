"""Lets many callers share work that is expensive, and whose result stays useful for a moment."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Generic, TypeAlias, TypeVar

T = TypeVar("T")
Spawn: TypeAlias = Callable[[str, Coroutine[Any, Any, Any]], asyncio.Task[Any]]
"""`TaskScope.spawn` of the scope that owns the work."""


class SharedResult(Generic[T]):
    """Runs `work` on demand, never twice at once. Its result or error is then reused for `fresh_s`."""

    def __init__(
        self, name: str, work: Callable[[], Awaitable[T]], spawn: Spawn, fresh_s: float
    ) -> None:
        self._name, self._work, self._spawn = name, work, spawn
        self.fresh_s = fresh_s
        self._task: asyncio.Task[T] | None = None
        self._ended = 0.0

    def start(self) -> asyncio.Task[T]:
        """Returns the running or fresh task, or else a new one."""
        age_s = asyncio.get_running_loop().time() - self._ended
        if self._task is None or (self._task.done() and age_s >= self.fresh_s):
            self._task = self._spawn(self._name, self._run())
        return self._task

    async def get(self) -> T:
        """Returns the result. If the caller is cancelled, the work continues for the others."""
        return await asyncio.shield(self.start())

    async def _run(self) -> T:
        try:
            return await self._work()
        finally:
            self._ended = asyncio.get_running_loop().time()
