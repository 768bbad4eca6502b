"""All RPCs that proconsul serves or calls, by Consul's names, with their types and the answering server."""

from __future__ import annotations

from typing import Any

from typing_extensions import TypeForm

from proconsul.domain import options as o
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.enforce import ACLAuthorizationResponse, RemoteACLAuthorizationRequest
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.catalog import subscriptions as sub
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.enrolment import agent_ca as ac
from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment import machines as en
from proconsul.domain.enrolment.auto_config import AutoConfigRequest, ClientSettings
from proconsul.domain.enrolment.held_certificates import Census
from proconsul.domain.enrolment.initial_config import InitialRequest, InitialResponse
from proconsul.domain.federation import history as h
from proconsul.domain.federation import promotion as p
from proconsul.domain.federation import states as f
from proconsul.domain.federation.removal import Removal, RemovalRequest
from proconsul.domain.kv import session as ss
from proconsul.domain.kv import txn
from proconsul.domain.kv import types as kv
from proconsul.domain.mesh import gateways as gw
from proconsul.domain.mesh import requests as mr
from proconsul.domain.mesh import virtual_ips as vip
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.config_entries import messages as ce
from proconsul.domain.mesh.discovery_chain import types as dc
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.operator import autopilot as ap
from proconsul.domain.operator import types as op
from proconsul.domain.queries import types as q
from proconsul.rpc.table import (
    LARGE_REQUEST_BYTES_MAX,
    REQUEST_BYTES_MAX,
    Method,
    RequestT,
    ResponseT,
    Routing,
)


class Empty(GoStruct, frozen=True, gc=False):
    """Go's `struct{}`."""


class RaftStats(GoStruct, frozen=True, gc=False):
    """The response of `Status.RaftStats` (autopilot.ServerStats): how far this server's log is."""

    last_contact: str = ""
    last_term: int = 0
    last_index: int = 0


_LARGE: Any = {"request_bytes_max": LARGE_REQUEST_BYTES_MAX}
_VALUES: Any = {**_LARGE, "has_values": True}
_HERE, _DC, _PRIMARY = Routing.HERE, Routing.DATACENTER, Routing.PRIMARY


def _write(
    name: str,
    request: TypeForm[RequestT],
    response: TypeForm[ResponseT],
    route: Routing = Routing.LEADER,
    **options: Any,
) -> Method[RequestT, ResponseT]:
    return Method(name, request, response, route, is_read=False, **options)


