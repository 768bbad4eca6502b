"""`/v1/query` (`agent/prepared_query_endpoint.go`)."""

from __future__ import annotations

import re
from functools import partial

from msgspec.structs import replace

from proconsul.domain.codec.json_view import json_view
from proconsul.domain.errors import QueryNotFoundError
from proconsul.domain.options import DCSpecificRequest, QuerySource
from proconsul.domain.queries import types as q
from proconsul.interfaces.http.api import HandlerResult, HttpApi, complete
from proconsul.interfaces.http.catalog import decode_body
from proconsul.interfaces.http.errors import HttpError
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import consistency_of, query_options, query_source
from proconsul.interfaces.http.query import ApiRequest, parse_bool
from proconsul.interfaces.http.responses import meta_view
from proconsul.interfaces.http.wan_view import view_for
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import PREPARED_QUERY
from proconsul.rpc import methods
from proconsul.rpc.table import Method, QueryT, ResultT
from proconsul.util.goquote import go_quote

_INTEGER = re.compile(r"[+-]?\d{1,18}")
EXECUTE = "/execute"
EXPLAIN = "/explain"


def general(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """POST and GET /v1/query: create one, list all."""
    if req.request.method == "POST":
        return _create(api, req)
    request = DCSpecificRequest(**query_options(req, api.config))

    def render(out: q.IndexedPreparedQueries) -> Response:
        return api.json(req, Rows(out.queries or (), json_view), api.meta(out, request))

    return api.query(methods.PREPARED_QUERY_LIST, request, render)


async def specific(api: HttpApi, req: ApiRequest) -> Response:
    """Handles everything below /v1/query/. Which methods are allowed depends on the path."""
    method = req.request.method
    run = _execute if req.path.endswith(EXECUTE) else None
    run = _explain if req.path.endswith(EXPLAIN) else run
    allowed = b"GET" if run is not None else b"GET,PUT,DELETE"
    if method == "OPTIONS":
        return api.json(req, {}, b"Allow: OPTIONS," + allowed + b"\r\n")
    if method not in allowed.decode().split(","):
        raise HttpError(405, f"method {method} not allowed", b"Allow: " + allowed + b"\r\n")
    if run is not None:
        return await run(api, req, req.rest.removesuffix(EXECUTE).removesuffix(EXPLAIN))
    if method == "GET":
        return await _get(api, req)
    op = q.UPDATE if method == "PUT" else q.DELETE
    query = q.PreparedQuery()
    if op == q.UPDATE and req.request.body:
        query = await decode_body(api, req, q.PreparedQuery)
    await _apply(api, req, op, replace(query, id=req.rest))
    return Response(200)


async def _create(api: HttpApi, req: ApiRequest) -> Response:
    query = await decode_body(api, req, q.PreparedQuery)
    return api.json(req, {"ID": await _apply(api, req, q.CREATE, query)})


async def _apply(api: HttpApi, req: ApiRequest, op: str, query: q.PreparedQuery) -> str:
    request = q.PreparedQueryRequest(op=op, query=query, **api.write_options(req))
    return await api.agent.rpc(methods.PREPARED_QUERY_APPLY, request)


async def _get(api: HttpApi, req: ApiRequest) -> Response:
    options = query_options(req, api.config)
    request = q.PreparedQuerySpecificRequest(query_id=req.rest, **options)
    out = await _query(api, methods.PREPARED_QUERY_GET, request)
    return api.json(req, [json_view(query) for query in out.queries or ()], api.meta(out, request))


async def _execute(api: HttpApi, req: ApiRequest, name: str) -> Response:
    request = _request(api, req, name)
    if raw := req.first("connect"):
        connect = parse_bool(raw)
        if connect is None:
            raise HttpError(
                500,
                f"Error parsing 'connect' value: strconv.ParseBool: parsing {go_quote(raw)}:"
                " invalid syntax",
            )
        request = replace(request, connect=connect)

    def render(out: q.PreparedQueryExecuteResponse) -> Response:
        # The query may have failed over.
        view = view_for(api.config, out.datacenter, is_imported=bool(out.peer_name))
        body = {
            "Service": out.service,
            "Nodes": Rows(out.nodes or (), partial(view, nulls=True)),
            "DNS": {"TTL": out.dns.ttl},
            "Datacenter": out.datacenter,
            **({"PeerName": out.peer_name} if out.peer_name else {}),
            "Failovers": out.failovers,
            **meta_view(out, consistency_of(request)),
        }
        return api.json(req, body, api.meta(out, request))

    if api.may_use_cache(request):
        return await api.cached(PREPARED_QUERY, request, render)
    return await complete(render(await _query(api, methods.PREPARED_QUERY_EXECUTE, request)))


async def _explain(api: HttpApi, req: ApiRequest, name: str) -> Response:
    request = _request(api, req, name)
    out = await _query(api, methods.PREPARED_QUERY_EXPLAIN, request)
    body = {"Query": json_view(out.query), **meta_view(out, consistency_of(request))}
    return api.json(req, body, api.meta(out, request))


async def _query(api: HttpApi, method: Method[QueryT, ResultT], request: QueryT) -> ResultT:
    try:
        return await api.within_max_stale(method, request, await api.agent.rpc(method, request))
    except QueryNotFoundError as error:
        raise HttpError(404, str(error)) from None


def _request(api: HttpApi, req: ApiRequest, name: str) -> q.PreparedQueryExecuteRequest:
    config = api.config
    source = query_source(req, config)
    options = query_options(req, config)
    limit = 0
    if raw := req.first("limit"):
        if _INTEGER.fullmatch(raw) is None:
            raise HttpError(
                500, f"Bad limit: strconv.Atoi: parsing {go_quote(raw)}: invalid syntax"
            )
        limit = int(raw)
    return q.PreparedQueryExecuteRequest(
        query_id_or_name=name,
        limit=limit,
        source=source,
        agent=QuerySource(datacenter=config.datacenter, node=config.node_name),
        **options,
    )
