"""Lets equal blocking queries wait as one, so that a change costs one evaluation for many clients.

While such a query waits, equal ones are gathered for a moment and then begin as one. **All of them arrived
before it began**, so its answer is as new as their own would be, and none returns before its time. The
gathering ends at once when an equal query is answered, so it never delays the news of a change.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from proconsul.net.http.protocol import HttpConnection

GATHER_S = 0.02
"""If nothing changes, a query waits at most this much longer than it would alone."""


class EqualWaits:
    """The blocking queries of one HTTP server, by their bytes."""

    def __init__(self) -> None:
        self._waiting: Counter[bytes] = Counter()
        """The number of evaluations in progress, for requests that have any."""
        self._gathered: dict[bytes, tuple[list[HttpConnection], asyncio.TimerHandle]] = {}

    def add(self, data: bytes, connections: list[HttpConnection]) -> None:
        """Takes the connections that have just sent the request `data`."""
        if data in self._gathered:
            self._gathered[data][0].extend(connections)
        elif data in self._waiting:
            timer = asyncio.get_running_loop().call_later(GATHER_S, self._begin_gathered, data)
            self._gathered[data] = connections, timer
        else:
            self._begin(data, connections)

    def _begin_gathered(self, data: bytes) -> None:
        connections, timer = self._gathered.pop(data)
        timer.cancel()
        self._begin(data, connections)

    def _begin(self, data: bytes, connections: list[HttpConnection]) -> None:
        remaining = [connection for connection in connections if connection.is_open]
        if remaining and (task := remaining[0].parse_gathered(remaining[1:])) is not None:
            self._waiting[data] += 1
            task.add_done_callback(lambda _: self._answered(data))

    def _answered(self, data: bytes) -> None:
        if others := self._waiting.pop(data) - 1:
            self._waiting[data] = others
        if data in self._gathered:
            self._begin_gathered(data)
