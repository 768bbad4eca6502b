"""A queue between tasks with a fixed limit, and a rule for what happens when it is full."""

import asyncio
from collections import deque
from enum import Enum, auto


class Overflow(Enum):
    """What `Channel.put_nowait` does when the channel is full."""

    DROP_OLDEST = auto()
    DROP_NEWEST = auto()


class Channel[T]:
    """A queue for many producers and one consumer. `dropped` counts the items that did not fit."""

    def __init__(self, bound: int, policy: Overflow = Overflow.DROP_OLDEST) -> None:
        self._items: deque[T] = deque()
        self._bound = bound
        self._policy = policy
        self._ready = asyncio.Event()
        self.dropped = 0

    def __len__(self) -> int:
        return len(self._items)

    def put_nowait(self, item: T) -> bool:
        """Adds an item. Returns False if this item or an older one had to be dropped."""
        full = len(self._items) >= self._bound
        if full:
            self.dropped += 1
            if self._policy is Overflow.DROP_NEWEST:
                return False
            self._items.popleft()
        self._items.append(item)
        self._ready.set()
        return not full

    async def wait(self) -> None:
        """Returns once there is an item, without taking it."""
        while not self._items:
            self._ready.clear()
            await self._ready.wait()

    async def get(self) -> T:
        """Takes the oldest item, and waits for one if necessary."""
        await self.wait()
        return self._items.popleft()
