"""Lets the proxy's event loop use the blocking HTTP client of the command line."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from proconsul.client import ApiError, Client
from proconsul.client.sync import Query
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.clients import BusyError
from proconsul.runtime.workers import WorkerPool
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.proxy")

T = TypeVar("T")

REQUESTS_MAX = 16
"""Further requests wait, because an agent limits the connections of each client."""
THREADS_MAX = 64
"""This includes blocking queries, and requests that were given up."""
REQUEST_S = 10.0
WAIT_S = 300
PAUSE_S = 0.02
RETRY_S_MAX = 1.0


class AgentApi:
    """The local agent."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._threads = WorkerPool("agent", THREADS_MAX, calls_max=THREADS_MAX)
        self._places = asyncio.Semaphore(REQUESTS_MAX)

    async def call(self, request: Callable[[Client], T]) -> T:
        """Returns the result of a short request. Raises `ApiError`."""
        try:
            async with asyncio.timeout(REQUEST_S), self._places:
                return await self._threads.run(partial(request, self._client))
        except (TimeoutError, BusyError):
            raise ApiError(
                f"the agent at {self._client.settings.address} does not answer"
            ) from None

    async def follow(
        self, path: str, query: Query, changed: Callable[[Any], Awaitable[None]]
    ) -> None:
        """Passes every response of a blocking query to `changed`, until it is cancelled.

        If the request or `changed` fails, that is logged and the query starts again.
        """
        position: Query = {}
        backoff = Backoff(PAUSE_S, RETRY_S_MAX)
        while True:
            request = partial(self._client.get_indexed, path, {**query, **position})
            try:
                async with asyncio.timeout(2 * WAIT_S):
                    response, index = await self._threads.run(request)
                if response is None:
                    raise ApiError("the agent does not know it", 404)
                await changed(response)
                after = {"index": index} if index else {"hash": response.get("ContentHash", "")}
                position = {"index": 1, "wait": f"{WAIT_S}s", **after}
                backoff.reset()
            except (CommandError, ProconsulError, OSError) as error:
                log.warning("cannot follow %s, trying again: %s", path, error)
                position = {}
            await backoff.wait()
