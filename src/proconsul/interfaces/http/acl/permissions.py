"""The routes that explain ACL rules, which Consul does not have: those of a token, and those of a text."""

from functools import partial
from typing import Any

from proconsul.domain.acl import identities
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.effective import effective_permissions
from proconsul.domain.acl.enforce import ACLAuthorizationRequest
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import InvalidLevelError, RulesError
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import AclNotFoundError, DomainError, PermissionDeniedError
from proconsul.domain.golang.parse import GoDecodeError, decode_text
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, refused, refusing
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.acl import RulesCheck
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.workers import compute
from proconsul.util.defaults import ANONYMOUS_SECRET


async def check_rules(api: HttpApi, req: ApiRequest) -> Response:
    """Says what is wrong with the rules in the body, and stores nothing."""
    (await api.agent.access.authorizer(api.token(req))).require("acl:read")
    with refusing(GoDecodeError):
        text = decode_text(req.request.body)
    return api.json(req, json_struct(await compute(_checked, text)))


def _checked(text: str) -> RulesCheck:
    try:
        return RulesCheck(warning=parse_rules(text).warning)
    except InvalidLevelError as error:
        return RulesCheck(error=error.explanation)
    except RulesError as error:
        return RulesCheck(error=str(error))


async def permissions(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the effective rules of a token."""
    datacenter = api.datacenter(req)
    accessor = req.first("accessor")
    options = {
        "datacenter": datacenter,
        "token": api.token(req) or ANONYMOUS_SECRET,
        "allow_stale": True,
    }
    token = await (_other_token(api, accessor, options) if accessor else _own_token(api, options))
    policies = await _policies(api, token, options, is_own=not accessor)
    tried = ACLAuthorizationRequest(req.first("resource"), req.first("name"), req.first("access"))
    allows = api.config.acl.default_policy != "deny"
    with refusing(DomainError):
        rules, trial = await compute(
            partial(effective_permissions, policies, tried, default_allow=allows)
        )
    view = {
        "AccessorID": token.accessor_id,
        "Description": token.description,
        "Datacenter": datacenter,
        "DefaultPolicy": "allow" if allows else "deny",
        "Rules": Rows(rules),
        "Trial": trial,
    }
    return api.json(req, view)


async def _own_token(api: HttpApi, options: dict[str, Any]) -> t.ACLToken:
    request = r.ACLTokenGetRequest(token_id=options["token"], token_id_type=t.ID_SECRET, **options)
    out = await api.agent.rpc(methods.ACL_TOKEN_READ, request)
    if out.token is None:
        raise AclNotFoundError
    return out.token


async def _other_token(api: HttpApi, accessor: str, options: dict[str, Any]) -> t.ACLToken:
    if not is_uuid(accessor):
        raise refused("the accessor is not a UUID; `proconsul acl token list` shows all accessors")
    request = r.ACLTokenGetRequest(token_id=accessor, token_id_type=t.ID_ACCESSOR, **options)
    try:
        out = await api.agent.rpc(methods.ACL_TOKEN_READ, request)
    except PermissionDeniedError:
        raise PermissionDeniedError('the token needs acl = "read"') from None
    if out.token is None:
        raise HttpError(404, f"No token in {request.datacenter} has this accessor")
    return out.token


async def _policies(
    api: HttpApi, token: t.ACLToken, options: dict[str, Any], *, is_own: bool
) -> list[t.ACLPolicy]:
    """Returns the policies that are valid in the datacenter."""
    if not identities.has_links(token):
        return [embedded] if (embedded := identities.embedded_policy(token)) else []
    roles, policies = await linked_rows(api.agent.rpc, token, options, is_own=is_own)
    return identities.valid_policies(token, roles, policies, options["datacenter"])


async def linked_rows(
    call: RpcCaller, token: t.ACLToken, options: dict[str, Any], *, is_own: bool = False
) -> tuple[list[t.ACLRole], list[t.ACLPolicy]]:
    """Returns the roles and policies of a token. A token needs no permissions to resolve its own."""
    read_roles = methods.ACL_ROLE_RESOLVE if is_own else methods.ACL_ROLE_BATCH_READ
    read_policies = methods.ACL_POLICY_RESOLVE if is_own else methods.ACL_POLICY_BATCH_READ
    ids = [link.id for link in token.roles or ()]
    found = await call(read_roles, r.ACLRoleBatchGetRequest(role_ids=ids, **options))
    roles = found.roles or []
    ids = identities.linked_policies(token, roles)
    out = await call(read_policies, r.ACLPolicyBatchGetRequest(policy_ids=ids, **options))
    return roles, out.policies or []
