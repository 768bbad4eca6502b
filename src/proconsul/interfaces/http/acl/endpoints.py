"""Bootstrap, policies and roles below `/v1/acl/`, and what all its handlers share."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.rules import RulesError
from proconsul.domain.codec.json_view import json_fields, json_struct
from proconsul.domain.error_decoder import AclRowMissingError
from proconsul.domain.errors import AclNotFoundError, BootstrapClosedError
from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.golang.parse import GoDecodeError, decode_text
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.acl import bodies
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, decode_errors, refused, refusing, translate
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.responses import FAILED_QUERY_HEAD
from proconsul.net.http import Response
from proconsul.net.http.message import text_response
from proconsul.rpc import methods
from proconsul.rpc.from_branch.rules import misdirected_write
from proconsul.rpc.table import Method
from proconsul.runtime.workers import compute
from proconsul.util.errors import ProconsulError
lazy from proconsul.domain.acl.translate import translate_legacy_rules


def required_id(req: ApiRequest, noun: str) -> str:
    """Returns the ID or name in the path. Raises `HttpError` with the `noun` if it is empty."""
    return req.required_rest(f"Bad request: Missing {noun}")


async def decoded[R](api: HttpApi, read: Callable[[bytes], R], req: ApiRequest, noun: str) -> R:
    """Decodes the body into a row, which errors call `noun`. Raises `HttpError`."""
    with decode_errors(f"Bad request: {noun} decoding failed"):
        return await api.decode(read, req.request.body)


async def call_acl[RequestT, ResponseT](
    api: HttpApi, method: Method[RequestT, ResponseT], request: RequestT
) -> ResponseT:
    """Makes the RPC of a query. Its errors carry the headers of a query, too."""
    try:
        return await api.agent.rpc(method, request)
    except (ProconsulError, TimeoutError) as error:
        found = translate(error)
        raise HttpError(found.status, found.text, found.head + FAILED_QUERY_HEAD) from error


def not_found(noun: str, head: bytes = b"") -> HttpError:
    """Returns the 404 for a read of a row that does not exist."""
    return HttpError(404, f"Requested {noun} does not exist: {AclNotFoundError.MESSAGE}", head)


def require_templates_kept(
    sent: t.ACLToken | t.ACLRole, stored: t.ACLToken | t.ACLRole, name: str
) -> None:
    """Raises `HttpError` if a server of Consul 1.8 has silently dropped the field."""
    if sent.templated_policies and not stored.templated_policies:
        raise HttpError(
            500,
            f"{name} was written without its TemplatedPolicies, which a server of Consul does not know: "
            "give it policies or identities instead, or delete it",
        )


async def delete_row(
    api: HttpApi, req: ApiRequest, method: Method, request: Any, noun: str
) -> Response:
    """Deletes a row, which errors call `noun`. Servers give an empty response if it did not exist."""
    try:
        deleted = await api.agent.rpc(method, request)
    except AclRowMissingError:
        deleted = False
    if not deleted:
        raise HttpError(404, f"Cannot find {noun} to delete")
    return api.json(req, True)


async def acl_write_options(api: HttpApi, req: ApiRequest) -> dict[str, Any]:
    """Returns the options of a write. Our own datacenter forwards it to the primary one if needed.

    `?dc=` is ignored as in Consul. If it names a branch, `PermissionDeniedError` is raised.
    """
    named = api.datacenter(req)
    if named != api.config.datacenter and api.config.agent_ca.enabled:
        known = await api.agent.rpc(methods.FEDERATION_ROLES, RolesRequest())
        if known.roles.is_branch(named):
            raise misdirected_write(named)
    return {"datacenter": api.config.datacenter, "token": api.token(req)}


# --- bootstrap and replication


async def bootstrap(api: HttpApi, req: ApiRequest) -> Response:
    """Creates the first management token, and returns it."""
    given = await decoded(api, bodies.read_bootstrap, req, "Request")
    request = r.ACLBootstrapRequest(
        datacenter=api.config.datacenter, bootstrap_secret=given.bootstrap_secret
    )
    try:
        token = await api.agent.rpc(methods.ACL_BOOTSTRAP_TOKENS, request)
    except BootstrapClosedError as error:
        raise HttpError(403, f"Permission denied: {error}") from error
    return api.json(req, {"ID": token.secret_id} | json_fields(token))


async def replication(api: HttpApi, req: ApiRequest) -> Response:
    """Reports how a secondary copies ACLs."""
    request = DCSpecificRequest(**query_options(req, api.config))
    status = await api.agent.rpc(methods.ACL_REPLICATION_STATUS, request)
    return api.json(req, json_struct(status))


# --- policies


async def policies(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the policies."""
    request = r.ACLPolicyListRequest(include_unstored=True, **query_options(req, api.config))
    out = await call_acl(api, methods.ACL_POLICY_LIST, request)
    rows = Rows(out.policies or (), json_struct)
    return api.json(req, rows, api.meta(out))


