"""All RPCs that proconsul serves or calls, by Consul's names, with their types and the answering server."""

from __future__ import annotations

from typing import Any

from proconsul.domain import autopilot as ap
from proconsul.domain import catalog as c
from proconsul.domain import connect as ca
from proconsul.domain import coordinate as co
from proconsul.domain import federation as f
from proconsul.domain import gateways as gw
from proconsul.domain import intention as ixn
from proconsul.domain import kv, txn
from proconsul.domain import mesh_requests as mr
from proconsul.domain import operator as op
from proconsul.domain import options as o
from proconsul.domain import prepared_query as q
from proconsul.domain import session as ss
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.enforce import ACLAuthorizationResponse, RemoteACLAuthorizationRequest
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.base import GoStruct
from proconsul.domain.config_entries import messages as ce
from proconsul.domain.discovery_chain import types as dc
from proconsul.domain.held_certificates import Census
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, Method, Route


class Empty(GoStruct, frozen=True, gc=False):
    """Go's `struct{}`."""


class RaftStats(GoStruct, frozen=True, gc=False):
    """The answer of `Status.RaftStats` (autopilot.ServerStats): how far this server's log is."""

    last_contact: str = ""
    last_term: int = 0
    last_index: int = 0


_REGISTRATION_BYTES_MAX = 2 << 20
"""This allows the largest HTTP body, and 450 checks with outputs of the default size."""
_LARGE: Any = {"request_bytes_max": LARGE_REQUEST_BYTES_MAX}
_VALUES: Any = {**_LARGE, "has_values": True}
_HERE, _DC, _LEADER, _PRIMARY = Route.HERE, Route.DATACENTER, Route.LEADER, Route.PRIMARY


def _read(name: str, request: Any, response: Any, route: Route = _LEADER, **options: Any) -> Method:
    return Method(name, request, response, route, **options)


def _write(
    name: str, request: Any, response: Any, route: Route = _LEADER, **options: Any
) -> Method:
    return Method(name, request, response, route, is_read=False, **options)


