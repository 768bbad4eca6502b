"""Keeps the inputs of all proxies up to date.

Proxies that fetch the same data with the same token share one query, and with `CommonReads` those with other
tokens do, too. If the servers fail, the last result stays in use, since proxies must survive their servers.
`fetch` has the requests themselves.

Proxies on client agents share queries only per token, because those agents learn of a changed policy late.

The cost of a change follows its size, and `python -m bench.proxies costs --consul PATH` measures it. These
costs still grow with the mesh:

- A transparent sidecar depends on all services that it may call.
- A sidecar or an ingress gateway collects its snapshot from all of its upstreams or services at each change.
  A terminating gateway only compares its other services, unless it is a dataplane.
- A terminating gateway has one listener, which is sent whole when a service's filter chains change.
- A mesh gateway's resources are listed and compared once per change, and it fetches all instances after a
  change of servers.
- A changed policy or role makes a server resolve all tokens in use again. In a secondary without token
  replication, any change of the ACLs does.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable
from contextvars import Context
from typing import Any, NamedTuple

from msgspec import Struct, structs

from proconsul.domain import errors
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.errors import TransportError
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.proxycfg")

WAIT_NS = 600_000_000_000
RETRY_S_MIN = 0.1
RETRY_S_MAX = QUERY_RETRY_S
FAILURES_MAX = 3
"""A warning is logged after this many failures in a row."""
OPTIONAL_TIMEOUT_S = 1.0
"""How long a proxy waits for a first result that it can do without."""
REFUSALS_MAX = 6
"""Proxies go on without a query that has failed this often in a row (2 to 3 s) although servers work."""
OWN_READER = "\0own reader"
"""It stands in place of a token for the queries that `ProxyQueries.own_reader` makes."""
_OUTAGES = (
    errors.NoLeaderError,
    errors.NoServersError,
    errors.OutcomeUnknownError,
    errors.RateExceededError,
    errors.RetryElsewhereError,
    errors.RetryLaterError,
    errors.AclNotFoundError,
    errors.OverloadedError,
    errors.RateLimitedError,
    errors.CaNotReadyError,
    TransportError,
    TimeoutError,
)
"""These errors say nothing about the query itself, since all others of its kind get them, too."""

type QueryListener = Callable[[ProxyQuery], None]
"""It is called with a query whose result or state has changed."""


class QueryKey(Struct, frozen=True, cache_hash=True):
    """`fetch(query, *arguments)` waits for a new result and returns it."""

    fetch: Callable[..., Awaitable[Any]]
    arguments: tuple[Hashable, ...]
    token: str | None
    """None if proxies with different tokens share the query."""


class CommonReads(NamedTuple):
    """Lets proxies with different tokens share queries. Only a server knows their permissions exactly."""

    caller: RpcCaller
    """Reads without a token."""
    token_for: Callable[[QueryKey], str | None]
    """Returns a token that now gets the same result as the key's own, or None if `caller` does."""


class ProxyQueries:
    """The running queries of an agent. Each lives as long as somebody listens to it."""

    def __init__(
        self,
        datacenter: str,
        caller: RpcCaller,
        leaves: LeafManager,
        scope: TaskScope,
        common: CommonReads | None = None,
        own_reader: RpcCaller | None = None,
    ) -> None:
        """`own_reader` replaces the token of a request by the permissions of the agent or server itself."""
        self.own_reader = own_reader
        self.datacenter = datacenter
        self.caller = caller
        self.leaves = leaves
        self.scope = scope
        self.common = common
        self._running: dict[QueryKey, tuple[ProxyQuery, asyncio.Task[None]]] = {}

    def listen(self, key: QueryKey, listener: QueryListener) -> ProxyQuery:
        """Returns the query, which calls `listener` from now on. Starts it if necessary."""
        if key not in self._running:
            query = ProxyQuery(self, key.token)
            # In a context of its own, because it belongs to no client and has no budget of time.
            name = f"watch {key.fetch.__name__}"
            task = Context().run(self.scope.supervise, name, lambda: throttle(query.run(key)))
            self._running[key] = (query, task)
        query = self._running[key][0]
        query.listeners.add(listener)
        return query

    def leave(self, key: QueryKey, listener: QueryListener) -> None:
        """Reverts `listen`."""
        query, task = self._running[key]
        query.listeners.discard(listener)
        if not query.listeners:
            task.cancel()
            del self._running[key]