async def create_policy(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a policy, and returns it."""
    row = await decoded(api, bodies.read_policy, req, "Policy")
    if row.id:
        raise refused("Cannot specify the ID when creating a new policy")
    return await _set_policy(api, req, row)


async def policy(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a policy, or 404."""
    return await _read_policy(api, req, policy_id=required_id(req, "policy ID"))


async def update_policy(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces a policy, and returns it."""
    row = await decoded(api, bodies.read_policy, req, "Policy")
    if row.id not in ("", req.rest):
        raise refused("Policy ID in URL and payload do not match")
    return await _set_policy(api, req, replace(row, id=req.rest))


async def delete_policy(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes a policy."""
    request = r.ACLPolicyDeleteRequest(
        policy_id=required_id(req, "policy ID"), **await acl_write_options(api, req)
    )
    return await delete_row(api, req, methods.ACL_POLICY_DELETE, request, noun="policy")


async def policy_by_name(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a policy by its name, or 404."""
    if not req.rest:
        raise refused("Missing policy Name")
    return await _read_policy(api, req, policy_name=req.rest)


async def _read_policy(api: HttpApi, req: ApiRequest, **selector: Any) -> Response:
    request = r.ACLPolicyGetRequest(**selector, **query_options(req, api.config))
    out = await call_acl(api, methods.ACL_POLICY_READ, request)
    if out.policy is None:
        raise not_found("policy", api.meta(out))
    return api.json(req, json_struct(out.policy), api.meta(out))


async def _set_policy(api: HttpApi, req: ApiRequest, row: t.ACLPolicy) -> Response:
    request = r.ACLPolicySetRequest(policy=row, cas=req.cas(), **await acl_write_options(api, req))
    stored = await api.agent.rpc(methods.ACL_POLICY_SET, request)
    return api.json(req, json_struct(stored))


# --- roles


async def roles(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the roles."""
    request = r.ACLRoleListRequest(policy=req.first("policy"), **query_options(req, api.config))
    out = await call_acl(api, methods.ACL_ROLE_LIST, request)
    return api.json(req, Rows(out.roles or (), json_struct), api.meta(out))


async def role(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a role, or 404."""
    return await _read_role(api, req, role_id=required_id(req, "role ID"))


async def delete_role(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes a role."""
    request = r.ACLRoleDeleteRequest(
        role_id=required_id(req, "role ID"), **await acl_write_options(api, req)
    )
    return await delete_row(api, req, methods.ACL_ROLE_DELETE, request, noun="role")


async def role_by_name(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a role by its name, or 404."""
    if not req.rest:
        raise refused("Missing role Name")
    return await _read_role(api, req, role_name=req.rest)


async def _read_role(api: HttpApi, req: ApiRequest, **selector: Any) -> Response:
    request = r.ACLRoleGetRequest(**selector, **query_options(req, api.config))
    out = await call_acl(api, methods.ACL_ROLE_READ, request)
    if out.role is None:
        raise not_found("role")
    return api.json(req, json_struct(out.role), api.meta(out))


async def set_role(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a role, or replaces the one with the ID in the path."""
    row = await decoded(api, bodies.read_role, req, "Role")
    if row.id not in ("", req.rest):
        raise refused("Role ID in URL and payload do not match")
    request = r.ACLRoleSetRequest(
        role=replace(row, id=req.rest), cas=req.cas(), **await acl_write_options(api, req)
    )
    stored = await api.agent.rpc(methods.ACL_ROLE_SET, request)
    require_templates_kept(row, stored, f"role {stored.id}")
    return api.json(req, json_struct(stored))


# --- rules from before Consul 1.4


async def translate_rules(api: HttpApi, req: ApiRequest) -> Response:
    """Converts legacy rules to the present syntax."""
    (await api.agent.access.authorizer(api.token(req))).require("acl:read")
    with refusing(RulesError), refusing(GoDecodeError):
        rules = decode_text(req.request.body)
        return text_response(200, await compute(translate_legacy_rules, rules))


async def translate_token(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the rules of a legacy token in the present syntax."""
    if not req.rest:
        raise refused("Missing token ID")
    options: dict[str, Any] = query_options(req, api.config) | {"min_query_index": 0}
    request = r.ACLTokenGetRequest(token_id=req.rest, token_id_type=t.ID_ACCESSOR, **options)
    out = await call_acl(api, methods.ACL_TOKEN_READ, request)
    if out.token is None:
        raise HttpError(403, AclNotFoundError.MESSAGE, api.meta(out))
    if not out.token.rules:
        text = "The specified token does not have any rules set"
        raise HttpError(500, text, api.meta(out))
    try:
        translated = await compute(translate_legacy_rules, out.token.rules)
        return text_response(200, translated, api.meta(out))
    except RulesError as error:
        raise HttpError(500, f"Failed to parse legacy rules: {error}", api.meta(out)) from None
