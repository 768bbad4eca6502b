"""The proxy's requests to its agent: short ones within limits, and watches that never give up."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import NoReturn, TypeVar

from proconsul.client import ApiCall, ApiError, AsyncClient, NoResponseError
from proconsul.runtime.backoff import Backoff
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.proxy")

T = TypeVar("T")

REQUESTS_MAX = 16
"""Further requests wait, because an agent limits the connections of each client."""
REQUEST_S = 10.0
WATCH_TIMEOUT_S = 300.0
"""How long a watch may take beyond its wait. The servers limit how fast they sign certificates."""
PAUSE_S = 0.02
RETRY_S_MAX = 1.0


class AgentApi:
    """The local agent."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._places = asyncio.Semaphore(REQUESTS_MAX)

    @property
    def has_token(self) -> bool:
        """False if the requests use the agent's default token."""
        return bool(self._client.settings.token)

    async def execute(self, call: ApiCall[T]) -> T:
        """Returns the result of a short request. Raises `ApiError`."""
        try:
            async with asyncio.timeout(REQUEST_S), self._places:
                return await self._client.execute(call)
        except TimeoutError:
            address = self._client.settings.address
            raise NoResponseError(f"the agent at {address} does not answer") from None

    async def follow(self, call: ApiCall[T], changed: Callable[[T], Awaitable[None]]) -> None:
        """Passes each new result of a blocking query to `changed`, until it is cancelled.

        After a failure of either, a new watch delivers the result again, even if it is the same. A port may
        have become free, or the agent may have restarted with another default policy.
        """
        call = call.with_timeout(WATCH_TIMEOUT_S)
        backoff = Backoff(PAUSE_S, RETRY_S_MAX)
        while True:
            try:
                async with aclosing(self._client.watch(call, on_error=_end_watch)) as results:
                    async for result in results:
                        await changed(result)
                        backoff.reset()
            except (CommandError, ProconsulError, OSError) as error:
                log.warning("cannot follow %s, trying again: %s", call.path, error)
            await backoff.wait()


def _end_watch(error: ApiError) -> NoReturn:
    raise error
