"""Network coordinates, and the root certificates of the mesh's CA.

It follows `agent/coordinate_endpoint.go` and `connect_ca_endpoint.go`.
"""

from typing import Any

from msgspec.structs import replace

from proconsul.domain.catalog.coordinate import CoordinateUpdateRequest, IndexedCoordinates
from proconsul.domain.codec.json_view import json_fields, json_struct
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.ca.types import CARoot, IndexedCARoots
from proconsul.domain.options import DCSpecificRequest, NodeSpecificRequest
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.catalog import decode_body
from proconsul.interfaces.http.errors import (
    HttpError,
    refused,
)
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.mesh import PublicCARoot
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import CA_ROOTS
from proconsul.rpc import methods
from proconsul.util.gobool import parse_bool


def _require_coordinates(api: HttpApi) -> None:
    if api.config.disable_coordinates:
        raise HttpError(401, "Coordinate support disabled")


async def coordinate_update(api: HttpApi, req: ApiRequest) -> Response:
    """Sets the coordinate of a node that has no agent."""
    _require_coordinates(api)
    request = await decode_body(api, req, CoordinateUpdateRequest)
    request = replace(
        request,
        datacenter=req.first("dc") or request.datacenter or api.config.datacenter,
        token=api.token(req),
    )
    await api.agent.rpc(methods.COORDINATE_UPDATE, request)
    return Response()


async def coordinate_datacenters(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the WAN `Coordinates` of the servers of each `Datacenter`."""
    _require_coordinates(api)
    found = await api.agent.rpc(methods.COORDINATE_LIST_DATACENTERS, None)
    return api.json(req, Rows(found or (), json_struct))


def coordinate_nodes(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the LAN coordinates of all nodes."""
    _require_coordinates(api)
    request = DCSpecificRequest(**query_options(req, api.config))

    def render(out: IndexedCoordinates) -> Response:
        return api.json(req, _of_segment(req, out), api.meta(out))

    return api.query(methods.COORDINATE_LIST_NODES, request, render, heed_max_stale=False)


def coordinate_node(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the coordinates of one node."""
    _require_coordinates(api)
    request = NodeSpecificRequest(node=req.rest, **query_options(req, api.config))

    def render(out: IndexedCoordinates) -> Response:
        found = _of_segment(req, out)
        return api.json(req, found, api.meta(out)) if found.content else Response(404)

    return api.query(methods.COORDINATE_NODE, request, render, heed_max_stale=False)


def _of_segment(req: ApiRequest, out: IndexedCoordinates) -> Rows:
    rows = out.coordinates or []
    segment = req.first("segment")
    if req.has("segment"):
        rows = [row for row in rows if row.segment == segment]
    return Rows(rows, json_struct)


def ca_roots(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the mesh's trusted roots."""
    request = DCSpecificRequest(**query_options(req, api.config))
    pem = parse_bool(req.first("pem")) if req.first("pem") else False
    if pem is None:
        raise refused("The 'pem' query parameter must be a boolean value")

    def render(out: IndexedCARoots) -> Response:
        if not pem or not out.trust_domain:
            return _roots(api, req, out)
        chain = "".join(
            text
            for root in out.roots or ()
            for text in (root.root_cert, *(root.intermediate_certs or ()))
        )
        head = b"Content-Type: application/pem-certificate-chain\r\n"
        return Response(200, chain.encode(), api.meta(out) + head)

    return api.query(methods.CONNECT_CA_ROOTS, request, render, heed_max_stale=False)


def agent_ca_roots(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the mesh's trusted roots from the agent's cache.

    They are public and cannot be filtered, so all callers share one entry.
    """
    request = replace(DCSpecificRequest(**query_options(req, api.config)), token="", filter="")

    return api.cached(CA_ROOTS, request, lambda out: _roots(api, req, out))


def _roots(api: HttpApi, req: ApiRequest, out: IndexedCARoots) -> Response:
    if not out.trust_domain:
        raise DomainError("CA has not finished initializing")
    roots = Rows(out.roots or (), _root)
    tree = {"ActiveRootID": out.active_root_id, "TrustDomain": out.trust_domain, "Roots": roots}
    return api.json(req, tree, api.meta(out), cache=True)


def _root(root: CARoot) -> dict[str, Any]:
    view = json_fields(root)
    return {name: view[name] for name in PublicCARoot.__struct_encode_fields__}
