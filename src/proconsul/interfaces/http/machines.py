"""`/v1/operator/machines`: the enrolled machines of all datacenters, and their revocation."""

from __future__ import annotations

import msgspec

from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """GET /v1/operator/machines"""
    request = DCSpecificRequest(allow_stale=req.has("stale"), **api.write_options(req))
    return api.json(req, msgspec.to_builtins(await api.agent.rpc(methods.MACHINES_LIST, request)))


async def revoke(api: HttpApi, req: ApiRequest) -> Response:
    """PUT /v1/operator/machines/revoke, with `NODE` or `DATACENTER/NODE` in `?node`"""
    target, _, node = req.first("node").lower().rpartition("/")
    if not node:
        raise bad_request("Name the machine in ?node, as NODE or DATACENTER/NODE")
    request = RevokeRequest(
        target=target,
        node=node,
        key=req.first("key").lower(),
        force=_is_set(req, "force"),
        keep_invitation=_is_set(req, "keep-invitation"),
        dry_run=_is_set(req, "dry-run"),
        **api.write_options(req),
    )
    own = api.config.identity
    name = target or request.datacenter or own.datacenter, node
    is_self = name == (own.datacenter, own.node_name.lower()) and not request.key
    if loses_response := is_self and not (request.force or request.dry_run):
        request = msgspec.structs.replace(request, dry_run=True)  # other errors come first
    report = await api.agent.rpc(methods.MACHINES_REVOKE, request)
    if report.refusal:
        raise HttpError(409, report.refusal)
    if loses_response:
        raise HttpError(
            409,
            f"{node} would not get the report of its own revocation: run this on another machine",
        )
    return api.json(req, msgspec.to_builtins(report))


def _is_set(req: ApiRequest, name: str) -> bool:
    if req.first(name) not in ("", "true", "false"):
        raise bad_request(f"?{name} must be true or false")
    return req.has(name) and req.first(name) != "false"
