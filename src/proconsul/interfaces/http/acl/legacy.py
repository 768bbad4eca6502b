"""`/v1/acl/` as before Consul 1.4 (`agent/acl_endpoint_legacy.go`), and the agent's own tokens.

A legacy token is identified by its secret. Only the primary datacenter stores legacy tokens.
"""

from functools import partial
from typing import Any

from msgspec.structs import replace

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.golang.parse import parse_fields
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.acl.endpoints import call_acl
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.catalog import decode_body
from proconsul.interfaces.http.errors import HttpError, bad_request, decode_errors
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.util.goquote import go_quote


async def create(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a legacy token, as clients before Consul 1.4 do."""
    return await _set(api, req, await _body(api, req))


async def update(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces a legacy token."""
    acl = await _body(api, req)
    if not acl.id:
        raise bad_request("ACL ID must be set")
    return await _set(api, req, acl)


async def _body(api: HttpApi, req: ApiRequest) -> ACL:
    acl = await decode_body(api, req, ACL) if req.request.body else ACL()
    return acl if acl.type else replace(acl, type=t.TYPE_CLIENT)


async def _set(api: HttpApi, req: ApiRequest, acl: ACL) -> Response:
    request = r.ACLRequest(op="set", acl=acl, **_primary(api), token=api.token(req))
    return api.json(req, WrittenID(await api.agent.rpc(methods.ACL_APPLY, request)))


async def destroy(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes a legacy token."""
    acl = ACL(id=req.required_rest("Missing ACL"))
    request = r.ACLRequest(op="delete", acl=acl, **_primary(api), token=api.token(req))
    await api.agent.rpc(methods.ACL_APPLY, request)
    return api.json(req, True)


async def info(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a list with one legacy token, or an empty one."""
    out = await _get(api, req)
    return api.json(req, [json_struct(acl) for acl in out.acls or ()], api.meta(out))


async def clone(api: HttpApi, req: ApiRequest) -> Response:
    """Copies a legacy token."""
    out = await _get(api, req)
    if not out.acls:
        raise HttpError(403, PermissionDeniedError.MESSAGE, api.meta(out))
    copy = replace(out.acls[0], id="")
    request = r.ACLRequest(op="set", acl=copy, **_primary(api), token=api.token(req))
    return api.json(req, WrittenID(await call_acl(api, methods.ACL_APPLY, request)), api.meta(out))


async def every(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the legacy tokens, with their secrets."""
    request = DCSpecificRequest(**_options(api, req))
    out = await call_acl(api, methods.ACL_LIST, request)
    return api.json(req, Rows(out.acls or (), json_struct), api.meta(out))


async def _get(api: HttpApi, req: ApiRequest) -> r.IndexedACLs:
    request = r.ACLSpecificRequest(acl=req.required_rest("Missing ACL"), **_options(api, req))
    return await call_acl(api, methods.ACL_GET, request)


def _options(api: HttpApi, req: ApiRequest) -> dict[str, Any]:
    return query_options(req, api.config) | _primary(api)


def _primary(api: HttpApi) -> dict[str, str]:
    return {"datacenter": api.config.identity.primary_datacenter}


async def agent_token(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces one of the agent's own tokens."""
    (await api.agent.access.authorizer(api.token(req))).require("agent:write", api.config.node_name)
    with decode_errors("Request decode failed"):
        read = partial(parse_fields, go_type="api.AgentToken", token="")
        (token,) = await api.decode(read, req.request.body)
    if not await api.agent.set_token(req.rest, token):
        raise HttpError(404, f"Token {go_quote(req.rest)} is unknown")
    return Response()
