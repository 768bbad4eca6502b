"""Limits how much memory all unfinished requests hold together, and the share of one client.

The limits of connections count bytes as they arrive and leave. This module counts what a request needs in
between: its decoded body, and the answers of other servers that it has received.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Hashable
from contextlib import closing
from contextvars import ContextVar
from typing import Any, TypeVar

from proconsul.runtime.clients import BUSY, BusyError, client
from proconsul.util.steps import Steps, Tally

T = TypeVar("T")

REQUESTS_BYTES_MAX = 1 << 30
"""The limit for the unfinished requests of one interface."""
MODERATE_BYTES = 1 << 20
"""Requests of up to this size are accepted until twice the limit is reached."""


class Quota:
    """An amount of which one client may use half. The last request that is accepted may exceed it."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.used = 0
        self._of_clients = Counter[Hashable]()

    def take(
        self, owner: Hashable, amount: int, *, is_moderate: bool = False, held: int = 0
    ) -> bool:
        """Counts `amount` for a request that has `held` already. Returns False if others use too much.

        Large requests cannot keep moderate ones out: these are accepted until twice the limit is reached,
        and until their client has three quarters of the limit.
        """
        total, share = (2, 0.75) if is_moderate else (1, 0.5)
        used, own = self.used - held, self._of_clients[owner] - held
        if used >= total * self._limit or own >= share * self._limit:
            return False
        self.used += amount
        self._of_clients[owner] += amount
        return True

    def take_one(self, owner: Hashable) -> bool:
        """Counts 1 and returns True, unless `owner` already holds as much as remains free."""
        return self._of_clients[owner] < self._limit - self.used and self.take(owner, 1)

    def give_back(self, owner: Hashable, amount: int) -> None:
        """Stops counting an amount that `owner` has taken."""
        self.used -= amount
        self._of_clients[owner] -= amount
        if not self._of_clients[owner]:
            del self._of_clients[owner]


class Account:
    """The bytes that one request holds. Use `with` in the request's task, so that `charge` finds it."""

    __slots__ = ("_owner", "_quota", "size", "task")

    def __init__(self, quota: Quota) -> None:
        self._quota = quota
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
            self._quota.give_back(self._owner, self.size)
        self.task = None

    def grow_to(self, size: int, owner: Hashable) -> None:
        """Counts `size` bytes if that is more than now, always for the first `owner`. Raises `BusyError`."""
        if size <= self.size:
            return
        if not self.size:
            self._owner = owner
        more, is_moderate = size - self.size, size <= MODERATE_BYTES
        if not self._quota.take(self._owner, more, is_moderate=is_moderate, held=self.size):
            raise BusyError(BUSY)
        self.size = size

    def charged(self, steps: Steps[T], tally: Tally, owner: Hashable) -> Steps[T]:
        """Runs `steps`, and grows to the size of `tally` after each of them. Raises `BusyError`."""
        with closing(steps):
            while True:
                try:
                    next(steps)
                except StopIteration as done:
                    self.grow_to(tally.size, owner)
                    result: T = done.value
                    return result
                self.grow_to(tally.size, owner)
                yield


_current: ContextVar[Account | None] = ContextVar("account", default=None)


def charge(size: int) -> None:
    """Counts bytes until the current request ends. Outside of one, it does nothing. Raises `BusyError`."""
    account = _current.get()
    if account is not None and account.task is asyncio.current_task():
        account.grow_to(account.size + size, client.get())
