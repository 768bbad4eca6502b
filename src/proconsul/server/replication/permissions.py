"""Proves that ACLs do not filter the primary's lists of config entries and intentions.

Consul 1.8 leaves rows out without saying so. But every token may read its own rules, so we evaluate them.

The leader evaluates the rules before and after each list. If the rules could hide a row, it copies nothing,
because a visible `allow` without a hidden `deny` would widen access.
"""

from typing import Literal

from proconsul.domain import errors
from proconsul.domain.acl import identities
from proconsul.domain.acl import requests as r
from proconsul.domain.acl.authorizer import authorizer
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, RemoteACLAuthorizationRequest
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import Syntax
from proconsul.domain.acl.types import ID_SECRET, ACLPolicy, ACLRole, ACLToken
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.scope import gather_in_order
from proconsul.server.replication.fingerprint import unless_disabled
from proconsul.util.defaults import ANONYMOUS_SECRET

type FilteredResource = Literal["service", "intention"]

_NAME_WITHOUT_RULE = "\x00"


async def require_read_all(
    read: RpcCaller, datacenter: str, secret: str, resource: FilteredResource
) -> list[int]:
    """Raises `ProconsulError` unless the token may read `resource` for every name in `datacenter`.

    Returns the modify indexes of the token, its roles and its policies, which reveal a later change.
    """
    response = await unless_disabled(
        read,
        methods.ACL_TOKEN_READ,
        r.ACLTokenGetRequest(token_id=secret or ANONYMOUS_SECRET, token_id_type=ID_SECRET),
    )
    if response is None:
        return []
    if (token := response.token) is None:
        raise errors.AclNotFoundError
    roles, policies = await _linked_rows(read, datacenter, token)
    rules = [parse_rules(policy.rules, Syntax(policy.syntax)) for policy in policies]
    is_allowed = authorizer(rules, default_allow=False).reads_all(resource)
    if not is_allowed and authorizer(rules, default_allow=True).reads_all(resource):
        # The primary's default policy decides, and it may differ from ours.
        probe = ACLAuthorizationRequest(resource, _NAME_WITHOUT_RULE, "read")
        request = RemoteACLAuthorizationRequest(token=secret, requests=[probe])
        is_allowed = any(row.allow for row in await read(methods.ACL_AUTHORIZE, request) or ())
    if not is_allowed:
        raise errors.PermissionDeniedError(
            f"the replication token may not read every {resource} in {datacenter}, "
            "so the list may be incomplete and nothing is copied or deleted"
        )
    rows: list[ACLToken | ACLRole | ACLPolicy] = [token, *roles, *policies]
    return sorted(row.modify_index for row in rows)


async def _linked_rows(
    read: RpcCaller, datacenter: str, token: ACLToken
) -> tuple[list[ACLRole], list[ACLPolicy]]:
    if not identities.has_links(token):
        embedded = identities.embedded_policy(token)
        return [], [embedded] if embedded else []
    roles: list[ACLRole] = []
    if ids := [link.id for link in token.roles or ()]:
        roles = (
            await read(
                methods.ACL_ROLE_RESOLVE,
                r.ACLRoleBatchGetRequest(token=token.secret_id, role_ids=ids),
            )
        ).roles or []
    ids = identities.linked_policies(token, roles)
    found = await gather_in_order(*(_policy(read, token, policy_id) for policy_id in ids))
    return roles, identities.valid_policies(token, roles, filter(None, found), datacenter)


async def _policy(read: RpcCaller, token: ACLToken, policy_id: str) -> ACLPolicy | None:
    """Consul denies a whole batch if a role's policy is for other datacenters, so each is read alone."""
    try:
        response = await read(
            methods.ACL_POLICY_RESOLVE,
            r.ACLPolicyBatchGetRequest(token=token.secret_id, policy_ids=[policy_id]),
        )
    except errors.PermissionDeniedError:
        return None
    return next(iter(response.policies or ()), None)
