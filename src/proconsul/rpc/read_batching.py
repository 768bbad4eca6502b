"""Batches equal reads to the leader, or to another datacenter, into one request.

While a read is in flight, equal ones wait for its end and then share the next request. **All of them arrived
before it was sent**, so that their response is as new as if each had sent its own. `consistent` reads need
that. A read that finds no equal one in flight is sent immediately.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from proconsul.runtime.clients import BusyError
from proconsul.util.errors import ProconsulError

BATCH_S = 0.01
"""How long reads wait for the end of an earlier one. A slow response does not hold up all that follow."""

ReadKey: TypeAlias = tuple[str, bytes]
"""The method and the encoded request, which includes the token and the datacenter, with its entity tag."""


class ReadBatcher:
    """The reads that are in flight to other servers, and those that wait to be sent."""

    def __init__(self) -> None:
        self._in_flight: dict[ReadKey, asyncio.Future[None]] = {}
        """For the latest request: done once the next one may be sent. Only its sender waits for that."""
        self._next: dict[ReadKey, list[asyncio.Future[bytes | None]]] = {}
        """Callers that share the next request, besides its sender."""

    async def read(self, key: ReadKey, send: Callable[[], Awaitable[bytes]]) -> bytes:
        """Returns what `send()` returns, or the response to an equal request that was sent after this call.

        Raises the errors of `send()`.
        """
        while (others := self._next.get(key)) is not None:
            mine: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
            others.append(mine)
            if (response := await mine) is not None:
                return response
        return await self._send(key, send)

    async def _send(self, key: ReadKey, send: Callable[[], Awaitable[bytes]]) -> bytes:
        loop = asyncio.get_running_loop()
        over: asyncio.Future[None] = loop.create_future()
        others: list[asyncio.Future[bytes | None]] = []
        response: bytes | None = None
        failure: Exception | None = None
        try:
            earlier = self._in_flight.get(key)
            if earlier is not None and not earlier.done():
                await self._collect_batch(key, others, earlier)
            self._in_flight[key] = over
            response = await send()
            return response
        except BusyError:  # it concerns only the sender's client, so the others try again
            raise
        except (ProconsulError, TimeoutError) as error:
            failure = error
            raise
        finally:
            if self._in_flight.get(key) is over:
                del self._in_flight[key]
            _end(over)
            if others:
                # One loop iteration later, so that the next request is on its way before they continue.
                loop.call_soon(_settle, others, response, failure)

    async def _collect_batch(
        self,
        key: ReadKey,
        others: list[asyncio.Future[bytes | None]],
        earlier: asyncio.Future[None],
    ) -> None:
        """Lets equal reads join until the earlier request is over, or has taken too long."""
        self._next[key] = others
        timer = asyncio.get_running_loop().call_later(BATCH_S, _end, earlier)
        try:
            await earlier
        finally:
            timer.cancel()
            del self._next[key]


def _end(over: asyncio.Future[None]) -> None:
    if not over.done():
        over.set_result(None)


def _settle(
    callers: list[asyncio.Future[bytes | None]], response: bytes | None, failure: Exception | None
) -> None:
    """Gives all callers the result. If there is none, the sender gave up, and they try again."""
    for caller in callers:
        if caller.done():
            continue
        if failure is not None:
            caller.set_exception(failure)
        else:
            caller.set_result(response)
