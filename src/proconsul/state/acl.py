"""The commands that change the ACL tables, after Consul's `agent/consul/state/acl.go`.

A command must be refused, and must change other rows, exactly as in Consul, or the servers of one quorum
would differ. Unlike Consul, we do not rewrite rules in the syntax of before 0.8 in tokens of before 1.4.
`acl_queries` reads the tables.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from proconsul.domain.acl import builtin
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL, token_of
from proconsul.domain.base import bytes_of, decode, is_nil
from proconsul.domain.codec.unknown_fields import Unknown, decode_whole, each_with_unknown
from proconsul.domain.log.messages import MessageType
from proconsul.state.errors import BootstrapRaceError, StateError
from proconsul.state.keys import uuid_key
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, TOKENS, Table
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time

BOOTSTRAP = "acl-token-bootstrap"
"""Index of the last bootstrap."""


# --- tokens


def _set_tokens(tx: Transaction, body: bytes) -> None:
    request, unknown = decode_whole(body, r.ACLTokenBatchSetRequest)
    for token, rest in each_with_unknown(request.tokens, unknown, b"Tokens"):
        _set_token(tx, token, request, rest)


def _set_token(
    tx: Transaction,
    token: t.ACLToken,
    options: r.ACLTokenBatchSetRequest,
    unknown: Unknown | None = None,
    *,
    legacy: bool = False,
) -> None:
    """Insert or replace a token. `options` are the request's switches.

    A `legacy` command has no accessor, but the token may have got one since.
    """
    _need(TOKENS, SecretID=token.secret_id)
    if not legacy:
        _need(TOKENS, AccessorID=token.accessor_id)
    if options.from_replication and token.local:
        raise StateError("Cannot replicate local tokens")
    original = TOKENS.rows(tx.t).get(token.secret_id)
    if (
        tx.t.rules.finds_tokens_by_accessor
        and not legacy
        and (original is None or original.accessor_id)
    ):
        original = TOKENS.named(tx.t, uuid_key(token.accessor_id))
    if options.cas and token.modify_index != (original.modify_index if original else 0):
        return
    if legacy and original is not None:
        if original.uses_new_fields():
            raise StateError(
                "failed inserting acl token: cannot use legacy endpoint to modify a non-legacy token"
            )
        token = replace(token, accessor_id=original.accessor_id)
    allow_missing = options.allow_missing_links
    token = replace(
        token,
        policies=_linked(tx, token.policies, POLICIES, "Token", allow_missing=allow_missing),
        roles=_linked(tx, token.roles, ROLES, "Token", allow_missing=allow_missing),
    )
    _check_token(tx, token, options)
    if original is not None and original.accessor_id not in ("", token.accessor_id):
        raise StateError("The ACL Token AccessorID field is immutable")
    if original is not None and original.secret_id != token.secret_id:
        raise StateError("The ACL Token SecretID field is immutable")
    if original is None:
        TOKENS.delete(tx, token.secret_id)  # Consul 1.16 replaces a token with the same secret
    TOKENS.put(tx, token.hashed() if is_nil(token.raw_hash) else token, unknown)


def _check_token(tx: Transaction, token: t.ACLToken, options: r.ACLTokenBatchSetRequest) -> None:
    method = token.auth_method
    if method and not options.from_replication and go_lower(method) not in AUTH_METHODS.rows(tx.t):
        raise StateError(f"No such auth method with Name: {method}")
    _check_identities(token, "Token")
    if ZERO_TIME_NS != decode_time(bytes_of(token.raw_expiration_time)) < 0:
        raise StateError("token expiration time cannot be before the unix epoch")
    if options.prohibit_unprivileged and not _has_privileges(tx, token):
        raise StateError("Token has no privileges")


def _has_privileges(tx: Transaction, token: t.ACLToken) -> bool:
    """Whether a token has an identity, or a link that leads somewhere."""
    policies = POLICIES.rows(tx.t)
    roles = ROLES.rows(tx.t)
    return bool(
        token.service_identities
        or token.node_identities
        or token.templated_policies
        or any(uuid_key(link.id) in policies for link in token.policies or ())
        or any(uuid_key(link.id) in roles for link in token.roles or ())
    )


def _bootstrap(tx: Transaction, body: bytes) -> None:
    request, unknown = decode_whole(body, r.ACLTokenBootstrapRequest)
    _set_first_token(tx, request.token, request.reset_index, unknown.get(b"Token"))


def _set_first_token(
    tx: Transaction,
    token: t.ACLToken,
    reset_index: int,
    unknown: Unknown | None = None,
    *,
    legacy: bool = False,
) -> None:
    found = tx.t.index.get(BOOTSTRAP)
    if found is not None and reset_index == 0:
        raise BootstrapRaceError
    if found is not None and reset_index != found:
        raise StateError("Invalid ACL bootstrap reset index")
    try:
        _set_token(tx, token, r.ACLTokenBatchSetRequest(), unknown, legacy=legacy)
    except StateError as error:
        raise StateError(f"failed inserting bootstrap token: {error}") from error
    tx.bump(BOOTSTRAP)


def _delete_tokens(tx: Transaction, body: bytes) -> None:
    for accessor in decode(body, r.ACLTokenBatchDeleteRequest).token_ids or ():
        _delete_token(tx, TOKENS.named(tx.t, uuid_key(accessor)))


def _delete_token(tx: Transaction, token: t.ACLToken | None) -> None:
    if token is None:
        return
    if token.accessor_id == t.TOKEN_ANONYMOUS_ID:
        raise StateError("Deletion of the builtin anonymous token is not permitted")
    TOKENS.delete(tx, token.secret_id)


def _legacy(tx: Transaction, body: bytes) -> ACL | str | bool | None:
    """Commands of before Consul 1.4, whose tokens carry their rules themselves."""
    request = decode(body, r.ACLRequest)
    acl = request.acl
    match request.op:
        case "bootstrap-init":
            return BOOTSTRAP not in tx.t.index
        case "bootstrap-now":
            _set_first_token(tx, token_of(acl), 0, legacy=True)
            return acl
        case "set" | "force-set":
            _set_token(tx, token_of(acl), r.ACLTokenBatchSetRequest(), legacy=True)
            return acl.id
        case "delete":
            _delete_token(tx, TOKENS.rows(tx.t).get(acl.id))
            return None
        case _:
            raise StateError(f"Invalid ACL operation '{request.op}'")


# --- policies and roles


def _set_policies(tx: Transaction, body: bytes) -> None:
    request, unknown = decode_whole(body, r.ACLPolicyBatchSetRequest)
    for policy, rest in each_with_unknown(request.policies, unknown, b"Policies"):
        _need(POLICIES, ID=policy.id, Name=policy.name)
        existing = POLICIES.rows(tx.t).get(uuid_key(policy.id))
        if existing is not None and (rules := _builtin_rules(tx).get(policy.id)):
            refusal = f"{builtin.NAMES[policy.id]} policy is not permitted"
            # A leader of Consul 1.16 writes its text before it sets the flag that selects its rules.
            if policy.rules not in (rules, builtin.CURRENT_RULES[policy.id]):
                raise StateError(f"Changing the Rules for the {refusal}")
            if policy.datacenters:
                raise StateError(f"Changing the Datacenters of the {refusal}")
        _check_name(tx, POLICIES, policy)
        POLICIES.put(tx, policy, rest)


def _builtin_rules(tx: Transaction) -> dict[str, str]:
    return builtin.CURRENT_RULES if tx.t.rules.has_read_only_policy else builtin.RULES_1_8


def _delete_policies(tx: Transaction, body: bytes) -> None:
    for policy_id in decode(body, r.ACLPolicyBatchDeleteRequest).policy_ids or ():
        key = uuid_key(policy_id)
        if key in _builtin_rules(tx) and key in POLICIES.rows(tx.t):
            raise StateError(f"Deletion of the {builtin.NAMES[key]} policy is not permitted")
        POLICIES.delete(tx, key)


def _set_roles(tx: Transaction, body: bytes) -> None:
    request, unknown = decode_whole(body, r.ACLRoleBatchSetRequest)
    for role, rest in each_with_unknown(request.roles, unknown, b"Roles"):
        _need(ROLES, ID=role.id, Name=role.name)
        _check_name(tx, ROLES, role)
        policies = _linked(
            tx, role.policies, POLICIES, "Role", allow_missing=request.allow_missing_links
        )
        _check_identities(role, "Role")
        ROLES.put(tx, replace(role, policies=policies), rest)


def _delete_roles(tx: Transaction, body: bytes) -> None:
    for role_id in decode(body, r.ACLRoleBatchDeleteRequest).role_ids or ():
        ROLES.delete(tx, uuid_key(role_id))


def _linked[Named: (t.ACLPolicy, t.ACLRole)](
    tx: Transaction,
    links: list[t.ACLLink] | None,
    table: Table[Named],
    whose: str,
    *,
    allow_missing: bool,
) -> list[t.ACLLink] | None:
    """The links with the names of what they lead to."""
    if links is None:
        return None
    plural = "policies" if table is POLICIES else "roles"
    found = []
    for link in links:
        if not link.id:
            raise StateError(
                f"Encountered a {whose} with {plural} linked by Name in the state store"
            )
        target = table.rows(tx.t).get(uuid_key(link.id))
        if target is None and not allow_missing:
            raise StateError(f"No such {table.noun} with ID: {link.id}")
        found.append(link if target is None else t.ACLLink(link.id, target.name))
    return found


def _check_identities(row: t.ACLToken | t.ACLRole, whose: str) -> None:
    empty = ""
    if any(not service.service_name for service in row.service_identities or ()):
        empty = "service identity name"
    elif any(not node.node_name for node in row.node_identities or ()):
        empty = "node identity name"
    elif any(not node.datacenter for node in row.node_identities or ()):
        empty = "node identity datacenter"
    if empty:
        raise StateError(f"Encountered a {whose} with an empty {empty} in the state store")


def _need(table: Table[Any], **fields: str) -> None:
    for name, value in fields.items():
        if not value:
            raise StateError(f"Missing ACL {table.noun.title()} {name}")


def _check_name[Named: (t.ACLPolicy, t.ACLRole)](
    tx: Transaction, table: Table[Named], row: Named
) -> None:
    """Names are unique in any case of letters."""
    named = table.named(tx.t, go_lower(row.name))
    if named is not None and named.id != row.id:
        raise StateError(f"A {table.noun} with name {go_quote(row.name)} already exists")


# --- auth methods and binding rules


def _set_rules(tx: Transaction, body: bytes) -> None:
    request, unknown = decode_whole(body, r.ACLBindingRuleBatchSetRequest)
    for rule, rest in each_with_unknown(request.binding_rules, unknown, b"BindingRules"):
        _need(BINDING_RULES, **{"ID": rule.id, "Auth Method": rule.auth_method})
        if go_lower(rule.auth_method) not in AUTH_METHODS.rows(tx.t):
            raise StateError("failed inserting acl binding rule: auth method not found")
        BINDING_RULES.put(tx, rule, rest)


def _delete_rules(tx: Transaction, body: bytes) -> None:
    for rule_id in decode(body, r.ACLBindingRuleBatchDeleteRequest).binding_rule_ids or ():
        BINDING_RULES.delete(tx, uuid_key(rule_id))


def _set_methods(tx: Transaction, body: bytes) -> None:
    request, unknown = decode_whole(body, r.ACLAuthMethodBatchSetRequest)
    for method, rest in each_with_unknown(request.auth_methods, unknown, b"AuthMethods"):
        _need(AUTH_METHODS, Name=method.name, Type=method.type)
        AUTH_METHODS.put(tx, method, rest)


def _delete_methods(tx: Transaction, body: bytes) -> None:
    """Delete auth methods with their binding rules, and their tokens of the locality that they give."""
    for name in decode(body, r.ACLAuthMethodBatchDeleteRequest).auth_method_names or ():
        method = AUTH_METHODS.rows(tx.t).get(go_lower(name))
        if method is None:
            continue
        for rule in list(BINDING_RULES.rows(tx.t).values()):
            if go_lower(rule.auth_method) == go_lower(name):
                BINDING_RULES.delete(tx, uuid_key(rule.id))
        is_local = method.token_locality != "global"
        for token in list(TOKENS.rows(tx.t).values()):
            if token.auth_method == method.name and token.local is is_local:
                TOKENS.delete(tx, token.secret_id)
        AUTH_METHODS.delete(tx, go_lower(name))


COMMANDS: dict[int, Callable[[Transaction, bytes], Any]] = {
    MessageType.ACL: _legacy,
    MessageType.ACL_BOOTSTRAP: _bootstrap,
    MessageType.ACL_BINDING_RULE_SET: _set_rules,
    MessageType.ACL_BINDING_RULE_DELETE: _delete_rules,
    MessageType.ACL_AUTH_METHOD_SET: _set_methods,
    MessageType.ACL_TOKEN_SET: _set_tokens,
    MessageType.ACL_TOKEN_DELETE: _delete_tokens,
    MessageType.ACL_POLICY_SET: _set_policies,
    MessageType.ACL_POLICY_DELETE: _delete_policies,
    MessageType.ACL_ROLE_SET: _set_roles,
    MessageType.ACL_ROLE_DELETE: _delete_roles,
    MessageType.ACL_AUTH_METHOD_DELETE: _delete_methods,
}