class ProxyQuery:
    """One blocking query, which is repeated."""

    def __init__(self, queries: ProxyQueries, token: str | None) -> None:
        self.datacenter = queries.datacenter
        self.leaves = queries.leaves
        self.token = token or ""
        self._caller = queries.common.caller if token is None and queries.common else queries.caller
        if token == OWN_READER and queries.own_reader:
            self._caller = queries.own_reader
        self._tests_token = True
        self.is_common = token is None
        self.is_for_dataplane = queries.common is not None
        self._backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        self._refusals = 0
        self.listeners: set[QueryListener] = set()
        self.value: Any = None
        """The newest result; None before the first."""
        self.index = 0
        """The index of the newest result; 0 if the next request must not block."""
        self.cursor = ""
        """The position of `value`, for a query that fetches only changes."""
        self.deadlines: dict[Hashable, float] = {}
        """When parts of `value` expire, for a query that keeps deleted parts for a while."""
        self.wait_ns = WAIT_NS
        """How long the next request may block."""
        self.is_settled = False
        """True once proxies should not wait for the first result any more."""
        self.is_answered = False
        """True once there was a result, or a lasting refusal by this datacenter."""
        self.is_token_unknown = False
        """True if the last request failed because its token does not exist."""
        self.is_denied = False
        """True if the last request failed because its token lacks a permission."""
        self.is_revoked = False
        """True if the servers have refused the token since they sent `value`."""

    async def run(self, key: QueryKey) -> None:
        """Fetches until it is cancelled."""
        self.index = 0
        while True:
            try:
                value = await key.fetch(self, *key.arguments)
            except Exception as error:
                delay_s = self._backoff.fail()
                self._note_failure(key, error)
                if not isinstance(error, ProconsulError | TimeoutError):
                    raise  # the supervisor logs it, and starts the query again
                await asyncio.sleep(delay_s)
                continue
            self._backoff.reset()
            self._refusals = 0
            self.is_token_unknown = False
            self.is_denied = False
            self.is_revoked = False
            if value != self.value:
                self.value = value
                self.is_answered = True
                self._announce()
            self._note_answer()

    async def call[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT
    ) -> ResponseT:
        """Returns the result to a read with the proxy's token. Raises the errors of the call."""
        datacenter = getattr(request, "datacenter", "") or self.datacenter
        # Other datacenters never know a local token, and a prepared query may have a token of its own.
        self._tests_token = (
            datacenter == self.datacenter and method is not methods.PREPARED_QUERY_EXECUTE
        )
        return await self._caller(
            method, structs.replace(request, datacenter=datacenter, token=self.token)
        )

    async def next[QueryT: QueryOptions, ResultT: QueryMeta](
        self, method: Method[QueryT, ResultT], request: QueryT, *, allow_stale: bool = True
    ) -> ResultT:
        """Does the same as `call`, but first waits for a change since the last time."""
        if getattr(request, "datacenter", "") not in ("", self.datacenter):
            self.make_optional()
        blocking = structs.replace(
            request,
            min_query_index=self.index,
            max_query_time_ns=self.wait_ns,
            allow_stale=allow_stale,
        )
        response = await self.call(method, blocking)
        if not response.index:  # servers return 0 immediately if the token may not see a service
            await asyncio.sleep(RETRY_S_MAX if self.index else 0)
        self.index = max(response.index, 1)
        return response

    def make_optional(self, timeout_s: float = OPTIONAL_TIMEOUT_S) -> None:
        """Lets proxies go on if the first result does not come soon."""
        if not self.is_settled:
            asyncio.get_running_loop().call_later(timeout_s, self._settle)

    def _note_failure(self, key: QueryKey, error: Exception) -> None:
        self.index = 0
        self._refusals = 0 if isinstance(error, _OUTAGES) else self._refusals + 1
        is_denied = isinstance(error, errors.PermissionDeniedError)
        lacks_rule = is_denied and not isinstance(error, errors.UncheckedTokenError)
        log.log(
            logging.WARNING if self._backoff.failures == FAILURES_MAX else logging.DEBUG,
            "a query for proxies fails, and is repeated: query=%s about=%s error=%s%s",
            key.fetch.__name__,
            ",".join(argument for argument in key.arguments if isinstance(argument, str)),
            error,
            " (register the proxy with a token that allows this)" if lacks_rule else "",
        )
        # A refusal lasts until somebody acts, and waiting for that would keep new intentions from Envoy.
        if self._refusals >= (FAILURES_MAX if is_denied else REFUSALS_MAX):
            self._settle()
            if is_denied or self._tests_token:
                self._note_answer()
        self.is_token_unknown = isinstance(error, errors.AclNotFoundError) and self._tests_token
        self.is_revoked |= self.value is not None and (is_denied or self.is_token_unknown)
        was_denied, self.is_denied = self.is_denied, lacks_rule
        if self.is_token_unknown or lacks_rule > was_denied:
            self._wake()

    def _note_answer(self) -> None:
        if not self.is_answered:
            self.is_answered = True
            self._wake()

    def _settle(self) -> None:
        if not self.is_settled:
            self._announce()

    def _announce(self) -> None:
        self.is_settled = True
        self._wake()

    def _wake(self) -> None:
        for listener in self.listeners:
            listener(self)
