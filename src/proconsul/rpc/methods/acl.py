"""The RPCs for tokens, policies, roles and logins."""

from proconsul.compat.capabilities import Capability
from proconsul.domain import options as o
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.enforce import ACLAuthorizationResponse, RemoteACLAuthorizationRequest
from proconsul.domain.acl.legacy import ACL
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX, BranchAccess, Method, Owner, Routing, write

# fmt: off
# For writes to ACLs, the request decides whether they go to the primary (`Endpoint.prepare`).
ACL_BOOTSTRAP_TOKENS = write("ACL.BootstrapTokens", r.ACLBootstrapRequest, t.ACLToken, owner=Owner.PRIMARY,
    refills_state=True)
ACL_TOKEN_READ = Method("ACL.TokenRead", r.ACLTokenGetRequest, r.ACLTokenResponse, denies_in_response=True)
ACL_TOKEN_SET = write("ACL.TokenSet", r.ACLTokenSetRequest, t.ACLToken,
    owner=Owner.PRIMARY, timer="consul.acl.token.upsert")
ACL_TOKEN_CLONE = write("ACL.TokenClone", r.ACLTokenSetRequest, t.ACLToken,
    owner=Owner.PRIMARY, timer="consul.acl.token.clone")
ACL_TOKEN_DELETE = write("ACL.TokenDelete", r.ACLTokenDeleteRequest, str,
    owner=Owner.PRIMARY, timer="consul.acl.token.delete")
ACL_TOKEN_LIST = Method("ACL.TokenList", r.ACLTokenListRequest, r.ACLTokenListResponse)
ACL_TOKEN_BATCH_READ = Method("ACL.TokenBatchRead", r.ACLTokenBatchGetRequest, r.ACLTokenBatchResponse,
    request_bytes_max=LARGE_REQUEST_BYTES_MAX)
ACL_POLICY_READ = Method("ACL.PolicyRead", r.ACLPolicyGetRequest, r.ACLPolicyResponse)
ACL_POLICY_SET = write("ACL.PolicySet", r.ACLPolicySetRequest, t.ACLPolicy,
    owner=Owner.PRIMARY, timer="consul.acl.policy.upsert")
ACL_POLICY_DELETE = write("ACL.PolicyDelete", r.ACLPolicyDeleteRequest, str,
    owner=Owner.PRIMARY, timer="consul.acl.policy.delete")
ACL_POLICY_LIST = Method("ACL.PolicyList", r.ACLPolicyListRequest, r.ACLPolicyListResponse)
ACL_POLICY_BATCH_READ = Method("ACL.PolicyBatchRead", r.ACLPolicyBatchGetRequest, r.ACLPolicyBatchResponse,
    request_bytes_max=LARGE_REQUEST_BYTES_MAX)
ACL_POLICY_RESOLVE = Method("ACL.PolicyResolve", r.ACLPolicyBatchGetRequest, r.ACLPolicyBatchResponse,
    lists_own_links=True)
ACL_ROLE_READ = Method("ACL.RoleRead", r.ACLRoleGetRequest, r.ACLRoleResponse)
ACL_ROLE_SET = write("ACL.RoleSet", r.ACLRoleSetRequest, t.ACLRole,
    owner=Owner.PRIMARY, timer="consul.acl.role.upsert")
ACL_ROLE_DELETE = write("ACL.RoleDelete", r.ACLRoleDeleteRequest, str,
    owner=Owner.PRIMARY, timer="consul.acl.role.delete")
ACL_ROLE_LIST = Method("ACL.RoleList", r.ACLRoleListRequest, r.ACLRoleListResponse)
ACL_ROLE_BATCH_READ = Method("ACL.RoleBatchRead", r.ACLRoleBatchGetRequest, r.ACLRoleBatchResponse,
    request_bytes_max=LARGE_REQUEST_BYTES_MAX)
ACL_ROLE_RESOLVE = Method("ACL.RoleResolve", r.ACLRoleBatchGetRequest, r.ACLRoleBatchResponse,
    lists_own_links=True)
