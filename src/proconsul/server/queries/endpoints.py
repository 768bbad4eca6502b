"""`PreparedQuery.*` (agent/consul/prepared_query_endpoint.go)."""

import logging
from collections.abc import Callable
from contextlib import nullcontext
from copy import replace

from proconsul.acl.filtering import AclFilter
from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.types import REDACTED
from proconsul.domain.errors import DomainError, MissingPermissionError, QueryNotFoundError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.queries import types as q
from proconsul.domain.queries.template import compile_template
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.server.context import ServerContext, new_id
from proconsul.server.queries.execution import Execution
from proconsul.server.queries.subsets import SubsetRegistry
from proconsul.server.reads import RequestError, Scanner, read, with_meta
from proconsul.server.subsystem import Subsystem
from proconsul.state.keys import uuid_key
from proconsul.state.prepared_queries import QueryError
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, map_rows

log = logging.getLogger("proconsul.prepared_query")


class PreparedQueryEndpoints:
    """Writes and shows the stored queries."""

    def __init__(self, context: ServerContext, execution: Execution) -> None:
        self._context = context
        self._execution = execution
        self._scanner = Scanner(context)
        self._limited = FairSemaphore(1)
        """Held while a query that counts towards the limits is stored, so that the next check includes it."""

    async def apply(self, request: q.PreparedQueryRequest, call: Call) -> str:
        query = request.query or q.PreparedQuery()
        if request.op == q.CREATE:
            if query.id:
                raise RequestError("ID must be empty when creating a new prepared query")
            query = replace(query, id=new_id(lambda new: self._existing(new) is not None))
        _require_write(call.authorizer, query)
        if request.op != q.CREATE:
            await self._authorize_existing(request, query.id, call.authorizer)
        request = replace(request, query=query)
        if request.op in {q.CREATE, q.UPDATE}:
            await self._store(request, query, call.authorizer)
        elif request.op == q.DELETE:
            await self._context.apply(MessageType.PREPARED_QUERY, request)
        else:
            raise RequestError(f"Unknown prepared query operation: {request.op}")
        return query.id

    async def _store(
        self, request: q.PreparedQueryRequest, query: q.PreparedQuery, authorizer: Authorizer
    ) -> None:
        if problem := q.query_problem(query):
            raise RequestError(f"Invalid prepared query: {problem}")
        if query.session and self._context.store.sessions.get(query.session).value is None:
            # The state refuses this, too. But a query without a name needs no permissions, so anybody
            # could fill the log with them.
            raise RequestError(f'invalid session "{query.session}"')
        is_limited = query.acl_prefix is None and not authorizer.prepared_query_write("")
        async with self._limited.slot() if is_limited else nullcontext():
            if is_limited:
                self._check_capacity(query)
            if query.is_template:
                await self._check_template(query)
            if request.op == q.UPDATE and (is_limited or query.is_template):
                # The stored query may have changed in the meantime.
                await self._authorize_existing(request, query.id, authorizer)
            await self._context.apply(MessageType.PREPARED_QUERY, request)

    def _check_capacity(self, query: q.PreparedQuery) -> None:
        """Refuses a query without a name if its session, or all sessions, hold too many of them."""
        used = self._context.store.queries.unnamed_bytes(without=query.id)
        needed = q.counted_bytes(query)
        for owner, size, size_max in (
            ("this session", used[uuid_key(query.session)], q.SESSION_BYTES_MAX),
            ("all sessions", used.total(), q.UNNAMED_BYTES_MAX),
        ):
            if size + needed > size_max:
                raise RequestError(
                    f"The prepared queries without a name of {owner} may hold {size_max >> 20} MiB:"
                    ' delete some, or use a token with query_prefix "" { policy = "write" }'
                )

    async def _authorize_existing(
        self, request: q.PreparedQueryRequest, query_id: str, authorizer: Authorizer
    ) -> None:
        """Raises unless the stored query may be written. It must then be proposed without waiting."""
        if not authorizer.is_unrestricted():
            await self._context.settled(MessageType.PREPARED_QUERY, request)
        existing = self._existing(query_id)
        if existing is None:
            raise RequestError(f"Cannot modify non-existent prepared query: '{query_id}'")
        _require_write(authorizer, existing)

    async def _check_template(self, query: q.PreparedQuery) -> None:
        """Refuses templates that no server accepts, and those that this server could not execute."""
        try:
            template = compile_template(query)
            template.render(query.name)
        except DomainError as error:
            raise RequestError(f"failed compiling template: {error}") from error

    def _existing(self, query_id: str) -> q.PreparedQuery | None:
        try:
            return self._context.store.queries.get(query_id).value
        except QueryError as error:
            raise RequestError(f"Prepared Query lookup failed: {error}") from error

    async def get(
        self, request: q.PreparedQuerySpecificRequest, call: Call
    ) -> q.IndexedPreparedQueries:
        authorizer = call.authorizer

        def query() -> QueryResult[q.PreparedQuery]:
            index, found, watch = self._context.store.queries.get(request.query_id)
            if found is None:
                raise QueryNotFoundError
            return QueryResult(index, found, watch)

        def build(found: q.PreparedQuery) -> q.IndexedPreparedQueries:
            if found.acl_prefix is None:  # everybody who knows the ID may see it
                return q.IndexedPreparedQueries(queries=[_redacted(authorizer, found)])
            return q.IndexedPreparedQueries(queries=[_shown(authorizer, found)])

        return await read(self._context, request, query, build)

    async def every(self, request: DCSpecificRequest, call: Call) -> q.IndexedPreparedQueries:
        def query(acl: AclFilter) -> Steps[QueryResult[q.IndexedPreparedQueries]]:
            index, found, watch = self._context.store.queries.all()
            shown = yield from map_rows(found, lambda row: _visible(call.authorizer, row))
            # As in Consul, queries without a name do not count: they are never meant to be listed.
            acl.note(
                all(kept or row.acl_prefix is None for row, kept in zip(found, shown, strict=True))
            )
            response = q.IndexedPreparedQueries(queries=list(filter(None, shown)) or None)
            return acl.result(index, response, watch)

        return await self._scanner.scan("List", request, call, query)

    async def explain(
        self, request: q.PreparedQueryExecuteRequest, call: Call
    ) -> q.PreparedQueryExplainResponse:
        query = await self._execution.resolved(request)
        shown = _shown(call.authorizer, query)
        return with_meta(self._context, q.PreparedQueryExplainResponse(query=shown))


