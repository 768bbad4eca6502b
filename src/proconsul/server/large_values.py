"""Limits how many writes of large values are in flight.

A value is copied about ten times on its way to the log, the followers and the state. Without a limit, all
concurrent writes would make their copies in the same turn of an event loop.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TypeVar

from proconsul.rpc.table import Call
from proconsul.runtime.scheduler import FairSemaphore

R = TypeVar("R")
T = TypeVar("T")

LARGE_BYTES = 128 * 1024
"""Writes with smaller values never wait."""
AT_ONCE_MAX = 2
"""How many large writes may be under way."""


class LargeValues:
    """Limits the concurrent writes of more than `LARGE_BYTES` on one server."""

    def __init__(self) -> None:
        self._slots = FairSemaphore(AT_ONCE_MAX)

    def turn(self, size: int) -> AbstractAsyncContextManager[None]:
        """Returns a context in which a write of `size` bytes may be under way."""
        return self._slots.slot() if size > LARGE_BYTES else nullcontext()

    def in_turn(
        self, write: Callable[[R, Call], Awaitable[T]], size_of: Callable[[R], int]
    ) -> Callable[[R, Call], Awaitable[T]]:
        """Returns a handler that calls `write`, and first waits for a turn if the request is large."""

        async def later(request: R, call: Call) -> T:
            async with self._slots.slot():
                return await write(request, call)

        def handler(request: R, call: Call) -> Awaitable[T]:
            return (later if size_of(request) > LARGE_BYTES else write)(request, call)

        return handler
