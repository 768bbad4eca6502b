"""How endpoints serve reads: `read` for a few rows, a `Scanner` for many. Both can block."""

from collections.abc import Awaitable, Callable, Collection, Coroutine
from functools import partial
from typing import Any

from msgspec.structs import replace

from proconsul.acl.filtering import AclFilter
from proconsul.domain.acl.authorizer import Listed
from proconsul.domain.errors import DomainError
from proconsul.domain.filters.filter import EVERYTHING, Filter
from proconsul.domain.options import QueryMeta, QueryOptions, ServiceSpecificRequest
from proconsul.reads.query_cache import QueryCache, Scan
from proconsul.rpc.blocking import block, wait_s
from proconsul.rpc.dependencies import current
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.state.watch import QueryResult, Watch
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps


class RequestError(DomainError):
    """An invalid request. The message is the same as in Consul."""


def refuse(problem: Refusal | None) -> None:
    """Raises `RequestError` if there is a problem."""
    if problem:
        raise RequestError(problem.reason)


def with_meta[M: QueryMeta](context: ServerContext, response: M, index: int = 0) -> M:
    """Returns the response with its index, and with this server's present contact to the leader."""
    known_leader, last_contact_ns = context.contact()
    return replace(
        response, index=index, known_leader=known_leader, last_contact_ns=last_contact_ns
    )


def count_query(context: ServerContext, metric: str, request: ServiceSpecificRequest) -> None:
    """Counts a query for a service, under its name if we have such a service.

    Other names are not counted by themselves: callers could fill the memory with names that they invent.
    """
    catalog = context.store.catalog
    service = request.service_name
    known = not request.peer_name and catalog.has_service(service)
    context.metrics.incr(metric, 1, (("service", catalog.spelled(service)),) if known else ())


def read[T, M: QueryMeta](
    context: ServerContext,
    options: QueryOptions,
    query: Callable[[], QueryResult[T]],
    build: Callable[[T], M],
    *,
    until_changed: bool = False,
) -> Coroutine[Any, Any, M]:
    """Answers a query over a few rows. `build` returns the response.

    Set `until_changed` if unrelated writes raise the index. A blocking query then waits for a new result.
    """

    async def evaluate() -> tuple[int, M, Watch]:  # noqa: ASYNC124 - `scan` awaits it
        index, value, watch = query()
        return index, build(value), watch

    return scan(context, options, evaluate, until_changed=until_changed)


def select_rows[T, M: QueryMeta](
    *,
    fetch: Callable[[AclFilter], QueryResult[Collection[T]] | Steps[QueryResult[Collection[T]]]],
    visible: Callable[[T], bool],
    resources: tuple[Listed, ...],
    wanted: Filter = EVERYTHING,
    build: Callable[[list[T]], M],
) -> Scan[M]:
    """Returns the usual query over many rows, which filters them in steps.

    `fetch` reads the rows from the state. `visible` is the ACL check for one row, which asks for permission
    to read the `resources`. `wanted` is the request's filter. `build` returns the response.
    """

    def query(acl: AclFilter) -> Steps[QueryResult[M]]:
        result = fetch(acl)
        index, found, watch = result if isinstance(result, QueryResult) else (yield from result)
        rows = yield from acl.rows(found, visible, *resources)
        return acl.result(index, build((yield from wanted.select(rows))), watch)

    return query


class Scanner:
    """Answers the queries over many rows of one group of endpoints."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._cache = QueryCache(context.store)

    def scan[M: QueryMeta](
        self,
        method: str,
        request: QueryOptions,
        call: Call,
        query: Scan[M],
        *,
        until_changed: bool = False,
    ) -> Awaitable[M]:
        """Answers with the response that `query` returns, directly or in steps.

        Requests share an evaluation if their `method`, their fields and their authorizer are equal.
        """
        evaluate = partial(self._cache.get, method, request, call.authorizer, query)
        return scan(self._context, request, evaluate, until_changed=until_changed)


async def scan[M: QueryMeta](
    context: ServerContext,
    options: QueryOptions,
    evaluate: Callable[[], Awaitable[tuple[int, M, Watch]]],
    *,
    until_changed: bool = False,
) -> M:
    """Answers with the response that `evaluate` returns. Use a `Scanner` if requests can share it."""
    metrics = context.metrics
    metrics.incr("consul.rpc.query", 1)
    if options.require_consistent:
        metrics.incr("consul.rpc.consistentRead", 1)
        await context.consistent_read()
    if not options.min_query_index:
        index, response, watch = await evaluate()
        _note(options, index, watch)
        return with_meta(context, response, index)
    timeout_s = wait_s(options.max_query_time_ns, context.blocking_limits, context.rng)
    metrics.shift("consul.rpc.queries_blocking", 1)
    try:
        index, response = await block(
            evaluate,
            options.min_query_index,
            timeout_s,
            lambda: context.contact()[0],
            until_changed=until_changed,
        )
    finally:
        metrics.shift("consul.rpc.queries_blocking", -1)
    return with_meta(context, response, index)


def _note(options: QueryOptions, index: int, watch: Watch) -> None:
    """Records the response's dependencies, if a cache is collecting them.

    Rows in the order of their distance also depend on coordinates, which the query's watch does not know.
    """
    if (dependencies := current()) is not None:
        source = getattr(options, "source", None)
        dependencies.read(watch, None if source is not None and source.node else index)
