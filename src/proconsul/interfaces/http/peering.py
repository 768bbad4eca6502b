"""The endpoints of cluster peering (`agent/peering_endpoint.go`). Unlike Consul's, they follow `?dc`."""

from __future__ import annotations

from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_json
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.peering import requests as pr
from proconsul.domain.peering.types import Peering, RemoteInfo, StreamStatus
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request, decode_errors
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import PEERINGS
from proconsul.rpc import methods
from proconsul.util.goquote import go_quote

R = TypeVar("R", pr.GenerateTokenRequest, pr.EstablishRequest)


async def generate_token(api: HttpApi, req: ApiRequest) -> Response:
    """POST /v1/peering/token"""
    request = await _decode(api, req, pr.GenerateTokenRequest)
    if not request.peer_name:
        raise bad_request(
            "PeerName is required in the payload when generating a new peering token."
        )
    return api.json(req, json_view(await api.agent.rpc(methods.PEERING_GENERATE_TOKEN, request)))


async def establish(api: HttpApi, req: ApiRequest) -> Response:
    """POST /v1/peering/establish"""
    request = await _decode(api, req, pr.EstablishRequest)
    for field, value in (("PeerName", request.peer_name), ("PeeringToken", request.peering_token)):
        if not value:
            raise bad_request(f"{field} is required in the payload when establishing a peering.")
    await api.agent.rpc(methods.PEERING_ESTABLISH, request)
    return api.json(req, {})


async def _decode(api: HttpApi, req: ApiRequest, type_: type[R]) -> R:
    with decode_errors("Body decoding failed"):
        given = await api.decode(partial(decode_json, type_=type_), req.request.body)
    datacenter = req.first("dc") or given.datacenter or api.config.datacenter
    return replace(given, datacenter=datacenter, token=api.token(req))


def peering(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """GET and DELETE /v1/peering/:name"""
    if not req.rest:
        raise bad_request("Must specify a name to fetch.")
    if req.request.method == "DELETE":
        return _delete(api, req)

    def render(out: pr.IndexedPeering) -> Response:
        if out.peering is None:
            raise HttpError(404, f"Peering not found for {go_quote(req.rest)}", api.meta(out))
        return api.json(req, _view(out.peering), api.meta(out))

    return api.query(methods.PEERING_READ, _query(api, req), render)


async def _delete(api: HttpApi, req: ApiRequest) -> Response:
    request = pr.DeleteRequest(name=req.rest, **api.write_options(req))
    await api.agent.rpc(methods.PEERING_DELETE, request)
    return Response(200)


def peerings(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """GET /v1/peerings"""

    def render(out: pr.IndexedPeerings) -> Response:
        return api.json(req, Rows(out.peerings or [], _view), api.meta(out))

    return api.query(methods.PEERING_LIST, _query(api, req), render, cache=PEERINGS)


def _query(api: HttpApi, req: ApiRequest) -> pr.PeeringQuery:
    """Only the leader knows the streams, so a stale read goes there too."""
    options = query_options(req, api.config) | {"allow_stale": False}
    return pr.PeeringQuery(name=req.rest, **options)


def _view(row: Peering) -> dict[str, Any]:
    """Consul's JSON has these two objects even if the row lacks them."""
    status, remote = row.stream_status or StreamStatus(), row.remote or RemoteInfo()
    return json_view(replace(row, stream_status=status, remote=remote))
