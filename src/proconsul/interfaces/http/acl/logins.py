"""Logins, auth methods and binding rules. Each datacenter has its own, so writes obey `?dc=`."""

import asyncio
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.api.json_decode import decode_json
from proconsul.domain.codec.json_view import json_struct
from proconsul.interfaces.http.acl.endpoints import (
    call_acl,
    decoded,
    delete_row,
    not_found,
    required_id,
)
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, decode_errors, refused
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.acl import SignInAddress
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError

ARRIVAL_S = 5.0
"""How long a sign-in waits for its token to be replicated to this datacenter."""


async def login(api: HttpApi, req: ApiRequest) -> Response:
    """Exchanges a JWT for a token, and returns it."""
    with decode_errors("Bad request: Failed to decode request body"):
        auth = await api.decode(partial(decode_json, type_=r.ACLLoginParams), req.request.body)
    request = r.ACLLoginRequest(datacenter=api.datacenter(req), auth=auth)
    stored = await api.agent.rpc(methods.ACL_LOGIN, request)
    return api.json(req, json_struct(stored))


async def oidc_auth_url(api: HttpApi, req: ApiRequest) -> Response:
    """Begins a sign-in, and returns the provider's address."""
    with decode_errors("Bad request: Failed to decode request body"):
        auth = await api.decode(
            partial(decode_json, type_=r.ACLOIDCAuthURLParams), req.request.body
        )
    request = r.ACLOIDCAuthURLRequest(datacenter=api.config.identity.datacenter, auth=auth)
    url = await api.agent.rpc(methods.ACL_OIDC_AUTH_URL, request)
    return api.json(req, json_struct(SignInAddress(url)))


async def oidc_callback(api: HttpApi, req: ApiRequest) -> Response:
    """Exchanges the provider's code for a token, and returns it."""
    with decode_errors("Bad request: Failed to decode request body"):
        auth = await api.decode(
            partial(decode_json, type_=r.ACLOIDCCallbackParams), req.request.body
        )
    here = api.config.identity.datacenter
    request = r.ACLOIDCCallbackRequest(datacenter=here, auth=auth)
    stored = await api.agent.rpc(methods.ACL_OIDC_CALLBACK, request)
    await _await_replication(api, stored.secret_id)
    return api.json(req, json_struct(stored))


async def _await_replication(api: HttpApi, secret: str) -> None:
    """Waits up to `ARRIVAL_S` until this datacenter has a new token.

    The caller uses the token immediately, and agents remember for a while that a token was unknown.
    """
    here = api.config.identity.datacenter
    read = r.ACLTokenGetRequest(datacenter=here, token_id=secret, token_id_type=t.ID_SECRET)
    with suppress(TimeoutError, ProconsulError):
        async with asyncio.timeout(ARRIVAL_S):
            while not (await api.agent.rpc(methods.ACL_TOKEN_READ, read)).token:  # noqa: ASYNC110 - remote
                await asyncio.sleep(0.1)


async def logout(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes the token of the request, which must come from a login."""
    if not api.token(req):
        raise HttpError(401, "Supplied token does not exist")
    await api.agent.rpc(methods.ACL_LOGOUT, r.ACLLogoutRequest(**api.write_options(req)))
    return api.json(req, True)


async def rules(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the binding rules."""
    request = r.ACLBindingRuleListRequest(
        auth_method=req.first("authmethod"), **query_options(req, api.config)
    )
    out = await call_acl(api, methods.ACL_BINDING_RULE_LIST, request)
    return api.json(req, Rows(out.binding_rules or (), json_struct), api.meta(out))


async def delete_rule(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes a binding rule."""
    request = r.ACLBindingRuleDeleteRequest(
        binding_rule_id=required_id(req, "binding rule ID"), **api.write_options(req)
    )
    return await delete_row(api, req, methods.ACL_BINDING_RULE_DELETE, request, noun="binding rule")


async def rule(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a binding rule, or 404."""
    wanted = required_id(req, "binding rule ID")
    options = query_options(req, api.config)
    request = r.ACLBindingRuleGetRequest(binding_rule_id=wanted, **options)
    out = await call_acl(api, methods.ACL_BINDING_RULE_READ, request)
    if out.binding_rule is None:
        raise not_found("binding rule")
    return api.json(req, json_struct(out.binding_rule), api.meta(out))


async def auth_methods(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the auth methods."""
    request = r.ACLAuthMethodListRequest(**query_options(req, api.config))
    out = await call_acl(api, methods.ACL_AUTH_METHOD_LIST, request)
    rows = [json_struct(row) for row in out.auth_methods or ()]
    return api.json(req, rows, api.meta(out))


async def delete_auth_method(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes an auth method, with its binding rules and its tokens."""
    request = r.ACLAuthMethodDeleteRequest(
        auth_method_name=required_id(req, "auth method name"), **api.write_options(req)
    )
    return await delete_row(api, req, methods.ACL_AUTH_METHOD_DELETE, request, noun="auth method")


async def auth_method(api: HttpApi, req: ApiRequest) -> Response:
    """Returns an auth method, or 404."""
    wanted = required_id(req, "auth method name")
    options = query_options(req, api.config)
    request = r.ACLAuthMethodGetRequest(auth_method_name=wanted, **options)
    out = await call_acl(api, methods.ACL_AUTH_METHOD_READ, request)
    if out.auth_method is None:
        raise not_found("auth method")
    return api.json(req, json_struct(out.auth_method), api.meta(out))


async def set_rule(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a binding rule, or replaces the one with the ID in the path."""
    row = await decoded(api, partial(decode_json, type_=t.ACLBindingRule), req, "BindingRule")
    if row.id not in ("", req.rest):
        raise refused("BindingRule ID in URL and payload do not match")
    request = r.ACLBindingRuleSetRequest(
        binding_rule=replace(row, id=req.rest), cas=req.cas(), **api.write_options(req)
    )
    stored = await api.agent.rpc(methods.ACL_BINDING_RULE_SET, request)
    return api.json(req, json_struct(stored))


async def set_auth_method(api: HttpApi, req: ApiRequest) -> Response:
    """Creates or replaces an auth method. Its name is in the path or in the body."""
    row = await decoded(api, partial(decode_json, type_=t.ACLAuthMethod), req, "AuthMethod")
    if req.rest and row.name not in ("", req.rest):
        raise refused("AuthMethod Name in URL and payload do not match")
    row = replace(row, name=row.name or req.rest)
    request = r.ACLAuthMethodSetRequest(auth_method=row, cas=req.cas(), **api.write_options(req))
    stored = await api.agent.rpc(methods.ACL_AUTH_METHOD_SET, request)
    if (row.max_expiration_time or t.NEVER) != t.NEVER and not stored.max_expiration_time:
        raise HttpError(
            500,
            f"{row.name} was written without its MaxExpirationTime, because a server runs Consul "
            "or an older release: upgrade the servers and write it again, or delete it",
        )
    return api.json(req, json_struct(stored))
