"""Limits how much memory all unfinished requests hold together, and the share of one client.

The limits of connections count bytes as they arrive and leave. This module counts what a request needs in
between: its decoded body, and the answers of other servers that it has received.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from contextlib import closing
from contextvars import ContextVar
from typing import TypeVar

from proconsul.drivers.turns import BUSY, BusyError, client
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

        For moderate requests the limit is twice as high, so that large ones cannot keep them out.
        """
        limit = 2 * self._limit if is_moderate else self._limit
        if self.used - held >= limit or 2 * (self._of_clients[owner] - held) >= limit:
            return False
        self.used += amount
        self._of_clients[owner] += amount
        return True

    def give_back(self, owner: Hashable, amount: int) -> None:
        """Stops counting an amount that `owner` has taken."""
        self.used -= amount
        self._of_clients[owner] -= amount
        if not self._of_clients[owner]:
            del self._of_clients[owner]


class Account:
    """The bytes that one request holds. Use `with`, which makes it the current one and settles it."""

    __slots__ = ("_owner", "_quota", "size")

    def __init__(self, quota: Quota) -> None:
        self._quota: Quota | None = quota
        """None once the request has ended. Tasks that it has started may live longer."""
        self._owner: Hashable = None
        self.size = 0

    def __enter__(self) -> Account:
        _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        if self.size and self._quota is not None:
            self._quota.give_back(self._owner, self.size)
        self._quota = None

    def add(self, size: int, owner: Hashable) -> None:
        """Counts more bytes. All of them count for the first `owner`. Raises `BusyError`."""
        if self._quota is None or not size:
            return
        if not self.size:
            self._owner = owner
        is_moderate = self.size + size <= MODERATE_BYTES
        if not self._quota.take(self._owner, size, is_moderate=is_moderate, held=self.size):
            raise BusyError(BUSY)
        self.size += size

    def charged(self, steps: Steps[T], tally: Tally, owner: Hashable) -> Steps[T]:
        """Runs `steps`, and counts what each of them adds to `tally`. Raises `BusyError`."""
        counted = 0
        with closing(steps):
            while True:
                try:
                    next(steps)
                except StopIteration as done:
                    self.add(tally.size - counted, owner)
                    result: T = done.value
                    return result
                self.add(tally.size - counted, owner)
                counted = tally.size
                yield


_current: ContextVar[Account | None] = ContextVar("account", default=None)


def charge(size: int) -> None:
    """Counts bytes until the current request ends. The agent's own work is free. Raises `BusyError`."""
    if (account := _current.get()) is not None:
        account.add(size, client.get())
