"""Limits how many requests do something at once, without letting one client fill the queue."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from typing import TypeVar, TypeVarTuple, Unpack
from weakref import WeakValueDictionary

from proconsul.runtime.scheduler import client, is_urgent

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class FairSlots:
    """`count` slots. A client's first request waits for at most `of_client` requests of each other one."""

    def __init__(self, count: int, *, of_client: int | None = None) -> None:
        """`of_client` is how many slots one client may hold. By default it may hold all."""
        self._count, self._shared = of_client or count, asyncio.Semaphore(count)
        self._of_clients = WeakValueDictionary[Hashable, asyncio.Semaphore]()
        """An entry lasts as long as a request of its client waits or runs."""

    @asynccontextmanager
    async def slot(self, client_key: Hashable | None = None) -> AsyncIterator[None]:
        """Waits for a slot and holds it during the block. `client_key` defaults to the current `client`.

        The work within the block does not wait for the client's long work, since others may need the slot.
        """
        client_key = client.get() if client_key is None else client_key
        client_slots = self._of_clients.setdefault(client_key, asyncio.Semaphore(self._count))
        async with client_slots, self._shared:
            was_urgent = is_urgent.get()
            is_urgent.set(True)
            try:
                yield
            finally:
                is_urgent.set(was_urgent)

    async def in_thread(self, work: Callable[[Unpack[Ts]], T], *arguments: *Ts) -> T:
        """Calls `work` in a thread while a slot is held. All busy threads compete for the interpreter."""
        async with self.slot():
            return await asyncio.to_thread(work, *arguments)
