"""Bounds the memory that many clients or connections hold together.

A full budget is handled in one of two ways. Admission control refuses new work (`try_add`, `Account`). If the
bytes exist already, as in a buffer, the connection that is most likely at fault is evicted and closed.

Permissions are checked before more than 64 KiB of a request is decoded. Limits apply to bytes and to
amplification, and not to the number of items, because we must accept what Consul accepts.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterator
from contextvars import ContextVar
from typing import Any

from proconsul.runtime.clients import BusyError, client

REQUESTS_BYTES_MAX = 1 << 30
"""The limit for the requests in flight on one interface."""
MODERATE_BYTES = 1 << 20
"""Requests of up to this size are accepted until twice the limit is reached."""


class ByteBudget[K]:
    """The bytes that each owner holds, and a limit for their total. It belongs to one event loop."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.total = 0
        self._sizes: dict[K, int] = {}
        """The owner that has held bytes for the longest time is first."""
        self._buffers: dict[K, object] = {}
        self._readers: dict[int, tuple[int, int]] = {}
        """The number of owners and the counted size of each of `_buffers`, by its id."""

    def __len__(self) -> int:
        return len(self._sizes)

    @property
    def free(self) -> int:
        """The bytes that remain until the limit. It is negative beyond the limit."""
        return self.limit - self.total

    def held(self, owner: K) -> int:
        """Returns the bytes of one owner."""
        return self._sizes.get(owner, 0)

    def add(self, owner: K, size: int) -> None:
        """Counts `size` more bytes, even beyond the limit. A negative size frees bytes."""
        self.total += size
        if held := self.held(owner) + size:
            self._sizes[owner] = held
        else:
            self._sizes.pop(owner, None)

    def set(self, owner: K, size: int) -> None:
        """Replaces the count of `owner`, even beyond the limit."""
        self.add(owner, size - self.held(owner))

    def set_shared(self, owner: K, buffer: object, size: int) -> None:
        """Counts a buffer as all that `owner` holds, until `release`. The total includes each buffer once."""
        self.release(owner)
        readers, size = self._readers.get(id(buffer), (0, size))
        self._readers[id(buffer)] = readers + 1, size
        self._buffers[owner] = buffer
        self._sizes[owner] = size
        if not readers:
            self.total += size

    def release(self, owner: K) -> None:
        """Frees all bytes of `owner`, if it has any."""
        size = self._sizes.pop(owner, 0)
        buffer = self._buffers.pop(owner, None)
        if buffer is not None and (others := self._readers.pop(id(buffer))[0] - 1):
            self._readers[id(buffer)] = others, size
        else:
            self.total -= size

    def try_add(self, owner: K, size: int, *, is_moderate: bool = False, held: int = 0) -> bool:
        """Counts bytes for a request that has `held` already. Returns False if other requests use too much.

        One owner may use half of the limit, and the last accepted request may exceed it. Moderate requests
        are accepted up to twice the limit, and three quarters per owner, so large ones cannot keep them out.
        """
        total, share = (2, 0.75) if is_moderate else (1, 0.5)
        if self.total - held >= total * self.limit or self.held(owner) - held >= share * self.limit:
            return False
        self.add(owner, size)
        return True

    def evict_largest(self, reserved: int = 0) -> Iterator[K]:
        """Releases and yields the largest owners, until the rest and `reserved` bytes fit the limit."""
        while self._sizes and self.total + reserved > self.limit:
            largest = max(self._sizes, key=self.held)
            self.release(largest)
            yield largest

    def evict_slowest(self, deadline: Callable[[K], float] | None = None) -> Iterator[K]:
        """Releases and yields the owners with the earliest deadline, or else the oldest, until the rest fits.

        The last owner stays, so that a response of any size can be sent.
        """
        while len(self._sizes) > 1 and self.total > self.limit:
            slowest = min(self._sizes, key=deadline) if deadline else next(iter(self._sizes))
            self.release(slowest)
            yield slowest


class Account:
    """The bytes that one request holds. Use `with` in the request's task, so that `charge` finds it."""

    __slots__ = ("_budget", "_owner", "size", "task")

    def __init__(self, budget: ByteBudget[Hashable]) -> None:
        self._budget = budget
        self.task: asyncio.Task[Any] | None = None
        """The request's task, until it ends. The tasks that it starts are not charged."""
        self._owner: Hashable = None
        self.size = 0

    def __enter__(self) -> Account:
        self.task = asyncio.current_task()
        _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        if self.size:
            self._budget.add(self._owner, -self.size)
        self.task = None

    def grow_to(self, size: int, owner: Hashable) -> None:
        """Counts `size` bytes if that is more than now, always for the first `owner`. Raises `BusyError`."""
        if size <= self.size:
            return
        if not self.size:
            self._owner = owner
        more = size - self.size
        is_moderate = size <= MODERATE_BYTES
        if not self._budget.try_add(self._owner, more, is_moderate=is_moderate, held=self.size):
            raise BusyError
        self.size = size


_current: ContextVar[Account | None] = ContextVar("account", default=None)


def charge(size: int) -> None:
    """Counts bytes until the current request ends. Outside of one, it does nothing. Raises `BusyError`."""
    account = _current.get()
    if account is not None and account.task is asyncio.current_task():
        account.grow_to(account.size + size, client.get())
