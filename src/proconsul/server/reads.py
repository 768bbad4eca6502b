"""How endpoints serve reads: `read` for a few rows, `scan` for many. Both support blocking queries."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import DomainError
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.rpc.blocking import BlockingQuery, block, wait_s
from proconsul.rpc.dependencies import current
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.query_cache import QueryCache, Scan, ScanResult
from proconsul.state.watch import QueryResult, Watch
from proconsul.util.steps import Steps

T = TypeVar("T")
M = TypeVar("M", bound=QueryMeta)


class Sharing(NamedTuple):
    """Requests with equal fields share a response if these are equal, too."""

    cache: QueryCache
    method: str
    authorizer: Authorizer


class RequestError(DomainError):
    """A request that makes no sense. The message is the same as in Consul."""


def refuse(problem: str | None) -> None:
    """Raises `RequestError` if there is a problem."""
    if problem:
        raise RequestError(problem)


def meta(context: ServerContext, index: int) -> dict[str, Any]:
    """Returns the fields of `QueryMeta` for a response that is given now."""
    known_leader, last_contact_ns = context.contact()
    return {"index": index, "known_leader": known_leader, "last_contact_ns": last_contact_ns}


def count_query(context: ServerContext, metric: str, service: str) -> None:
    """Counts a query for a service, under its name if there is such a service.

    Other names are not counted by themselves: callers could fill the memory with names that they invent.
    """
    catalog = context.store.catalog
    known = catalog.has_service(service)
    context.metrics.incr(metric, 1, (("service", catalog.spelled(service)),) if known else ())


async def _evaluate(query: Callable[[], QueryResult[T] | Steps[QueryResult[T]]]) -> QueryResult[T]:
    result = query()
    return result if isinstance(result, QueryResult) else await run_steps(result)


async def read(
    context: ServerContext,
    options: QueryOptions,
    query: Callable[[], QueryResult[T]],
    build: Callable[[T], dict[str, Any]],
    response: type[M],
) -> M:
    """Answers a query over a few rows. `build` returns the fields of the response."""
    await _make_consistent(context, options)
    if options.min_query_index:
        build(query().value)  # raises ACL errors before the query blocks
        index, value = await _blocked(context, options, lambda: _evaluate(query))
    else:
        index, value, watch = query()
        _note(options, index, watch)
    return response(**build(value), **meta(context, index))


async def scan(
    context: ServerContext,
    options: QueryOptions,
    sharing: Sharing | None,
    query: Scan,
    response: type[M],
) -> M:
    """Answers a query over many rows. `query` returns the fields of the response, directly or in steps.

    Without `sharing`, each request has an evaluation of its own.
    """
    await _make_consistent(context, options)

    def evaluate() -> Awaitable[ScanResult]:
        if sharing is None:
            return _evaluate(query)
        return sharing.cache.get(sharing.method, options, sharing.authorizer, query)

    if options.min_query_index:
        index, fields = await _blocked(context, options, evaluate)
    else:
        index, fields, watch = await evaluate()
        _note(options, index, watch)
    return response(**fields, **meta(context, index))


def _note(options: QueryOptions, index: int, watch: Watch) -> None:
    """Notes what the response follows from, if somebody wants to give it again.

    Rows in the order of their distance also depend on coordinates, which the query's watch does not know.
    """
    if (dependencies := current()) is not None:
        source = getattr(options, "source", None)
        dependencies.read(watch, None if source is not None and source.node else index)


async def _make_consistent(context: ServerContext, options: QueryOptions) -> None:
    context.metrics.incr("consul.rpc.query", 1)
    if options.require_consistent:
        context.metrics.incr("consul.rpc.consistentRead", 1)
        await context.consistent_read()


async def _blocked(
    context: ServerContext, options: QueryOptions, query: BlockingQuery[T]
) -> tuple[int, T]:
    timeout = wait_s(options.max_query_time_ns, context.blocking_limits, context.rng)
    context.metrics.shift("consul.rpc.queries_blocking", 1)
    try:
        return await block(query, options.min_query_index, timeout, lambda: context.contact()[0])
    finally:
        context.metrics.shift("consul.rpc.queries_blocking", -1)