def _require_write(authorizer: Authorizer, query: q.PreparedQuery) -> None:
    prefix = query.acl_prefix
    if prefix is not None and not authorizer.prepared_query_write(prefix):
        log.warning("Operation on prepared query denied due to ACLs: query=%s", query.id)
        raise MissingPermissionError("query:write")


def _redacted(authorizer: Authorizer, query: q.PreparedQuery) -> q.PreparedQuery:
    if not query.token or authorizer.acl_write():
        return query
    return replace(query, token=REDACTED)


def _visible(authorizer: Authorizer, query: q.PreparedQuery) -> q.PreparedQuery | None:
    """Returns the query if the caller may read it. Callers who may write ACLs see all, with their tokens."""
    prefix = query.acl_prefix
    if authorizer.acl_write() or (prefix is not None and authorizer.prepared_query_read(prefix)):
        return _redacted(authorizer, query)
    return None


def _shown(authorizer: Authorizer, query: q.PreparedQuery) -> q.PreparedQuery:
    visible = _visible(authorizer, query)
    if visible is None:
        log.warning("Request to get prepared query denied due to ACLs: query=%s", query.id)
        raise MissingPermissionError("query:read")
    return visible


def _by_itself(_request: object) -> bool:
    """The endpoint resolves the token itself, because the query may have a token of its own."""
    return False


def prepared_queries(
    context: ServerContext, tokens: TokenResolver, datacenters: Callable[[], list[str]]
) -> Subsystem:
    """All of `PreparedQuery`. `datacenters()` returns all known ones, the nearest first."""
    execution = Execution(context, tokens, datacenters)
    queries = PreparedQueryEndpoints(context, execution)
    subsets = SubsetRegistry(context)
    endpoints = [
        Endpoint(methods.PREPARED_QUERY_ANNOUNCE, Cost.ROWS, subsets.announce),
        Endpoint(methods.PREPARED_QUERY_SUBSETS, Cost.ROWS, subsets.read),
        Endpoint(methods.PREPARED_QUERY_APPLY, Cost.WRITE, queries.apply),
        Endpoint(methods.PREPARED_QUERY_GET, Cost.POINT, queries.get, token_last=True),
        Endpoint(methods.PREPARED_QUERY_LIST, Cost.ROWS, queries.every),
        Endpoint(methods.PREPARED_QUERY_EXPLAIN, Cost.ROWS, queries.explain, token_last=True),
        Endpoint(methods.PREPARED_QUERY_EXECUTE, Cost.ROWS, execution.execute, resolves=_by_itself),
        Endpoint(
            methods.PREPARED_QUERY_EXECUTE_REMOTE,
            Cost.ROWS,
            execution.execute_remote,
            resolves=_by_itself,
        ),
    ]
    return Subsystem(endpoints)
