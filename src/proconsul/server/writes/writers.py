"""Limits how many writes one client has in flight.

The log has one order, so a write waits for all that were proposed before it. Some small commands take long to
apply. A transaction that deletes a large tree and then fails can even be repeated for ever. Without a limit,
one client could queue minutes of such work. Plain KV writes need no limit, because they cost the client
more time than the server.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from weakref import WeakValueDictionary

from proconsul.rpc.table import Call
from proconsul.runtime.clients import client
from proconsul.server.writes.in_flight import WritesInFlight

# The limits for one client's ordinary writes and, separately, for its slow transactions.
WRITES_MAX = 64
LONG_WRITES_MAX = 4
"""A transaction is slow if it deletes a tree, or uses anything but keys. Further writes wait."""


class Writers:
    """Makes a client's further writes wait, before their permissions are checked."""

    def __init__(self, in_flight: WritesInFlight) -> None:
        self._in_flight = in_flight
        self._slots = WeakValueDictionary[Hashable, asyncio.Semaphore]()
        """An entry lasts as long as a write of its client waits or runs."""

    def with_limit[R, T](
        self,
        write: Callable[[R, Call], Awaitable[T]],
        may_be_long: Callable[[R], bool] | None = None,
    ) -> Callable[[R, Call], Awaitable[T]]:
        """Returns a handler that calls `write` once the current `client` has capacity for it."""

        async def handler(request: R, call: Call) -> T:
            key = _client_key()
            is_long = may_be_long is not None and may_be_long(request)
            if (slots := self._slots.get((key, is_long))) is None:
                slots = asyncio.Semaphore(LONG_WRITES_MAX if is_long else WRITES_MAX)
                self._slots[key, is_long] = slots
            async with slots:
                if self._in_flight.is_in_doubt(key):
                    await self._in_flight.decide()
                return await write(request, call)

        return handler

    def abandoned(self) -> None:
        """Notes that the current `client` has left a write in the log. Its next ones wait for that write.

        Otherwise a client could free its slots by cancelling its calls.
        """
        self._in_flight.doubt(frozenset((_client_key(),)))


def _client_key() -> Hashable:
    return "client", client.get()
