"""Keeps the answers to the questions of all proxies up to date.

Proxies that ask the same question with the same token share one query. If the servers fail, the last answer
stays in use, since proxies must survive their servers. `questions` has the questions themselves.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable
from contextvars import Context
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from proconsul.agent.mesh.leaf import LeafManager
from proconsul.domain.discovery_chain.graph import is_chain_error
from proconsul.domain.errors import ACL_NOT_FOUND, is_permission_denied
from proconsul.drivers.pace import TaskPace
from proconsul.drivers.scope import TaskScope
from proconsul.drivers.turns import Turns
from proconsul.rpc.caller import RpcCaller
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.proxycfg")

WAIT_NS = 600_000_000_000
RETRY_S_MIN, RETRY_S_MAX = 0.1, QUERY_RETRY_S
FAILURES_MAX = 3
"""A warning is logged after this many failures in a row."""
PATIENCE_S = 1.0
"""How long a proxy waits for a first answer that it can do without."""
_REFUSED_BY_CA = ("CSR ", "SPIFFE ID ")
"""Servers have one of these texts in the error if they will never sign a request."""


class Key(Struct, frozen=True, cache_hash=True):
    """`question(query, *arguments)` waits for a new answer and returns it."""

    question: Callable[..., Awaitable[Any]]
    arguments: tuple[Hashable, ...]
    token: str


class Queries:
    """The running queries of an agent. Each lives as long as somebody listens to it."""

    def __init__(
        self,
        datacenter: str,
        caller: RpcCaller,
        leaves: LeafManager,
        turns: Turns,
        scope: TaskScope,
    ) -> None:
        self.datacenter, self.caller, self.leaves, self.turns = datacenter, caller, leaves, turns
        self._scope = scope
        self._pace = TaskPace()
        """The hundreds of queries of one proxy begin together, and often wake and end together."""
        self._running: dict[Key, tuple[Query, asyncio.Task[None]]] = {}

    def listen(self, key: Key, changed: asyncio.Event) -> Query:
        """Returns the query, which sets `changed` from now on. Starts it if necessary."""
        if key not in self._running:
            query = Query(self, key.token)
            # In a context of its own, because it belongs to no client and has no budget of time.
            name = f"watch {key.question.__name__}"
            task = Context().run(
                self._scope.supervise, name, lambda: self._pace.run(query.run(key))
            )
            self._running[key] = (query, task)
        query = self._running[key][0]
        query.listeners.add(changed)
        return query

    def leave(self, key: Key, changed: asyncio.Event) -> None:
        """Reverts `listen`."""
        query, task = self._running[key]
        query.listeners.discard(changed)
        if not query.listeners:
            task.cancel()
            del self._running[key]


class Query:
    """One question, which is asked again and again."""

    def __init__(self, queries: Queries, token: str) -> None:
        self.datacenter, self.leaves, self.token = queries.datacenter, queries.leaves, token
        self.compute = queries.turns.run
        self._caller, self._is_remote = queries.caller, False
        self.listeners: set[asyncio.Event] = set()
        self.value: Any = None
        """The newest answer; None before the first."""
        self.index = 0
        """The index of the newest answer; 0 if the next request must not block."""
        self.is_settled = False
        """True once proxies should not wait for the first answer any more."""
        self.is_token_unknown = False
        """True if the last request failed because its token does not exist."""

    async def run(self, key: Key) -> None:
        """Asks until it is cancelled."""
        failures, delay_s, self.index = 0, RETRY_S_MIN, 0
        while True:
            try:
                value = await key.question(self, *key.arguments)
            except (ProconsulError, TimeoutError) as error:
                failures, self.index = failures + 1, 0
                self._failed(key, error, failures)
                await asyncio.sleep(delay_s)
                delay_s = min(delay_s * 2, RETRY_S_MAX)
                continue
            failures, delay_s, self.is_token_unknown = 0, RETRY_S_MIN, False
            if value != self.value:
                self.value = value
                self._announce()

    async def call(self, method: str, request: Any) -> Any:
        """Returns the answer to a read with the proxy's token. Raises the errors of the call."""
        datacenter = request.datacenter or self.datacenter
        self._is_remote = datacenter != self.datacenter
        return await self._caller.call(
            method, replace(request, datacenter=datacenter, token=self.token)
        )

    async def next(self, method: str, request: Any, *, allow_stale: bool = True) -> Any:
        """Does the same as `call`, but first waits for a change since the last time."""
        if request.datacenter not in ("", self.datacenter):
            self.make_optional()
        blocking = replace(
            request, min_query_index=self.index, max_query_time_ns=WAIT_NS, allow_stale=allow_stale
        )
        answer = await self.call(method, blocking)
        if not answer.index:  # servers return 0 at once if the token may not see a service
            await asyncio.sleep(RETRY_S_MAX if self.index else 0)
        self.index = max(answer.index, 1)
        return answer

    def make_optional(self) -> None:
        """Lets proxies go on if the first answer does not come soon."""
        if not self.is_settled:
            asyncio.get_running_loop().call_later(PATIENCE_S, self._settle)

    def _failed(self, key: Key, error: Exception, failures: int) -> None:
        is_denied = is_permission_denied(error)
        log.log(
            logging.WARNING if failures == FAILURES_MAX else logging.DEBUG,
            "a query for proxies fails, and is repeated: query=%s about=%s error=%s%s",
            key.question.__name__,
            ",".join(argument for argument in key.arguments if isinstance(argument, str)),
            error,
            " (register the proxy with a token that allows this)" if is_denied else "",
        )
        # These errors last until somebody acts, and waiting for that would keep new intentions from Envoy.
        is_unsignable = any(text in str(error) for text in _REFUSED_BY_CA)
        if (is_denied or is_unsignable or is_chain_error(error)) and failures >= FAILURES_MAX:
            self._settle()
        # Other datacenters never know a local token.
        self.is_token_unknown = ACL_NOT_FOUND in str(error) and not self._is_remote
        if self.is_token_unknown:
            self._wake()

    def _settle(self) -> None:
        if not self.is_settled:
            self._announce()

    def _announce(self) -> None:
        self.is_settled = True
        self._wake()

    def _wake(self) -> None:
        for changed in self.listeners:
            changed.set()
