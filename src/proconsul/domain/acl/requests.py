"""Requests and responses of `ACL.*`, and commands in the log (`agent/structs/acl.go`)."""

from typing import Annotated, Any

from msgspec import UNSET, Raw, UnsetType, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.base import ZERO_TIME, GoStruct, Int64, Uint64
from proconsul.domain.fields import Later
from proconsul.domain.options import DCSpecificRequest, QueryMeta, QueryOptions, WriteRequest


class _Read(QueryOptions, frozen=True, gc=False):
    datacenter: str = ""


class _Write(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""


class _Set(_Write, frozen=True, gc=False):
    cas: Uint64 | UnsetType = UNSET
    """The `ModifyIndex` that the row must have, or 0 if there must be none. Consul ignores it."""


# --- tokens


class ACLBootstrapRequest(DCSpecificRequest, frozen=True, gc=False):
    """`bootstrap_secret` becomes the secret of the first token. With "", it is random (Consul 1.14)."""

    bootstrap_secret: str = ""


class ACLTokenSetRequest(_Set, frozen=True, gc=False):
    """With `create`, a new token is created even if an accessor is given."""

    acl_token: t.ACLToken = t.ACLToken()
    create: bool = False


class ACLTokenGetRequest(_Read, frozen=True, gc=False):
    """`token_id_type` is `ID_SECRET` or `ID_ACCESSOR`."""

    token_id: str = ""
    token_id_type: str = ""
    expanded: bool | UnsetType = UNSET
    branch: str | UnsetType = UNSET
    """Asks for the copy that this branch gets, with its derived secret. Consul ignores it."""


class ACLTokenDeleteRequest(_Write, frozen=True, gc=False):
    token_id: str = ""


class ACLTokenListRequest(_Read, frozen=True, gc=False):
    """Requests the tokens with a policy, with a role or from an auth method; or all tokens."""

    include_local: bool = False
    include_global: bool = False
    policy: str = ""
    role: str = ""
    auth_method: str = ""
    service_name: str | UnsetType = UNSET
    delta_base: str | UnsetType = UNSET


class ACLTokenListResponse(QueryMeta, frozen=True, gc=False):
    tokens: list[t.ACLTokenListStub] | None = None


class ACLTokenBatchGetRequest(_Read, frozen=True, gc=False):
    accessor_ids: list[str] | None = None


class ACLTokenResponse(QueryMeta, frozen=True, gc=False):
    """`redacted` means that the secret is hidden."""

    token: t.ACLToken | None = None
    redacted: bool = False
    source_datacenter: str = ""
    expanded_policies: list[t.ACLPolicy] | UnsetType | None = UNSET
    """This and the following fields are only set on request."""
    expanded_roles: list[t.ACLRole] | UnsetType | None = UNSET
    agent_acl_default_policy: str | UnsetType = UNSET
    agent_acl_down_policy: str | UnsetType = UNSET
    resolved_by_agent: str | UnsetType = UNSET
    branch: str | UnsetType = UNSET


class ACLTokenBatchResponse(QueryMeta, frozen=True, gc=False):
    """`removed` means that some tokens are missing, because the caller may not see them."""

    tokens: list[t.ACLToken] | None = None
    redacted: bool = False
    removed: bool = False


class ACLTokenBatchSetRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    tokens: list[t.ACLToken] | None = None
    cas: bool = False
    allow_missing_links: bool = False
    prohibit_unprivileged: bool = False
    from_replication: bool = False


class ACLTokenBatchDeleteRequest(GoStruct, frozen=True, gc=False):
    """A command in the log. The IDs are accessors."""

    token_ids: list[str] | None = None


class ACLTokenBootstrapRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    token: t.ACLToken = t.ACLToken()
    reset_index: Uint64 = 0


# --- policies


class ACLPolicySetRequest(_Set, frozen=True, gc=False):
    policy: t.ACLPolicy = t.ACLPolicy()


class ACLPolicyDeleteRequest(_Write, frozen=True, gc=False):
    policy_id: str = ""


class ACLPolicyGetRequest(_Read, frozen=True, gc=False):
    """Requests a policy by ID, or else by name."""

    policy_id: str = ""
    policy_name: str = ""


class ACLPolicyListRequest(_Read, frozen=True, gc=False):
    """`include_unstored` adds built-in policies that were never used. Replication does not ask for them."""

    include_unstored: bool | UnsetType = UNSET
    delta_base: str | UnsetType = UNSET


class ACLPolicyListResponse(QueryMeta, frozen=True, gc=False):
    policies: list[t.ACLPolicyListStub] | None = None


class ACLPolicyBatchGetRequest(_Read, frozen=True, gc=False):
    policy_ids: list[str] | None = None


class ACLPolicyResponse(QueryMeta, frozen=True, gc=False):
    policy: t.ACLPolicy | None = None


class ACLPolicyBatchResponse(QueryMeta, frozen=True, gc=False):
    policies: list[t.ACLPolicy] | None = None


class ACLPolicyBatchSetRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    policies: list[t.ACLPolicy] | None = None


class ACLPolicyBatchDeleteRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    policy_ids: list[str] | None = None


# --- roles


class ACLRoleSetRequest(_Set, frozen=True, gc=False):
    role: t.ACLRole = t.ACLRole()


class ACLRoleDeleteRequest(_Write, frozen=True, gc=False):
    role_id: str = ""


class ACLRoleGetRequest(_Read, frozen=True, gc=False):
    """Requests a role by ID, or else by name."""

    role_id: str = ""
    role_name: str = ""


class ACLRoleListRequest(_Read, frozen=True, gc=False):
    """Requests the roles with a policy, or all roles."""

    policy: str = ""
    delta_base: str | UnsetType = UNSET


class ACLRoleListResponse(QueryMeta, frozen=True, gc=False):
    roles: list[t.ACLRole] | None = None


class ACLRoleBatchGetRequest(_Read, frozen=True, gc=False):
    role_ids: list[str] | None = None


class ACLRoleResponse(QueryMeta, frozen=True, gc=False):
    role: t.ACLRole | None = None


class ACLRoleBatchResponse(QueryMeta, frozen=True, gc=False):
    roles: list[t.ACLRole] | None = None


class ACLRoleBatchSetRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    roles: list[t.ACLRole] | None = None
    allow_missing_links: bool = False


class ACLRoleBatchDeleteRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    role_ids: list[str] | None = None


# --- auth methods and binding rules


class ACLBindingRuleGetRequest(_Read, frozen=True, gc=False):
    binding_rule_id: str = ""


class ACLBindingRuleListRequest(_Read, frozen=True, gc=False):
    """Requests the binding rules of one auth method, or all."""

    auth_method: str = ""


class ACLBindingRuleResponse(QueryMeta, frozen=True, gc=False):
    binding_rule: t.ACLBindingRule | None = None


class ACLBindingRuleListResponse(QueryMeta, frozen=True, gc=False):
    binding_rules: list[t.ACLBindingRule] | None = None


class ACLAuthMethodGetRequest(_Read, frozen=True, gc=False):
    auth_method_name: str = ""


class ACLAuthMethodListRequest(_Read, frozen=True, gc=False):
    pass


class ACLAuthMethodResponse(QueryMeta, frozen=True, gc=False):
    auth_method: t.ACLAuthMethod | None = None


class ACLAuthMethodListResponse(QueryMeta, frozen=True, gc=False):
    auth_methods: list[t.ACLAuthMethodListStub] | None = None


class ACLBindingRuleSetRequest(_Set, frozen=True, gc=False):
    binding_rule: t.ACLBindingRule = t.ACLBindingRule()


class ACLBindingRuleDeleteRequest(_Write, frozen=True, gc=False):
    binding_rule_id: str = ""


class ACLAuthMethodSetRequest(_Set, frozen=True, gc=False):
    auth_method: t.ACLAuthMethod = t.ACLAuthMethod()


class ACLBindingRuleBatchSetRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    binding_rules: list[t.ACLBindingRule] | None = None


class ACLBindingRuleBatchDeleteRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    binding_rule_ids: list[str] | None = None


class ACLAuthMethodBatchSetRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    auth_methods: list[t.ACLAuthMethod] | None = None


class ACLAuthMethodBatchDeleteRequest(GoStruct, frozen=True, gc=False):
    """A command in the log."""

    auth_method_names: list[str] | None = None


class ACLAuthMethodDeleteRequest(_Write, frozen=True, gc=False):
    auth_method_name: str = ""


class ACLLoginParams(GoStruct, frozen=True, gc=False):
    """A credential of another system."""

    auth_method: str = ""
    bearer_token: str = ""
    meta: dict[str, str] | None = None


class ACLLoginRequest(_Write, frozen=True, gc=False):
    auth: ACLLoginParams | None = None


class ACLLogoutRequest(_Write, frozen=True, gc=False):
    """Logs out the token of this request."""


class ACLBranchLogoutRequest(_Write, frozen=True, gc=False):
    """Logs out a token that was issued through the branch which sends this."""

    accessor_id: str = ""


class ACLOIDCAuthURLParams(GoStruct, frozen=True, gc=False):
    """The beginning of a sign-in at an OpenID provider."""

    auth_method: str = ""
    redirect_uri: str = field(default="", name="RedirectURI")
    client_nonce: str = ""
    meta: dict[str, str] | None = None


class ACLOIDCAuthURLRequest(DCSpecificRequest, frozen=True, gc=False):
    auth: ACLOIDCAuthURLParams = ACLOIDCAuthURLParams()


class ACLOIDCCallbackParams(GoStruct, frozen=True, gc=False):
    """The state and the code with which the provider has sent a person back."""

    auth_method: str = ""
    state: str = ""
    code: str = ""
    client_nonce: str = ""


class ACLOIDCCallbackRequest(_Write, frozen=True, gc=False):
    auth: ACLOIDCCallbackParams = ACLOIDCCallbackParams()


# --- replication, and the API before Consul 1.4


class ACLReplicationStatus(GoStruct, frozen=True, gc=False):
    """The state of replication in a secondary. `replication_type` is legacy, policies or tokens."""

    enabled: bool = False
    running: bool = False
    source_datacenter: str = ""
    replication_type: str = ""
    replicated_index: Uint64 = 0
    replicated_role_index: Uint64 = 0
    replicated_token_index: Uint64 = 0
    raw_last_success: Raw = ZERO_TIME
    raw_last_error: Raw = ZERO_TIME
    last_error_message: Later[str] = UNSET


class ACLRequest(_Write, frozen=True, gc=False):
    """A write in the API before Consul 1.4. It is also a command in the log."""

    op: str = ""
    acl: Annotated[ACL, Capability.LEGACY_ACLS] = ACL()


class ACLSpecificRequest(_Read, frozen=True, gc=False):
    """`acl` is a secret."""

    acl: str = ""


class IndexedACLs(QueryMeta, frozen=True, gc=False):
    acls: list[ACL] | None = field(default=None, name="ACLs")


class ACLPolicyResolveLegacyRequest(_Read, frozen=True, gc=False):
    """`acl` is a secret. `e_tag` is that of the response that the caller already has."""

    acl: str = ""
    e_tag: str = ""


class ACLPolicyResolveLegacyResponse(QueryMeta, frozen=True, gc=False):
    """`policy` has the rules of a token as a map; None if the caller already has them."""

    e_tag: str = ""
    parent: str = ""
    policy: dict[str, Any] | None = None
    ttl_ns: Int64 = 0