ACL_BINDING_RULE_READ = Method("ACL.BindingRuleRead", r.ACLBindingRuleGetRequest, r.ACLBindingRuleResponse)
ACL_BINDING_RULE_LIST = Method("ACL.BindingRuleList",
    r.ACLBindingRuleListRequest, r.ACLBindingRuleListResponse)
ACL_AUTH_METHOD_READ = Method("ACL.AuthMethodRead", r.ACLAuthMethodGetRequest, r.ACLAuthMethodResponse)
ACL_AUTH_METHOD_LIST = Method("ACL.AuthMethodList", r.ACLAuthMethodListRequest, r.ACLAuthMethodListResponse)
ACL_AUTH_METHOD_SET = write("ACL.AuthMethodSet", r.ACLAuthMethodSetRequest, t.ACLAuthMethod,
    owner=Owner.DATACENTER, timer="consul.acl.authmethod.upsert")
ACL_AUTH_METHOD_DELETE = write("ACL.AuthMethodDelete", r.ACLAuthMethodDeleteRequest, bool,
    owner=Owner.PRIMARY, timer="consul.acl.authmethod.delete")
# Binding rules are local, but those of the primary decide what its global tokens may do.
ACL_BINDING_RULE_SET = write("ACL.BindingRuleSet", r.ACLBindingRuleSetRequest, t.ACLBindingRule,
    owner=Owner.DATACENTER, is_fenced=True, timer="consul.acl.bindingrule.upsert")
ACL_BINDING_RULE_DELETE = write("ACL.BindingRuleDelete", r.ACLBindingRuleDeleteRequest, bool,
    owner=Owner.DATACENTER, is_fenced=True, timer="consul.acl.bindingrule.delete")
# The wait for the issuer must not delay a handover, so the handler enters the fence afterwards.
ACL_LOGIN = write("ACL.Login", r.ACLLoginRequest, t.ACLToken,
    owner=Owner.PRIMARY, is_fenced=False, timer="consul.acl.login")
ACL_LOGOUT = write("ACL.Logout", r.ACLLogoutRequest, bool, owner=Owner.PRIMARY, timer="consul.acl.logout")
ACL_OIDC_AUTH_URL = Method("ACL.OIDCAuthURL", r.ACLOIDCAuthURLRequest, str, Routing.PRIMARY,
    capability=Capability.SIGN_INS, is_synchronous=False,
    branch=BranchAccess("Learns the address at which people sign in.", is_public=True))
ACL_OIDC_CALLBACK = write("ACL.OIDCCallback", r.ACLOIDCCallbackRequest, t.ACLToken, Routing.PRIMARY,
    owner=Owner.PRIMARY, is_fenced=False, awaits_recovery=True, capability=Capability.SIGN_INS,
    branch=BranchAccess("Gets its own copy of the token of a person who signs in there.", is_public=True))
ACL_BRANCH_LOGOUT = write("ACL.BranchLogout", r.ACLBranchLogoutRequest, bool, Routing.PRIMARY,
    owner=Owner.PRIMARY, branch=BranchAccess("Deletes the token of a person who has signed in there."))
# Not a read, because only the leader replicates. A stale response would be wrong.
ACL_REPLICATION_STATUS = write("ACL.ReplicationStatus", o.DCSpecificRequest, r.ACLReplicationStatus,
    owner=Owner.DATACENTER, is_routine=True, is_protected=False)
ACL_BOOTSTRAP = write("ACL.Bootstrap", o.DCSpecificRequest, ACL, owner=Owner.PRIMARY)
ACL_APPLY = write("ACL.Apply", r.ACLRequest, str, owner=Owner.PRIMARY, timer="consul.acl.apply")
ACL_GET = Method("ACL.Get", r.ACLSpecificRequest, r.IndexedACLs, denies_in_response=True)
ACL_LIST = Method("ACL.List", o.DCSpecificRequest, r.IndexedACLs)
ACL_AUTHORIZE = Method("ACL.Authorize", RemoteACLAuthorizationRequest, list[ACLAuthorizationResponse] | None)
ACL_GET_POLICY = Method("ACL.GetPolicy", r.ACLPolicyResolveLegacyRequest, r.ACLPolicyResolveLegacyResponse)
