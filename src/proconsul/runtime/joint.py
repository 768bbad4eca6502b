"""Shares one computation among all callers that want its result at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from typing import Any, Generic, TypeVar

from proconsul.runtime.scheduler import checkpoint, start_steps
from proconsul.util.steps import Steps

T = TypeVar("T")

LEFT_S = 0.05
"""How long a computation continues when nobody waits for it. If a call was tried outside of a task, its
second attempt within a task then finds the computation."""


class Joint(Generic[T]):
    """A computation that begins when it is first awaited. Awaiting it returns the result."""

    __slots__ = ("_askers", "_compute", "_work")

    def __init__(self, compute: Callable[[], Steps[T]]) -> None:
        self._compute: Callable[[], Steps[T]] | None = compute
        """None once it has returned. It often refers to our owner, and that cycle would keep the result."""
        self._work: asyncio.Future[T] | None = None
        self._askers = 0

    def __await__(self) -> Generator[Any, None, T]:
        work = self._work
        if work is None:
            work = self._work = start_steps(self._computed())
        if work.done():
            return work.result()
        self._askers += 1
        mine = asyncio.shield(work)
        try:
            result = yield from mine.__await__()
            if self._askers > 1:  # each of them will encode or send the result
                yield from checkpoint().__await__()
            return result
        finally:
            mine.cancel()  # if the caller is closed, Python would warn about an error that nobody read
            self._askers -= 1
            if not self._askers and not work.done():
                asyncio.get_running_loop().call_later(LEFT_S, self._drop)

    def _computed(self) -> Steps[T]:
        assert self._compute is not None
        result = yield from self._compute()
        self._compute = None
        return result

    def _drop(self) -> None:
        if not self._askers and self._work is not None and not self._work.done():
            self._work.cancel()
            self._work = None
