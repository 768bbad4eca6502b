"""`/v1/acl/token`, `/v1/acl/tokens`, and what a token allows (`agent/acl_endpoint.go`)."""

from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.enforce import (
    ACLAuthorizationRequest,
    ACLAuthorizationResponse,
    RemoteACLAuthorizationRequest,
    authorize_all,
)
from proconsul.domain.acl.identities import is_of_service
from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.codec.json_view import json_fields, json_struct
from proconsul.domain.errors import AclNotFoundError, DomainError
from proconsul.domain.golang.parse import parse_as
from proconsul.interfaces.http.acl import bodies
from proconsul.interfaces.http.acl.endpoints import (
    acl_write_options,
    call_acl,
    decoded,
    delete_row,
    require_templates_kept,
    required_id,
)
from proconsul.interfaces.http.acl.permissions import linked_rows
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import (
    HttpError,
    bad_request,
    decode_errors,
    refused,
    refusing,
)
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def tokens(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the tokens."""
    request = r.ACLTokenListRequest(
        include_local=True,
        include_global=True,
        policy=req.first("policy"),
        role=req.first("role"),
        auth_method=req.first("authmethod"),
        **query_options(req, api.config),
    )
    service = req.first("servicename")  # servers of Consul 1.8 do not know this filter
    if service and (request.policy or request.role or request.auth_method):
        raise bad_request(
            "can only filter by one of policy, role, serviceName, or methodName at a time"
        )
    out = await call_acl(api, methods.ACL_TOKEN_LIST, request)
    found = out.tokens or []
    if service:
        found = [token for token in found if is_of_service(token, service)]
    return api.json(req, Rows(found, json_struct), api.meta(out))


async def create_token(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a token, and returns it."""
    return await _set_token(
        api, req, await decoded(api, bodies.read_token, req, "Token"), create=True
    )


async def token(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a token, or 403 if it is unknown."""
    return await _read_token(api, req, required_id(req, "token ID"), t.ID_ACCESSOR)


async def update_token(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces a token, and returns it."""
    row = await decoded(api, bodies.read_token, req, "Token")
    if row.accessor_id not in ("", req.rest):
        raise refused("Token Accessor ID in URL and payload do not match")
    return await _set_token(api, req, replace(row, accessor_id=req.rest), create=False)


async def delete_token(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes a token."""
    request = r.ACLTokenDeleteRequest(
        token_id=required_id(req, "token ID"), **await acl_write_options(api, req)
    )
    return await delete_row(api, req, methods.ACL_TOKEN_DELETE, request, noun="token")


async def own_token(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the token of the request."""
    return await _read_token(api, req, api.token(req), t.ID_SECRET)


async def _read_token(api: HttpApi, req: ApiRequest, token_id: str, id_type: str) -> Response:
    """Returns a token as JSON. A missing one gets 403 as in Consul, although its changelog says 404.

    `?expanded` adds the policies and roles that it links, for clients since Consul 1.11.
    """
    options = query_options(req, api.config)
    branch = req.first("branch") or UNSET
    request = r.ACLTokenGetRequest(
        token_id=token_id, token_id_type=id_type, branch=branch, **options
    )
    out = await call_acl(api, methods.ACL_TOKEN_READ, request)
    if out.branch != branch:  # it has returned the real secret
        raise HttpError(500, "a server does not know branches: upgrade it")
    if out.token is None:
        raise HttpError(403, f"token does not exist: {AclNotFoundError.MESSAGE}", api.meta(out))
    if id_type == t.ID_SECRET or not req.has("expanded"):
        return api.json(req, json_struct(out.token), api.meta(out))
    options |= {"min_query_index": 0}
    roles, policies = await linked_rows(partial(call_acl, api), out.token, options)
    view = json_fields(out.token) | {
        "ExpandedPolicies": Rows(policies, json_struct),
        "ExpandedRoles": Rows(roles, json_struct),
        "AgentACLDefaultPolicy": "allow" if api.config.acl.default_policy != "deny" else "deny",
        "AgentACLDownPolicy": api.config.acl.down_policy,
        "ResolvedByAgent": api.config.node_name,
    }
    return api.json(req, view, api.meta(out))


async def _set_token(api: HttpApi, req: ApiRequest, row: t.ACLToken, *, create: bool) -> Response:
    request = r.ACLTokenSetRequest(
        acl_token=row, create=create, cas=req.cas(), **await acl_write_options(api, req)
    )
    stored = await api.agent.rpc(methods.ACL_TOKEN_SET, request)
    require_templates_kept(row, stored, f"token {stored.accessor_id}")
    return api.json(req, json_struct(stored))


async def clone_token(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a token with the permissions of another, and returns it."""
    row = replace(await decoded(api, bodies.read_token, req, "Token"), accessor_id=req.rest)
    request = r.ACLTokenSetRequest(acl_token=row, create=True, **await acl_write_options(api, req))
    stored = await api.agent.rpc(methods.ACL_TOKEN_CLONE, request)
    return api.json(req, json_struct(stored))


REQUESTS_MAX = 64


async def authorize(api: HttpApi, req: ApiRequest) -> Response:
    """Answers for this datacenter itself and asks the servers of other datacenters for theirs."""
    with decode_errors("Bad request: Failed to decode request body"):
        requests = await api.decode(_requests, req.request.body)
    datacenter = api.datacenter(req)
    found: list[ACLAuthorizationResponse] = []
    if requests and datacenter != api.config.datacenter:
        request = RemoteACLAuthorizationRequest(
            datacenter=datacenter, requests=requests, token=api.token(req), allow_stale=True
        )
        response = await api.agent.rpc(methods.ACL_AUTHORIZE, request)
        found = response or []
    elif requests:
        authorizer = await api.agent.access.authorizer(api.token(req))
        with refusing(DomainError):
            found = authorize_all(authorizer, requests)
    return api.json(req, [json_struct(result) for result in found])


def _requests(body: bytes) -> list[ACLAuthorizationRequest]:
    raw = parse_as(body, list, "[]structs.ACLAuthorizationRequest")
    if len(raw) > REQUESTS_MAX:
        raise refused(f"Refusing to process more than {REQUESTS_MAX} authorizations at once")
    return [decode_struct(item, ACLAuthorizationRequest) for item in raw]