STATUS_PING = Method("Status.Ping", Empty | None, Empty, _HERE)
STATUS_LEADER = Method("Status.Leader", o.DCSpecificRequest, str, _DC)
STATUS_PEERS = Method("Status.Peers", o.DCSpecificRequest, list[str] | None, _DC)
STATUS_RAFT_STATS = Method("Status.RaftStats", Empty | None, RaftStats, _HERE)
STATUS_CLOCK = Method("Status.Clock", o.DCSpecificRequest, f.ServerClock, _DC)
STATUS_DIAL_BACK = Method("Status.DialBack", f.DialBackRequest, str, _HERE)
CATALOG_REGISTER = _write("Catalog.Register", c.RegisterRequest, Empty, **_LARGE)
CATALOG_DEREGISTER = _write("Catalog.Deregister", c.DeregisterRequest, Empty)
CATALOG_LIST_DATACENTERS = Method(
    "Catalog.ListDatacenters", o.DatacentersRequest, list[str] | None, _HERE
)
CATALOG_LIST_NODES = Method("Catalog.ListNodes", o.DCSpecificRequest, c.IndexedNodes)
CATALOG_LIST_SERVICES = Method("Catalog.ListServices", o.DCSpecificRequest, c.IndexedServices)
CATALOG_SERVICE_LIST = Method("Catalog.ServiceList", o.DCSpecificRequest, c.IndexedServiceList)
CATALOG_SERVICE_NODES = Method(
    "Catalog.ServiceNodes", o.ServiceSpecificRequest, c.IndexedServiceNodes
)
CATALOG_NODE_SERVICES = Method("Catalog.NodeServices", o.NodeSpecificRequest, c.IndexedNodeServices)
CATALOG_NODE_SERVICE_LIST = Method(
    "Catalog.NodeServiceList", o.NodeSpecificRequest, c.IndexedNodeServiceList
)
HEALTH_CHECKS_IN_STATE = Method(
    "Health.ChecksInState", o.ChecksInStateRequest, c.IndexedHealthChecks
)
HEALTH_NODE_CHECKS = Method("Health.NodeChecks", o.NodeSpecificRequest, c.IndexedHealthChecks)
HEALTH_SERVICE_CHECKS = Method(
    "Health.ServiceChecks", o.ServiceSpecificRequest, c.IndexedHealthChecks
)
HEALTH_SERVICE_NODES = Method(
    "Health.ServiceNodes", o.ServiceSpecificRequest, c.IndexedCheckServiceNodes
)
SUBSCRIPTION_POLL = Method("Subscription.Poll", sub.ChannelRequest, sub.ChannelEvents)
SUBSCRIPTION_CHANGE = Method("Subscription.Change", sub.ChannelRequest, bool)
KVS_APPLY = _write("KVS.Apply", kv.KVSRequest, bool, **_VALUES)
KVS_GET = Method("KVS.Get", kv.KeyRequest, kv.IndexedDirEntries)
KVS_LIST = Method("KVS.List", kv.KeyRequest, kv.IndexedDirEntries)
KVS_LIST_KEYS = Method("KVS.ListKeys", kv.KeyListRequest, kv.IndexedKeyList)
TXN_APPLY = _write("Txn.Apply", txn.TxnRequest, txn.TxnResponse, **_VALUES)
TXN_READ = Method("Txn.Read", txn.TxnReadRequest, txn.TxnReadResponse, **_VALUES)
SESSION_APPLY = _write("Session.Apply", ss.SessionRequest, str)
SESSION_GET = Method("Session.Get", ss.SessionSpecificRequest, ss.IndexedSessions)
SESSION_LIST = Method("Session.List", ss.SessionSpecificRequest, ss.IndexedSessions)
SESSION_NODE_SESSIONS = Method("Session.NodeSessions", o.NodeSpecificRequest, ss.IndexedSessions)
# Not a read, because only the leader has the timer.
SESSION_RENEW = _write("Session.Renew", ss.SessionSpecificRequest, ss.IndexedSessions)
INTERNAL_NODE_INFO = Method("Internal.NodeInfo", o.NodeSpecificRequest, c.IndexedNodeDump)
INTERNAL_NODE_DUMP = Method("Internal.NodeDump", o.DCSpecificRequest, c.IndexedNodeDump)
INTERNAL_SERVICE_DUMP = Method("Internal.ServiceDump", o.ServiceDumpRequest, c.ServiceDump)
# Only the agents of Consul read these three responses, for its user interface.
INTERNAL_CATALOG_OVERVIEW = Method("Internal.CatalogOverview", o.DCSpecificRequest, dict[str, Any])
INTERNAL_SERVICE_TOPOLOGY = Method(
    "Internal.ServiceTopology", o.ServiceSpecificRequest, dict[str, Any]
)
INTERNAL_GATEWAY_INTENTIONS = Method(
    "Internal.GatewayIntentions", mr.IntentionQueryRequest, dict[str, Any]
)
INTERNAL_CERTIFICATES = Method("Internal.Certificates", o.DCSpecificRequest, Census, _DC)
COORDINATE_UPDATE = _write("Coordinate.Update", co.CoordinateUpdateRequest, Empty)
COORDINATE_LIST_NODES = Method("Coordinate.ListNodes", o.DCSpecificRequest, co.IndexedCoordinates)
COORDINATE_LIST_DATACENTERS = Method(
    "Coordinate.ListDatacenters", Empty | None, list[co.DatacenterMap] | None, _HERE
)
COORDINATE_NODE = Method("Coordinate.Node", o.NodeSpecificRequest, co.IndexedCoordinates)
FEDERATION_STATE_APPLY = _write(
    "FederationState.Apply", f.FederationStateRequest, bool, _PRIMARY, **_LARGE
)
FEDERATION_STATE_GET = Method(
    "FederationState.Get",
    f.FederationStateQuery,
    f.FederationStateResponse,
    datacenter_field="target_datacenter",
)
FEDERATION_STATE_LIST = Method(
    "FederationState.List", o.DCSpecificRequest, f.IndexedFederationStates
)
FEDERATION_STATE_LIST_MESH_GATEWAYS = Method(
    "FederationState.ListMeshGateways",
    o.DCSpecificRequest,
    c.DatacenterIndexedCheckServiceNodes,
)
# The server that receives these passes them on to the one that the request names.
INTERNAL_FEDERATION_SURVEY = Method(
    "Internal.FederationSurvey", f.ServerReportRequest, f.ServerReport, _HERE
)
FEDERATION_HISTORY = Method("Federation.History", f.ServerReportRequest, f.ServerReport, _HERE)
FEDERATION_LAST_KNOWN = Method("Federation.LastKnown", h.LastKnownRequest, h.LastKnown, _HERE)
FEDERATION_SERVICE_NAMES = Method("Federation.ServiceNames", h.NameExchange, h.NameUpdates, _HERE)
INTERNAL_SERVER_DETAILS = Method(
    "Internal.ServerDetails", f.ServerReportRequest, f.ServerReport, _HERE
)
# Not a read, because only the leader replicates. A stale response would be wrong.
INTERNAL_REPLICATION_PROBLEMS = _write(
    "Internal.ReplicationProblems", o.DCSpecificRequest, dict[str, str]
)
FEDERATION_ROLES = Method("Federation.Roles", p.RolesRequest, p.RolesResponse, _HERE)
FEDERATION_INSPECT = Method("Federation.Inspect", p.PromoteRequest, p.ServerFacts, _HERE)
FEDERATION_PROMOTE = _write("Federation.Promote", p.PromoteRequest, p.PromotionPlan)
FEDERATION_REMOVE = _write("Federation.Remove", RemovalRequest, Removal, _PRIMARY)
FEDERATION_CATCH_UP = _write("Federation.CatchUp", p.PromoteRequest, int)
FEDERATION_PRIMARY = Method("Federation.Primary", o.DCSpecificRequest, p.PrimaryStatus)
FEDERATION_CONFLICTS = Method("Federation.Conflicts", o.DCSpecificRequest, list[p.Conflict])
FEDERATION_DISCARD_CONFLICTS = _write("Federation.DiscardConflicts", o.DCSpecificRequest, bool)
OPERATOR_FOLLOW_PRIMARY = _write("Operator.FollowPrimary", o.DCSpecificRequest, bool)
OPERATOR_RAFT_GET_CONFIGURATION = Method(
    "Operator.RaftGetConfiguration", o.DCSpecificRequest, op.RaftConfigurationResponse
)
OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS = _write(
    "Operator.RaftRemovePeerByAddress", op.RaftRemovePeerRequest, Empty
)
OPERATOR_RAFT_REMOVE_PEER_BY_ID = _write(
    "Operator.RaftRemovePeerByID", op.RaftRemovePeerRequest, Empty
)
OPERATOR_TRANSFER_LEADER = _write(
    "Operator.TransferLeader", op.TransferLeaderRequest, op.TransferLeaderResponse
)
OPERATOR_AUTOPILOT_GET_CONFIGURATION = Method(
    "Operator.AutopilotGetConfiguration", o.DCSpecificRequest, op.AutopilotConfig
)
OPERATOR_AUTOPILOT_SET_CONFIGURATION = _write(
    "Operator.AutopilotSetConfiguration", op.AutopilotSetConfigRequest, bool
)
OPERATOR_USAGE = Method("Operator.Usage", op.UsageRequest, op.Usage)
OPERATOR_SERVER_HEALTH = Method(
    "Operator.ServerHealth", o.DCSpecificRequest, ap.OperatorHealthReply
)
OPERATOR_AUTOPILOT_STATE = Method("Operator.AutopilotState", o.DCSpecificRequest, ap.AutopilotState)
# For writes to ACLs, the request decides whether they go to the primary (`Endpoint.prepare`).
ACL_BOOTSTRAP_TOKENS = _write("ACL.BootstrapTokens", r.ACLBootstrapRequest, t.ACLToken)
ACL_TOKEN_READ = Method("ACL.TokenRead", r.ACLTokenGetRequest, r.ACLTokenResponse)
ACL_TOKEN_SET = _write("ACL.TokenSet", r.ACLTokenSetRequest, t.ACLToken)
ACL_TOKEN_CLONE = _write("ACL.TokenClone", r.ACLTokenSetRequest, t.ACLToken)
ACL_TOKEN_DELETE = _write("ACL.TokenDelete", r.ACLTokenDeleteRequest, str)
ACL_TOKEN_LIST = Method("ACL.TokenList", r.ACLTokenListRequest, r.ACLTokenListResponse)
ACL_TOKEN_BATCH_READ = Method(
    "ACL.TokenBatchRead", r.ACLTokenBatchGetRequest, r.ACLTokenBatchResponse, **_LARGE
)
ACL_POLICY_READ = Method("ACL.PolicyRead", r.ACLPolicyGetRequest, r.ACLPolicyResponse)
ACL_POLICY_SET = _write("ACL.PolicySet", r.ACLPolicySetRequest, t.ACLPolicy)
ACL_POLICY_DELETE = _write("ACL.PolicyDelete", r.ACLPolicyDeleteRequest, str)
ACL_POLICY_LIST = Method("ACL.PolicyList", r.ACLPolicyListRequest, r.ACLPolicyListResponse)
ACL_POLICY_BATCH_READ = Method(
    "ACL.PolicyBatchRead", r.ACLPolicyBatchGetRequest, r.ACLPolicyBatchResponse, **_LARGE
)
ACL_POLICY_RESOLVE = Method(
    "ACL.PolicyResolve", r.ACLPolicyBatchGetRequest, r.ACLPolicyBatchResponse
)
ACL_ROLE_READ = Method("ACL.RoleRead", r.ACLRoleGetRequest, r.ACLRoleResponse)
ACL_ROLE_SET = _write("ACL.RoleSet", r.ACLRoleSetRequest, t.ACLRole)
ACL_ROLE_DELETE = _write("ACL.RoleDelete", r.ACLRoleDeleteRequest, str)
ACL_ROLE_LIST = Method("ACL.RoleList", r.ACLRoleListRequest, r.ACLRoleListResponse)
ACL_ROLE_BATCH_READ = Method(
    "ACL.RoleBatchRead", r.ACLRoleBatchGetRequest, r.ACLRoleBatchResponse, **_LARGE
)
ACL_ROLE_RESOLVE = Method("ACL.RoleResolve", r.ACLRoleBatchGetRequest, r.ACLRoleBatchResponse)
ACL_BINDING_RULE_READ = Method(
    "ACL.BindingRuleRead", r.ACLBindingRuleGetRequest, r.ACLBindingRuleResponse
)
ACL_BINDING_RULE_LIST = Method(
    "ACL.BindingRuleList", r.ACLBindingRuleListRequest, r.ACLBindingRuleListResponse
)
ACL_AUTH_METHOD_READ = Method(
    "ACL.AuthMethodRead", r.ACLAuthMethodGetRequest, r.ACLAuthMethodResponse
)
ACL_AUTH_METHOD_LIST = Method(
    "ACL.AuthMethodList", r.ACLAuthMethodListRequest, r.ACLAuthMethodListResponse
)
# Always refused, because proconsul has no logins yet.
ACL_AUTH_METHOD_SET = _write("ACL.AuthMethodSet", r.ACLAuthMethodSetRequest, t.ACLAuthMethod)
ACL_AUTH_METHOD_DELETE = _write("ACL.AuthMethodDelete", r.ACLAuthMethodDeleteRequest, bool)
ACL_BINDING_RULE_SET = _write("ACL.BindingRuleSet", r.ACLBindingRuleSetRequest, t.ACLBindingRule)
ACL_BINDING_RULE_DELETE = _write("ACL.BindingRuleDelete", r.ACLBindingRuleDeleteRequest, bool)
ACL_LOGIN = _write("ACL.Login", r.ACLLoginRequest, t.ACLToken)
ACL_LOGOUT = _write("ACL.Logout", r.ACLLogoutRequest, bool)
# Not a read, because only the leader replicates. A stale response would be wrong.
ACL_REPLICATION_STATUS = _write(
    "ACL.ReplicationStatus", o.DCSpecificRequest, r.ACLReplicationStatus
)
ACL_BOOTSTRAP = _write("ACL.Bootstrap", o.DCSpecificRequest, ACL)
ACL_APPLY = _write("ACL.Apply", r.ACLRequest, str)
ACL_GET = Method("ACL.Get", r.ACLSpecificRequest, r.IndexedACLs)
ACL_LIST = Method("ACL.List", o.DCSpecificRequest, r.IndexedACLs)
ACL_AUTHORIZE = Method(
    "ACL.Authorize", RemoteACLAuthorizationRequest, list[ACLAuthorizationResponse] | None
)
ACL_GET_POLICY = Method(
    "ACL.GetPolicy", r.ACLPolicyResolveLegacyRequest, r.ACLPolicyResolveLegacyResponse
)
CONNECT_CA_ROOTS = Method("ConnectCA.Roots", o.DCSpecificRequest, ca.IndexedCARoots)
CONNECT_CA_CONFIGURATION_GET = Method(
    "ConnectCA.ConfigurationGet", o.DCSpecificRequest, ca.CAConfiguration
)
CONNECT_CA_CONFIGURATION_SET = _write("ConnectCA.ConfigurationSet", ca.CARequest, None)
CONNECT_CA_SIGN = _write("ConnectCA.Sign", ca.CASignRequest, ca.IssuedCert)
CONNECT_CA_SIGN_INTERMEDIATE = _write("ConnectCA.SignIntermediate", ca.CASignRequest, str)
# Consul forwards it over an insecure connection. Here the server itself asks the leader to sign.
AUTO_CONFIG_ENROL = _write("AutoConfig.Enrol", AutoConfigRequest, ClientSettings)
AUTO_CONFIG_REQUEST = _write("AutoConfig.Request", AutoConfigRequest, ClientSettings, _HERE)
AUTO_CONFIG_INITIAL = _write(
    "AutoConfig.InitialConfiguration", InitialRequest, InitialResponse, _HERE
)
AUTO_ENCRYPT_SIGN = _write("AutoEncrypt.Sign", ca.CASignRequest, ca.SignedResponse, _HERE)
CATALOG_GATEWAY_SERVICES = Method(
    "Catalog.GatewayServices", o.ServiceSpecificRequest, gw.IndexedGatewayServices
)
INTERNAL_GATEWAY_SERVICE_DUMP = Method(
    "Internal.GatewayServiceDump", o.ServiceSpecificRequest, gw.IndexedServiceDump
)
CATALOG_VIRTUAL_IP = Method("Catalog.VirtualIPForService", o.ServiceSpecificRequest, str)
INTERNAL_IMPLICIT_UPSTREAMS = Method(
    "Internal.ImplicitUpstreams", vip.ImplicitUpstreamsRequest, vip.IndexedImplicitUpstreams
)
INTERNAL_ASSIGN_VIRTUAL_IPS = _write(
    "Internal.AssignManualServiceVIPs", vip.ManualVIPsRequest, vip.ManualVIPsResponse
)
INTERNAL_INTENTION_UPSTREAMS = Method(
    "Internal.IntentionUpstreams", o.ServiceSpecificRequest, c.IndexedServiceList
)
INTERNAL_INTENTION_DESTINATIONS = Method(
    "Internal.IntentionUpstreamsDestination", o.ServiceSpecificRequest, c.IndexedServiceList
)
INTERNAL_SERVICE_GATEWAYS = Method(
    "Internal.ServiceGateways", o.ServiceSpecificRequest, c.IndexedCheckServiceNodes
)
# The lists in these two responses are always empty, since there are no cluster peers.
INTERNAL_PEERED_UPSTREAMS = Method("Internal.PeeredUpstreams", o.DCSpecificRequest, o.QueryMeta)
INTERNAL_EXPORTED_SERVICES = Method(
    "Internal.ExportedPeeredServices", o.DCSpecificRequest, o.QueryMeta
)
INTERNAL_NEAREST_DATACENTERS = Method(
    "Internal.NearestDatacenters", o.DCSpecificRequest, list[Neighbor]
)
DISCOVERY_CHAIN_GET = Method(
    "DiscoveryChain.Get", mr.DiscoveryChainRequest, dc.DiscoveryChainResponse
)
CONFIG_ENTRY_APPLY = _write("ConfigEntry.Apply", ce.ConfigEntryRequest, bool, _PRIMARY, **_LARGE)
CONFIG_ENTRY_DELETE = _write(
    "ConfigEntry.Delete", ce.ConfigEntryRequest, ce.ConfigEntryDeleteResponse, _PRIMARY
)
CONFIG_ENTRY_GET = Method("ConfigEntry.Get", mr.ConfigEntryQuery, ce.ConfigEntryResponse)
CONFIG_ENTRY_LIST = Method("ConfigEntry.List", mr.ConfigEntryQuery, ce.IndexedConfigEntries)
CONFIG_ENTRY_LIST_ALL = Method(
    "ConfigEntry.ListAll", o.DCSpecificRequest, ce.IndexedGenericConfigEntries
)
CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG = Method(
    "ConfigEntry.ResolveServiceConfig", mr.ServiceConfigRequest, ce.ServiceConfigResponse
)
ENROLMENT_ROOTS = Method("Enrolment.Roots", Empty, str, _HERE)
ENROLMENT_SITE = Method("Enrolment.Site", en.SiteRequest, en.Site)
INVITATION_CREATE = _write(
    "Invitation.Create", inv.InviteRequest, inv.InviteResponse, Routing.PRIMARY
)
INVITATION_LIST = Method(
    "Invitation.List", o.DCSpecificRequest, inv.InvitationList, Routing.PRIMARY
)
INVITATION_REDEEM = _write("Invitation.Redeem", inv.RedeemRequest, en.Enrolment, Routing.PRIMARY)
INVITATION_REVOKE = _write("Invitation.Revoke", inv.RevokeRequest, bool, Routing.PRIMARY)
INTENTION_APPLY = _write("Intention.Apply", ixn.IntentionRequest, str)
INTENTION_GET = Method("Intention.Get", mr.IntentionQueryRequest, ixn.IndexedIntentions)
INTENTION_LIST = Method("Intention.List", o.DCSpecificRequest, ixn.IndexedIntentions)
INTENTION_MATCH = Method("Intention.Match", mr.IntentionQueryRequest, ixn.IndexedIntentionMatches)
INTENTION_CHECK = Method(
    "Intention.Check", mr.IntentionQueryRequest, ixn.IntentionQueryCheckResponse
)
AGENT_CA_TRUST = Method("AgentCA.Trust", o.DCSpecificRequest, ac.TrustResponse)
AGENT_CA_PROGRESS = Method("AgentCA.Progress", o.DCSpecificRequest, ac.Progress)
AGENT_CA_STATUS = Method("AgentCA.Status", o.DCSpecificRequest, ac.RotationStatus, Routing.PRIMARY)
AGENT_CA_RENEW = _write("AgentCA.Renew", ac.SignedRequest, ac.TrustResponse)
AGENT_CA_REVOKE = _write("AgentCA.Revoke", ac.RevokeRequest, bool)
AGENT_CA_ROTATE = _write("AgentCA.Rotate", ac.RotateRequest, bool, Routing.PRIMARY)
AGENT_CA_SIGN_INTERMEDIATE = _write(
    "AgentCA.SignIntermediate", ac.SignedRequest, ac.TrustResponse, Routing.PRIMARY
)
# Marked as writes, so that they are never repeated automatically.
INTERNAL_KEYRING_OPERATION = _write(
    "Internal.KeyringOperation", op.KeyringRequest, op.KeyringResponses, _HERE
)
INTERNAL_EVENT_FIRE = _write("Internal.EventFire", op.EventFireRequest, op.EventFireResponse, _DC)
PREPARED_QUERY_APPLY = _write("PreparedQuery.Apply", q.PreparedQueryRequest, str)
PREPARED_QUERY_GET = Method(
    "PreparedQuery.Get", q.PreparedQuerySpecificRequest, q.IndexedPreparedQueries
)
PREPARED_QUERY_LIST = Method("PreparedQuery.List", o.DCSpecificRequest, q.IndexedPreparedQueries)
PREPARED_QUERY_EXPLAIN = Method(
    "PreparedQuery.Explain", q.PreparedQueryExecuteRequest, q.PreparedQueryExplainResponse
)
PREPARED_QUERY_EXECUTE = Method(
    "PreparedQuery.Execute",
    q.PreparedQueryExecuteRequest,
    q.PreparedQueryExecuteResponse,
    is_random=True,
)
PREPARED_QUERY_EXECUTE_REMOTE = Method(
    "PreparedQuery.ExecuteRemote",
    q.PreparedQueryExecuteRemoteRequest,
    q.PreparedQueryExecuteResponse,
    is_random=True,
)

METHODS: dict[str, Method] = {
    value.name: value for value in globals().values() if isinstance(value, Method)
}
"""The constants above by name, for the code that reads names from the wire."""
WRITES = frozenset(name for name, method in METHODS.items() if not method.is_read)


def request_bytes_max(method: str) -> int:
    """Returns the size limit of a request. Unknown methods have one, too, since they get a response."""
    known = METHODS.get(method)
    return REQUEST_BYTES_MAX if known is None else known.request_bytes_max


def has_values(method: str) -> bool:
    """Returns True if the size of a request also depends on the server's limits for values."""
    return method in METHODS and METHODS[method].has_values
