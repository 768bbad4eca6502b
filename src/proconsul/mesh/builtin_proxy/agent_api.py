"""The proxy's requests to its agent: short ones within limits, and watches that never give up."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import NoReturn

from proconsul.client import ApiCall, ApiError, AsyncClient, NoResponseError
from proconsul.domain.errors import AclNotFoundError, PermissionDeniedError, UncheckedTokenError
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.time_limit import TimeLimit
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.proxy")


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
        self._watches: set[TimeLimit] = set()
        self.renew_token: Callable[[], Awaitable[None]] | None = None
        """It runs when a watch is refused, and calls `use_token` if the token has a successor."""

    @property
    def has_token(self) -> bool:
        """False if the requests use the agent's default token."""
        return bool(self._client.settings.token)

    async def execute[T](self, call: ApiCall[T]) -> T:
        """Returns the result of a short request. Raises `ApiError`."""
        try:
            async with asyncio.timeout(REQUEST_S), self._places:
                return await self._client.execute(call)
        except TimeoutError:
            address = self._client.settings.address
            raise NoResponseError(f"the agent at {address} does not answer") from None

    async def execute_as[T](self, secret: str, call: ApiCall[T]) -> T:
        """Does the same with another token."""
        return await AgentApi(self._client.using(token=secret)).execute(call)

    def use_token(self, secret: str) -> None:
        """Makes all requests with this token from now on, and starts the watches again with it."""
        self._client = self._client.using(token=secret)
        for watch in self._watches:
            watch.shorten(0.0)

    async def follow[T](
        self,
        call: ApiCall[T],
        changed: Callable[[T], Awaitable[None]],
        refused: Callable[[], None] = lambda: None,
    ) -> None:
        """Passes each new result of a blocking query to `changed`, until it is cancelled.

        After a failure of either, a new watch delivers the result again, even if it is the same. A port may
        have become free, or the agent may have restarted with another default policy. It calls `refused`
        if the servers refuse the token, but not during an outage, and not if a new token replaces it.
        """
        call = call.with_timeout(WATCH_TIMEOUT_S)
        backoff = Backoff(PAUSE_S, RETRY_S_MAX)
        while True:
            client = self._client
            self._watches.add(limit := TimeLimit())
            try:
                with limit:
                    async with aclosing(client.watch(call, on_error=_end_watch)) as results:
                        async for result in results:
                            await changed(result)
                            backoff.reset()
            except (CommandError, ProconsulError, OSError) as error:
                if not limit.has_expired:
                    log.warning("cannot follow %s, trying again: %s", call.path, error)
                if is_refusal(error):
                    if self.renew_token:
                        await self.renew_token()
                    if self._client is client:
                        refused()
            finally:
                limit.close()
                self._watches.remove(limit)
            await backoff.wait()


def is_refusal(error: Exception) -> bool:
    """Returns True if the servers have refused the token, and False during an outage."""
    is_denied = isinstance(error, AclNotFoundError | PermissionDeniedError)
    return is_denied and not isinstance(error, UncheckedTokenError)


def _end_watch(error: ApiError) -> NoReturn:
    raise error
