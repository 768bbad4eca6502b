"""Counts the memory of answers that their receivers have not read yet, for HTTP, RPC and gossip."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Generic, TypeVar

H = TypeVar("H")


class Unsent(Generic[H]):
    """Bodies that clients have not received completely. One body for many clients counts once."""

    def __init__(self) -> None:
        self.total = 0
        self._held: dict[H, tuple[object, int]] = {}
        self._clients: dict[int, int] = {}
        """How many clients wait for the body with this id."""

    def hold(self, holder: H, body: object, size: int) -> None:
        """Counts `body`, which `holder` still has to receive. It must have no other."""
        self._held[holder] = (body, size)
        clients = self._clients.get(id(body), 0)
        self._clients[id(body)] = clients + 1
        if not clients:
            self.total += size

    def release(self, holder: H) -> None:
        """Reports that `holder` has received its body, or is gone. Does nothing if it has none."""
        if (held := self._held.pop(holder, None)) is None:
            return
        body, size = held
        clients = self._clients[id(body)] - 1
        if clients:
            self._clients[id(body)] = clients
        else:
            del self._clients[id(body)]
            self.total -= size

    def evict(self, bytes_max: int, deadline: Callable[[H], float] | None = None) -> Iterator[H]:
        """Releases and yields the slowest holders, until at most `bytes_max` or one holder is left.

        The slowest has the earliest `deadline`, or by default has waited longest. The caller closes it.
        """
        held = self._held
        while self.total > bytes_max and len(held) > 1:
            slowest = next(iter(held)) if deadline is None else min(held, key=deadline)
            self.release(slowest)
            yield slowest

    def __len__(self) -> int:
        return len(self._held)