_METHODS = (
    _read("Status.Ping", Empty | None, Empty, _HERE),
    _read("Status.Leader", o.DCSpecificRequest, str, _DC),
    _read("Status.Peers", o.DCSpecificRequest, list[str] | None, _DC),
    _read("Status.RaftStats", Empty | None, RaftStats, _HERE),
    _write("Catalog.Register", c.RegisterRequest, Empty, request_bytes_max=_REGISTRATION_BYTES_MAX),
    _write("Catalog.Deregister", c.DeregisterRequest, Empty),
    _read("Catalog.ListDatacenters", o.DatacentersRequest, list[str] | None, _HERE),
    _read("Catalog.ListNodes", o.DCSpecificRequest, c.IndexedNodes),
    _read("Catalog.ListServices", o.DCSpecificRequest, c.IndexedServices),
    _read("Catalog.ServiceList", o.DCSpecificRequest, c.IndexedServiceList),
    _read("Catalog.ServiceNodes", o.ServiceSpecificRequest, c.IndexedServiceNodes),
    _read("Catalog.NodeServices", o.NodeSpecificRequest, c.IndexedNodeServices),
    _read("Catalog.NodeServiceList", o.NodeSpecificRequest, c.IndexedNodeServiceList),
    _read("Health.ChecksInState", o.ChecksInStateRequest, c.IndexedHealthChecks),
    _read("Health.NodeChecks", o.NodeSpecificRequest, c.IndexedHealthChecks),
    _read("Health.ServiceChecks", o.ServiceSpecificRequest, c.IndexedHealthChecks),
    _read("Health.ServiceNodes", o.ServiceSpecificRequest, c.IndexedCheckServiceNodes),
    _write("KVS.Apply", kv.KVSRequest, bool, **_VALUES),
    _read("KVS.Get", kv.KeyRequest, kv.IndexedDirEntries),
    _read("KVS.List", kv.KeyRequest, kv.IndexedDirEntries),
    _read("KVS.ListKeys", kv.KeyListRequest, kv.IndexedKeyList),
    _write("Txn.Apply", txn.TxnRequest, txn.TxnResponse, **_VALUES),
    _read("Txn.Read", txn.TxnReadRequest, txn.TxnReadResponse, **_VALUES),
    _write("Session.Apply", ss.SessionRequest, str),
    _read("Session.Get", ss.SessionSpecificRequest, ss.IndexedSessions),
    _read("Session.List", ss.SessionSpecificRequest, ss.IndexedSessions),
    _read("Session.NodeSessions", o.NodeSpecificRequest, ss.IndexedSessions),
    # Not a read, because only the leader has the timer.
    _write("Session.Renew", ss.SessionSpecificRequest, ss.IndexedSessions),
    _read("Internal.NodeInfo", o.NodeSpecificRequest, c.IndexedNodeDump),
    _read("Internal.NodeDump", o.DCSpecificRequest, c.IndexedNodeDump),
    _read("Internal.ServiceDump", o.ServiceDumpRequest, c.ServiceDump),
    _read("Internal.Certificates", o.DCSpecificRequest, Census, _DC),
    _write("Coordinate.Update", co.CoordinateUpdateRequest, Empty),
    _read("Coordinate.ListNodes", o.DCSpecificRequest, co.IndexedCoordinates),
    _read("Coordinate.ListDatacenters", Empty | None, list[co.DatacenterMap] | None, _HERE),
    _read("Coordinate.Node", o.NodeSpecificRequest, co.IndexedCoordinates),
    _write("FederationState.Apply", f.FederationStateRequest, bool, _PRIMARY, **_LARGE),
    _read(
        "FederationState.Get",
        f.FederationStateQuery,
        f.FederationStateResponse,
        datacenter_field="target_datacenter",
    ),
    _read("FederationState.List", o.DCSpecificRequest, f.IndexedFederationStates),
    _read(
        "FederationState.ListMeshGateways",
        o.DCSpecificRequest,
        c.DatacenterIndexedCheckServiceNodes,
    ),
    # The server that receives these passes them on to the one that the request names.
    _read("Internal.FederationSurvey", f.ServerReportRequest, f.ServerReport, _HERE),
    _read("Internal.ServerDetails", f.ServerReportRequest, f.ServerReport, _HERE),
    # Not a read, because only the leader replicates. A stale response would be wrong.
    _write("Internal.ReplicationProblems", o.DCSpecificRequest, dict[str, str]),
    _write("Operator.FollowPrimary", o.DCSpecificRequest, bool),
    _read("Operator.RaftGetConfiguration", o.DCSpecificRequest, op.RaftConfigurationResponse),
    _write("Operator.RaftRemovePeerByAddress", op.RaftRemovePeerRequest, Empty),
    _write("Operator.RaftRemovePeerByID", op.RaftRemovePeerRequest, Empty),
    _write("Operator.TransferLeader", op.TransferLeaderRequest, op.TransferLeaderResponse),
    _read("Operator.AutopilotGetConfiguration", o.DCSpecificRequest, op.AutopilotConfig),
    _write("Operator.AutopilotSetConfiguration", op.AutopilotSetConfigRequest, bool),
    _read("Operator.Usage", o.DCSpecificRequest, op.Usage),
    # Not a read, because only the leader knows the answer. A stale one would be wrong.
    _write("Operator.ServerHealth", o.DCSpecificRequest, ap.OperatorHealthReply),
    # For writes to ACLs, the request decides whether they go to the primary (`Endpoint.prepare`).
    _write("ACL.BootstrapTokens", r.ACLBootstrapRequest, t.ACLToken),
    _read("ACL.TokenRead", r.ACLTokenGetRequest, r.ACLTokenResponse),
    _write("ACL.TokenSet", r.ACLTokenSetRequest, t.ACLToken),
    _write("ACL.TokenClone", r.ACLTokenSetRequest, t.ACLToken),
    _write("ACL.TokenDelete", r.ACLTokenDeleteRequest, str),
    _read("ACL.TokenList", r.ACLTokenListRequest, r.ACLTokenListResponse),
    _read("ACL.TokenBatchRead", r.ACLTokenBatchGetRequest, r.ACLTokenBatchResponse, **_LARGE),
    _read("ACL.PolicyRead", r.ACLPolicyGetRequest, r.ACLPolicyResponse),
    _write("ACL.PolicySet", r.ACLPolicySetRequest, t.ACLPolicy),
    _write("ACL.PolicyDelete", r.ACLPolicyDeleteRequest, str),
    _read("ACL.PolicyList", r.ACLPolicyListRequest, r.ACLPolicyListResponse),
    _read("ACL.PolicyBatchRead", r.ACLPolicyBatchGetRequest, r.ACLPolicyBatchResponse, **_LARGE),
    _read("ACL.PolicyResolve", r.ACLPolicyBatchGetRequest, r.ACLPolicyBatchResponse),
    _read("ACL.RoleRead", r.ACLRoleGetRequest, r.ACLRoleResponse),
    _write("ACL.RoleSet", r.ACLRoleSetRequest, t.ACLRole),
    _write("ACL.RoleDelete", r.ACLRoleDeleteRequest, str),
    _read("ACL.RoleList", r.ACLRoleListRequest, r.ACLRoleListResponse),
    _read("ACL.RoleBatchRead", r.ACLRoleBatchGetRequest, r.ACLRoleBatchResponse, **_LARGE),
    _read("ACL.RoleResolve", r.ACLRoleBatchGetRequest, r.ACLRoleBatchResponse),
    _read("ACL.BindingRuleRead", r.ACLBindingRuleGetRequest, r.ACLBindingRuleResponse),
    _read("ACL.BindingRuleList", r.ACLBindingRuleListRequest, r.ACLBindingRuleListResponse),
    _read("ACL.AuthMethodRead", r.ACLAuthMethodGetRequest, r.ACLAuthMethodResponse),
    _read("ACL.AuthMethodList", r.ACLAuthMethodListRequest, r.ACLAuthMethodListResponse),
    # Always refused, because proconsul has no logins yet.
    _write("ACL.AuthMethodSet", r.ACLAuthMethodSetRequest, t.ACLAuthMethod),
    _write("ACL.AuthMethodDelete", r.ACLAuthMethodDeleteRequest, bool),
    _write("ACL.BindingRuleSet", r.ACLBindingRuleSetRequest, t.ACLBindingRule),
    _write("ACL.BindingRuleDelete", r.ACLBindingRuleDeleteRequest, bool),
    _write("ACL.Login", r.ACLLoginRequest, t.ACLToken),
    _write("ACL.Logout", r.ACLLogoutRequest, bool),
    # Not a read, because only the leader replicates. A stale answer would be wrong.
    _write("ACL.ReplicationStatus", o.DCSpecificRequest, r.ACLReplicationStatus),
    _write("ACL.Bootstrap", o.DCSpecificRequest, ACL),
    _write("ACL.Apply", r.ACLRequest, str),
    _read("ACL.Get", r.ACLSpecificRequest, r.IndexedACLs),
    _read("ACL.List", o.DCSpecificRequest, r.IndexedACLs),
    _read("ACL.Authorize", RemoteACLAuthorizationRequest, list[ACLAuthorizationResponse] | None),
    _read("ACL.GetPolicy", r.ACLPolicyResolveLegacyRequest, r.ACLPolicyResolveLegacyResponse),
    _read("ConnectCA.Roots", o.DCSpecificRequest, ca.IndexedCARoots),
    _read("ConnectCA.ConfigurationGet", o.DCSpecificRequest, ca.CAConfiguration),
    _write("ConnectCA.ConfigurationSet", ca.CARequest, None),
    _write("ConnectCA.Sign", ca.CASignRequest, ca.IssuedCert),
    _write("ConnectCA.SignIntermediate", ca.CASignRequest, str),
    # Consul forwards it over an insecure connection. Here the server itself asks the leader to sign.
    _write("AutoEncrypt.Sign", ca.CASignRequest, ca.SignedResponse, _HERE),
    _read("Catalog.GatewayServices", o.ServiceSpecificRequest, gw.IndexedGatewayServices),
    _read("Internal.GatewayServiceDump", o.ServiceSpecificRequest, gw.IndexedServiceDump),
    _read("DiscoveryChain.Get", mr.DiscoveryChainRequest, dc.DiscoveryChainResponse),
    _write("ConfigEntry.Apply", ce.ConfigEntryRequest, bool, _PRIMARY),
    _write("ConfigEntry.Delete", ce.ConfigEntryRequest, ce.ConfigEntryDeleteResponse, _PRIMARY),
    _read("ConfigEntry.Get", mr.ConfigEntryQuery, ce.ConfigEntryResponse),
    _read("ConfigEntry.List", mr.ConfigEntryQuery, ce.IndexedConfigEntries),
    _read("ConfigEntry.ListAll", o.DCSpecificRequest, ce.IndexedGenericConfigEntries),
    _read("ConfigEntry.ResolveServiceConfig", mr.ServiceConfigRequest, ce.ServiceConfigResponse),
    _write("Intention.Apply", ixn.IntentionRequest, str),
    _read("Intention.Get", mr.IntentionQueryRequest, ixn.IndexedIntentions),
    _read("Intention.List", o.DCSpecificRequest, ixn.IndexedIntentions),
    _read("Intention.Match", mr.IntentionQueryRequest, ixn.IndexedIntentionMatches),
    _read("Intention.Check", mr.IntentionQueryRequest, ixn.IntentionQueryCheckResponse),
    # Marked as writes, so that they are never repeated automatically.
    _write("Internal.KeyringOperation", op.KeyringRequest, op.KeyringResponses, _HERE),
    _write("Internal.EventFire", op.EventFireRequest, op.EventFireResponse, _DC),
    _write("PreparedQuery.Apply", q.PreparedQueryRequest, str),
    _read("PreparedQuery.Get", q.PreparedQuerySpecificRequest, q.IndexedPreparedQueries),
    _read("PreparedQuery.List", o.DCSpecificRequest, q.IndexedPreparedQueries),
    _read("PreparedQuery.Explain", q.PreparedQueryExecuteRequest, q.PreparedQueryExplainResponse),
    _read(
        "PreparedQuery.Execute",
        q.PreparedQueryExecuteRequest,
        q.PreparedQueryExecuteResponse,
        is_random=True,
    ),
    _read(
        "PreparedQuery.ExecuteRemote",
        q.PreparedQueryExecuteRemoteRequest,
        q.PreparedQueryExecuteResponse,
        is_random=True,
    ),
)

METHODS: dict[str, Method] = {method.name: method for method in _METHODS}
WRITES = frozenset(method.name for method in _METHODS if not method.is_read)


def request_bytes_max(method: str) -> int:
    """Returns the size limit of a request. Unknown methods have one, too, since they get an answer."""
    known = METHODS.get(method)
    return REQUEST_BYTES_MAX if known is None else known.request_bytes_max


def has_values(method: str) -> bool:
    """Returns True if the size of a request also depends on the server's limits for values."""
    return method in METHODS and METHODS[method].has_values
