"""The endpoints of cluster peering (`agent/peering_endpoint.go`). Unlike Consul's, they follow `?dc`."""

from collections.abc import Awaitable
from functools import partial
from typing import Any

from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_json
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering import requests as pr
from proconsul.domain.peering.types import Peering, RemoteInfo, StreamStatus
from proconsul.interfaces.http.api import HttpApi, complete
from proconsul.interfaces.http.errors import HttpError, bad_request, decode_errors
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.unsupported import empty_list
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import PEERINGS
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.goquote import go_quote

_NAME_MISSING = "Must specify a name to fetch."


async def generate_token(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a peering, and returns the `PeeringToken` for the other cluster."""
    request = await _decode(api, req, pr.GenerateTokenRequest)
    if not request.peer_name:
        raise bad_request(
            "PeerName is required in the payload when generating a new peering token."
        )
    response = await _if_supported(api.agent.rpc(methods.PEERING_GENERATE_TOKEN, request))
    return api.json(req, json_struct(response))


async def establish(api: HttpApi, req: ApiRequest) -> Response:
    """Connects to the cluster that has generated the token."""
    request = await _decode(api, req, pr.EstablishRequest)
    for field, value in (("PeerName", request.peer_name), ("PeeringToken", request.peering_token)):
        if not value:
            raise bad_request(f"{field} is required in the payload when establishing a peering.")
    await _if_supported(api.agent.rpc(methods.PEERING_ESTABLISH, request))
    return api.json(req, {})


async def delete(api: HttpApi, req: ApiRequest) -> Response:
    """Ends the peer's access."""
    request = pr.DeleteRequest(name=req.required_rest(_NAME_MISSING), **api.write_options(req))
    await _if_supported(api.agent.rpc(methods.PEERING_DELETE, request))
    return Response(200)


async def peering(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a peering, or 404."""
    req.required_rest(_NAME_MISSING)
    out = await _if_supported(api.agent.rpc(methods.PEERING_READ, _query(api, req)))
    if out.peering is None:
        raise HttpError(404, f"Peering not found for {go_quote(req.rest)}", api.meta(out))
    return api.json(req, _view(out.peering), api.meta(out))


async def peerings(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the peerings. Tools call it on every cluster, so it is empty if the servers lack peering."""

    def render(out: pr.IndexedPeerings) -> Response:
        return api.json(req, Rows(out.peerings or [], _view), api.meta(out))

    try:
        query = api.query(methods.PEERING_LIST, _query(api, req), render, cache=PEERINGS)
        return await complete(query)
    except UnknownMethodError:
        pass
    return await empty_list(api, req)


async def exported_services(api: HttpApi, req: ApiRequest) -> Response:
    """Lists each `Service` of the config entry `exported-services`, with its `Consumers.Peers`."""
    return await _services(api, req, methods.INTERNAL_LIST_EXPORTS)


async def imported_services(api: HttpApi, req: ApiRequest) -> Response:
    """Lists each `Service` that has imported instances, with its `SourcePeer`."""
    return await _services(api, req, methods.INTERNAL_LIST_IMPORTS)


async def _services(api: HttpApi, req: ApiRequest, method: Method) -> Response:
    def render(out: pr.IndexedExports | pr.IndexedImports) -> Response:
        return api.json(req, Rows(out.services or [], json_struct), api.meta(out))

    request = DCSpecificRequest(**query_options(req, api.config))
    return await _if_supported(complete(api.query(method, request, render)))


async def _if_supported[T](call: Awaitable[T]) -> T:
    try:
        return await call
    except UnknownMethodError:
        reason = "The servers do not know this request about cluster peering: upgrade them first"
        raise HttpError(501, reason) from None


async def _decode[R: (pr.GenerateTokenRequest, pr.EstablishRequest)](
    api: HttpApi, req: ApiRequest, type_: type[R]
) -> R:
    with decode_errors("Body decoding failed"):
        given = await api.decode(partial(decode_json, type_=type_), req.request.body)
    datacenter = req.first("dc") or given.datacenter or api.config.datacenter
    return replace(given, datacenter=datacenter, token=api.token(req))


def _query(api: HttpApi, req: ApiRequest) -> pr.PeeringQuery:
    """Only the leader knows the streams, so a stale read goes there too."""
    options: dict[str, Any] = query_options(req, api.config) | {"allow_stale": False}
    return pr.PeeringQuery(name=req.rest, **options)


def _view(row: Peering) -> object:
    """Consul's JSON has these two objects even if the row lacks them."""
    status = row.stream_status or StreamStatus()
    remote = row.remote or RemoteInfo()
    return json_struct(replace(row, stream_status=status, remote=remote))
