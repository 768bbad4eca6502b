"""The servers' answers from which a proxy's configuration is computed.

Each answer comes from a blocking query of its own, so a change is seen as soon as it is committed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any, TypeVar

from msgspec.structs import replace

from proconsul.domain.errors import DomainError
from proconsul.drivers.scope import TaskScope
from proconsul.rpc.caller import RpcCaller
from proconsul.util.errors import ProconsulError, RemoteError

log = logging.getLogger("proconsul.proxycfg")

T = TypeVar("T")

WAIT_NS = 600_000_000_000
RETRY_S_MIN, RETRY_S_MAX = 0.1, 5.0
REFUSALS_MAX = 3
"""After so many in a row, the others no longer wait for this answer."""


class Answers:
    """The queries that one computation needs.

    The computation asks for an answer by `get`, which starts the query. It is run again whenever `changed`
    is set. Queries that it does not ask for any more are ended.
    """

    def __init__(self, caller: RpcCaller, scope: TaskScope, token: Callable[[], str]) -> None:
        """`token` is asked for at every query: the proxy may be registered with another one."""
        self._caller, self._scope, self._token = caller, scope, token
        self._queries: dict[tuple[str, Any], _Query] = {}
        self._previous: dict[tuple[str, Any], _Query] = {}
        """Queries of the last run that this one has not asked for yet."""
        self.changed = asyncio.Event()

    def compute(self, computation: Callable[..., T], *arguments: Any) -> T:
        """Runs `computation(*arguments, self)`, and ends the queries that it did not ask for."""
        self._previous, self._queries = self._queries, {}
        result = computation(*arguments, self)
        for query in self._previous.values():
            query.task.cancel()
        return result

    def get(self, method: str, request: Any) -> Any:
        """Returns the newest answer, or None if there is none yet."""
        key = (method, request)
        query = self._previous.pop(key, None) or self._queries.get(key)
        if query is None:
            query = _Query(self._caller, method, request, self.changed.set, self._token)
            query.task = self._scope.supervise(f"watch {method}", query.run)
        self._queries[key] = query
        return query.answer

    @property
    def complete(self) -> bool:
        """True if each query of this run has been answered, or is refused again and again."""
        return all(query.settled for query in self._queries.values())


class _Query:
    """One blocking query, which is repeated until its task is cancelled."""

    task: asyncio.Task[None]

    def __init__(
        self,
        caller: RpcCaller,
        method: str,
        request: Any,
        changed: Callable[[], None],
        token: Callable[[], str],
    ) -> None:
        self._caller, self._method, self._request = caller, method, request
        self._changed, self._token = changed, token
        self._refusals = 0
        self.answer: Any = None

    @property
    def settled(self) -> bool:
        return self.answer is not None or self._refusals >= REFUSALS_MAX

    async def run(self) -> None:
        index, delay = 0, RETRY_S_MIN
        while True:
            request = replace(
                self._request,
                min_query_index=index,
                max_query_time_ns=WAIT_NS,
                token=self._token(),
            )
            try:
                answer = await self._caller.call(self._method, request)
            except (ProconsulError, TimeoutError) as error:
                # The last answer stays in use: gateways must survive their servers.
                self._failed(error)
                index = 0
                await asyncio.sleep(delay)
                delay = min(delay * 2, RETRY_S_MAX)
                continue
            delay, self._refusals = RETRY_S_MIN, 0
            if answer.index < index:
                index = 0
                continue
            fresh = answer.index != index or self.answer is None
            index = max(answer.index, 1)  # 0 would not block
            if fresh:
                self.answer = answer
                self._changed()

    def _failed(self, error: Exception) -> None:
        log.debug("watch of %s failed, will retry: %s", self._method, error)
        if not isinstance(error, DomainError | RemoteError):
            return
        self._refusals += 1
        if self._refusals == REFUSALS_MAX:
            service = getattr(self._request, "service_name", "")
            log.warning("the servers refuse %s of %r: %s", self._method, service, error)
            self._changed()
