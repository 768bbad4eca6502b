"""`/v1/internal/federation-*` (`agent/federation_state_endpoint.go`), and our own status."""

from typing import Any

from proconsul.domain.catalog.types import CheckServiceNode, DatacenterIndexedCheckServiceNodes
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.federation.states import (
    FederationState,
    FederationStateQuery,
    FederationStateResponse,
    IndexedFederationStates,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.json_body import Rows, report_as_rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.responses import meta_view
from proconsul.interfaces.http.shapes.operator import FollowPrimaryResult, MeshBarriers
from proconsul.net.http import Response
from proconsul.rpc import methods


def state(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the federation `State` of one datacenter, or 404.

    As in Consul, `TargetDatacenter` is the datacenter that answers, from `?dc`, and `Datacenter` is
    the one that the response is about.
    """
    if not req.rest:
        raise refused("Missing datacenter name")
    options = query_options(req, api.config)
    options["target_datacenter"] = options.pop("datacenter")
    request = FederationStateQuery(datacenter=req.rest, **options)

    def render(out: FederationStateResponse) -> Response:
        if out.state is None:
            return Response(404)
        return api.json(req, {"State": state_view(out.state), **meta_view(out)}, api.meta(out))

    return api.query(methods.FEDERATION_STATE_GET, request, render, heed_max_stale=False)


def state_view(row: FederationState) -> object:
    """Returns the mesh gateways of one datacenter."""
    return json_struct(row, nulls=True)


def _gateways(rows: list[CheckServiceNode] | None) -> list[Any]:
    return [json_struct(row, nulls=True) for row in rows or ()]


def states(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the federation states."""
    request = DCSpecificRequest(**query_options(req, api.config))

    def render(out: IndexedFederationStates) -> Response:
        rows = Rows(out.states or [], state_view)
        return api.json(req, rows, api.meta(out), cache=True)

    return api.query(methods.FEDERATION_STATE_LIST, request, render, heed_max_stale=False)


def mesh_gateways(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the mesh gateways by datacenter."""
    request = DCSpecificRequest(**query_options(req, api.config))

    def render(out: DatacenterIndexedCheckServiceNodes) -> Response:
        rows = Rows(out.datacenter_nodes or {}, _gateways)
        return api.json(req, rows, api.meta(out), cache=True)

    return api.query(
        methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, request, render, heed_max_stale=False
    )


async def barriers(api: HttpApi, req: ApiRequest) -> Response:
    """Says what keeps this agent's proxies from dialling other datacenters themselves."""
    request = DCSpecificRequest(token=api.token(req), allow_stale=True)
    found = await api.agent.rpc(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, request)
    has_http_proxy = bool(api.config.http_proxy_file or found.is_behind_http_proxy)
    return api.json(req, MeshBarriers(list(found.outbound_only or ()), has_http_proxy))


async def status(api: HttpApi, req: ApiRequest) -> Response:
    """Reports the route to every datacenter, or where it fails."""
    report = await api.agent.federation_status(api.token(req))
    return api.json(req, report_as_rows(report))


async def follow_primary(api: HttpApi, req: ApiRequest) -> Response:
    """Makes a secondary accept a rebuilt primary."""
    request = DCSpecificRequest(**api.write_options(req))
    return api.json(
        req, FollowPrimaryResult(await api.agent.rpc(methods.OPERATOR_FOLLOW_PRIMARY, request))
    )
