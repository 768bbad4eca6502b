"""`/v1/query` (`agent/prepared_query_endpoint.go`)."""

import re
from functools import partial

from msgspec.structs import replace

from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import QueryNotFoundError
from proconsul.domain.options import DCSpecificRequest, QueryMeta, QueryOptions, QuerySource
from proconsul.domain.queries import types as q
from proconsul.interfaces.http.api import HandlerResult, HttpApi, complete
from proconsul.interfaces.http.catalog import decode_body
from proconsul.interfaces.http.errors import HttpError
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import consistency_of, query_options, query_source
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.responses import meta_view
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.interfaces.http.wan_view import view_for
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import PREPARED_QUERY
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.gobool import parse_bool
from proconsul.util.goquote import go_quote

_INTEGER = re.compile(r"[+-]?\d{1,18}")


def list_all(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the prepared queries."""
    request = DCSpecificRequest(**query_options(req, api.config))

    def render(out: q.IndexedPreparedQueries) -> Response:
        return api.json(req, Rows(out.queries or (), json_struct), api.meta(out, request))

    return api.query(methods.PREPARED_QUERY_LIST, request, render)


async def update(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces a prepared query."""
    query = await decode_body(api, req, q.PreparedQuery) if req.request.body else q.PreparedQuery()
    await _apply(api, req, q.UPDATE, replace(query, id=req.rest))
    return Response(200)


async def delete(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes a prepared query."""
    await _apply(api, req, q.DELETE, q.PreparedQuery(id=req.rest))
    return Response(200)


async def create(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a prepared query, which is a stored search for healthy instances."""
    query = await decode_body(api, req, q.PreparedQuery)
    return api.json(req, WrittenID(await _apply(api, req, q.CREATE, query)))


async def _apply(api: HttpApi, req: ApiRequest, op: str, query: q.PreparedQuery) -> str:
    request = q.PreparedQueryRequest(op=op, query=query, **api.write_options(req))
    return await api.agent.rpc(methods.PREPARED_QUERY_APPLY, request)


async def get(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a list with one prepared query."""
    options = query_options(req, api.config)
    request = q.PreparedQuerySpecificRequest(query_id=req.rest, **options)
    out = await _query(api, methods.PREPARED_QUERY_GET, request)
    return api.json(
        req, [json_struct(query) for query in out.queries or ()], api.meta(out, request)
    )


async def execute(api: HttpApi, req: ApiRequest) -> Response:
    """Runs a prepared query, by its name or ID."""
    request = _request(api, req)
    if raw := req.first("connect"):
        connect = parse_bool(raw)
        if connect is None:
            raise HttpError(
                500,
                f"Error parsing 'connect' value: strconv.ParseBool: parsing {go_quote(raw)}:"
                " invalid syntax",
            )
        request = replace(request, connect=connect)
    if req.has("labels") and request.connect:
        request = replace(request, caller_datacenter=api.config.datacenter)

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
            **({"IgnoresLabels": True} if out.ignores_labels and req.has("labels") else {}),
            **({"GatewaySubset": out.gateway_subset} if out.gateway_subset else {}),
            **({"IsSubsetServed": True} if out.is_subset_served else {}),
            **meta_view(out, consistency_of(request)),
        }
        return api.json(req, body, api.meta(out, request))

    if api.may_use_cache(request):
        return await api.cached(PREPARED_QUERY, request, render)
    return await complete(render(await _query(api, methods.PREPARED_QUERY_EXECUTE, request)))


async def explain(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the `Query` that a name would run, with its template filled in."""
    request = _request(api, req)
    out = await _query(api, methods.PREPARED_QUERY_EXPLAIN, request)
    body = {"Query": json_struct(out.query), **meta_view(out, consistency_of(request))}
    return api.json(req, body, api.meta(out, request))


async def _query[QueryT: QueryOptions, ResultT: QueryMeta](
    api: HttpApi, method: Method[QueryT, ResultT], request: QueryT
) -> ResultT:
    try:
        return await api.within_max_stale(method, request, await api.agent.rpc(method, request))
    except QueryNotFoundError as error:
        raise HttpError(404, str(error)) from None


def _request(api: HttpApi, req: ApiRequest) -> q.PreparedQueryExecuteRequest:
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
        query_id_or_name=req.rest,
        limit=limit,
        source=source,
        agent=QuerySource(datacenter=config.datacenter, node=config.node_name),
        **options,
    )
