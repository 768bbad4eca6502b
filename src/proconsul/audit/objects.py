"""Names the object of a request. This is an allowlist: no other field of a message reaches the audit log.

Never list values, rules, configurations, metadata or the output of checks. The ID of a prepared query and
that of a legacy token are secrets. An accessor in a request may be a secret that was given by mistake, so
accessors are taken only from responses and from the state.
"""

from contextlib import suppress
from functools import cache
from typing import Any

from proconsul.domain.acl import requests as acl
from proconsul.domain.acl import ssh_access
from proconsul.domain.acl import types as rows
from proconsul.domain.acl.entrance_sign_in import EntranceSignInRequest
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.coordinate import CoordinateUpdateRequest
from proconsul.domain.catalog.definitions import CheckDefinition, CheckType, ServiceDefinition
from proconsul.domain.diagnosis.alert_test import AlertTestRequest
from proconsul.domain.diagnosis.history import DialReport
from proconsul.domain.enrolment import agent_ca, invitations, token_claims
from proconsul.domain.enrolment.auto_config import AutoConfigRequest
from proconsul.domain.enrolment.declarations import DeclareRequest
from proconsul.domain.enrolment.grants import GrantRequest
from proconsul.domain.enrolment.initial_config import InitialRequest
from proconsul.domain.enrolment.machines import Enrolment
from proconsul.domain.enrolment.retirement import RetirementResult, RetireRequest
from proconsul.domain.federation import deletions, machines
from proconsul.domain.federation.confinement import ConfineRequest
from proconsul.domain.federation.promotion import PromoteRequest, PromotionPlan
from proconsul.domain.federation.removal import RemovalRequest
from proconsul.domain.federation.states import FederationStateRequest
from proconsul.domain.federation.topology import RelaysRequest
from proconsul.domain.kv import txn
from proconsul.domain.kv.session import SessionRequest, SessionSpecificRequest
from proconsul.domain.kv.types import KVSRequest
from proconsul.domain.mesh.ca import people
from proconsul.domain.mesh.ca import types as connect
from proconsul.domain.mesh.config_entries.datacenter_group import DatacenterGroupConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.service_intentions import SourceIntention
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction, TransactionChange
from proconsul.domain.mesh.intentions.types import Intention, IntentionRequest
from proconsul.domain.mesh.virtual_ips import ManualVIPsRequest
from proconsul.domain.operator import types as operator
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering import requests as peering
from proconsul.domain.queries.types import PreparedQueryRequest
from proconsul.rpc import methods as m
from proconsul.rpc.table import Empty, Method
from proconsul.util.errors import ProconsulError
lazy from proconsul.pki.agent_proofs import claims_of
lazy from proconsul.state.store import Store

_LINKS = "policies roles service_identities node_identities templated_policies"
FIELDS: dict[type, str] = {
    KVSRequest: "op dir_ent.key dir_ent.session",
    txn.TxnRequest: "ops",
    txn.TxnReadRequest: "ops",
    txn.TxnOp: "kv node service check session",
    txn.TxnKVOp: "op=verb dir_ent.key",
    txn.TxnNodeOp: "op=verb node.node node.id node.address",
    txn.TxnServiceOp: "op=verb node *service",
    txn.TxnCheckOp: "op=verb check.node *check",
    txn.TxnSessionOp: "op=verb session.id",
    SessionRequest: "op session.id session.name session.node",
    SessionSpecificRequest: "id=session_id",
    catalog.RegisterRequest: "node node_id=id address service check checks",
    catalog.DeregisterRequest: "node service_id check_id",
    catalog.NodeService: "id name=service kind address port proxy.destination_service_name",
    catalog.HealthCheck: "id=check_id service_id status",
    ServiceDefinition: "service checks",
    CheckType: "id=check_id name kind",
    CheckDefinition: "id=check_id name service_id kind",
    CoordinateUpdateRequest: "node",
    peering.GenerateTokenRequest: "name=peer_name server_external_addresses",
    peering.EstablishRequest: "name=peer_name",
    peering.DeleteRequest: "name",
    ManualVIPsRequest: "service manual_vips",
    PreparedQueryRequest: "op query.name query.service.service",
    ConfigEntryRequest: "op kind=entry.KIND entry.name entry.sources",
    EntryTransaction: "directory changes",
    TransactionChange: "op kind name entry.sources",
    DatacenterGroupConfigEntry: "datacenters all_branches",
    SourceIntention: "name peer datacenter destination_datacenter destination_group action",
    IntentionRequest: "op *intention",
    Intention: "id source=source_name source_datacenter destination=destination_name destination_datacenter"
    " destination_group action",
    AlertTestRequest: "",
    acl.ACLBootstrapRequest: "",
    acl.ACLRequest: "op acl.name acl.type",
    acl.ACLTokenSetRequest: "create *acl_token",
    acl.ACLTokenDeleteRequest: "",
    acl.ACLPolicySetRequest: "*policy",
    acl.ACLPolicyDeleteRequest: "id=policy_id",
    acl.ACLRoleSetRequest: "*role",
    acl.ACLRoleDeleteRequest: "id=role_id",
    acl.ACLAuthMethodSetRequest: "auth_method.name auth_method.type",
    acl.ACLAuthMethodDeleteRequest: "name=auth_method_name",
    acl.ACLBindingRuleSetRequest: "*binding_rule",
    acl.ACLBindingRuleDeleteRequest: "id=binding_rule_id",
    acl.ACLLoginRequest: "auth.auth_method",
    acl.ACLLogoutRequest: "",
    acl.ACLBranchLogoutRequest: "accessor_id",
    acl.ACLOIDCCallbackRequest: "auth.auth_method",
    rows.ACLToken: f"name description local type auth_method {_LINKS}",
    rows.ACLPolicy: "id name",
    rows.ACLRole: f"id name {_LINKS.replace(' roles', '')}",
    rows.ACLBindingRule: "id auth_method bind_type bind_name",
    rows.ACLAuthMethod: "name type",
    rows.ACLLink: "id name",
    rows.ACLServiceIdentity: "name=service_name",
    rows.ACLNodeIdentity: "name=node_name datacenter",
    rows.ACLTemplatedPolicy: "template=template_name template_variables.name",
    connect.CARequest: "config.provider config.force_without_cross_signing",
    connect.CASignRequest: "person",
    connect.IssuedCert: "serial_number service_uri agent_uri",
    connect.SignedResponse: "*issued_cert",
    DialReport: "service claimed_target=target claimed_outcome=outcome",
    AutoConfigRequest: "node",
    InitialRequest: "node",
    invitations.InviteRequest: (
        "target roles uses services replaces spoke branch full outbound_only often_offline"
    ),
    invitations.InviteResponse: "invitation=invitation.id invitation.expires",
    invitations.RedeemRequest: "applicant.node applicant.roles applicant.address applicant.start",
    invitations.RevokeInvitationRequest: "",
    Enrolment: "target=datacenter",
    token_claims.TokenClaim: "",
    token_claims.ClaimResult: "machine refused ungranted",
    DeclareRequest: "row.node",
    GrantRequest: "target node services withdraw to_branch of_devices networks",
    token_claims.LostTokens: "",
    agent_ca.SignedRequest: "",
    machines.RevokeRequest: "target node force keep_invitation keep_connections dry_run",
    machines.RevocationReport: "refusal machine.keys invitation=closed_invitation confirmed",
    RetireRequest: "address force dry_run",
    RetirementResult: "refusal is_retired",
    people.AddPersonRequest: "person=name roles as_service dry_run",
    people.PersonAddition: "ended_tokens token.accessor_id *token",
    ssh_access.SshChangeRequest: "*change dry_run",
    ssh_access.SshChange: "person=name identity expires_s auth_method no_sign_in as_service",
    ssh_access.SshChangeReport: "ended_tokens",
    EntranceSignInRequest: "person=sign_in.person",
    people.IdentityRequest: "identities only_new undo",
    people.RemovePersonRequest: "name keep_connections dry_run",
    agent_ca.RotateRequest: "skip",
    FederationStateRequest: "op target=state.datacenter",
    PromoteRequest: "target force dry_run",
    PromotionPlan: "epoch",
    deletions.DeletionsRequest: "deletions",
    deletions.AccessChange: "key.accessor_id key.destination key.source key.peer key.datacenter",
    ConfineRequest: "target dry_run keep_connections",
    RelaysRequest: (
        "relays add_spokes remove_spokes"
        " add_outbound_only remove_outbound_only add_often_offline remove_often_offline"
    ),
    RemovalRequest: "target undo dry_run force keep_connections",
    DCSpecificRequest: "",
    Empty: "",
    operator.RaftRemovePeerRequest: "id address",
    operator.TransferLeaderRequest: "id",
    operator.AutopilotSetConfigRequest: "",
    operator.KeyringRequest: "op=operation",
    operator.EventFireRequest: "name",
    operator.SnapshotRequest: "force foreign restores_access",
}
"""Paths of attributes. `a.b` is shown as `b`, and `c=a.b` as `c`. `*a` shows the listed fields of `a`."""
_OF_READS = "key prefix node service_name kind name"
_STRING_RESPONSES: dict[Method, str] = {
    m.SESSION_APPLY: "id",
    m.INTENTION_APPLY: "id",
    m.ACL_TOKEN_DELETE: "accessor_id",
    m.ACL_POLICY_DELETE: "name",
    m.ACL_ROLE_DELETE: "name",
}


def listed_fields(message: object, default: str = "") -> dict[str, Any]:
    """Returns the fields of `FIELDS` that are set. Their values may be structs, or lists of them."""
    fields: dict[str, Any] = {}
    for label, names in _parse(FIELDS.get(type(message), default)):
        value = message
        for name in names:
            value = getattr(value, name, None)
        if label == "*":
            fields |= listed_fields(value)
        elif value:
            fields[label] = value
    return fields


@cache
def _parse(entries: str) -> list[tuple[str, list[str]]]:
    parts = (entry.replace("*", "*=").rpartition("=") for entry in entries.split())
    return [(label or path.rpartition(".")[2], path.split(".")) for label, _, path in parts]


def of_request(method: Method, request: Any) -> dict[str, Any]:
    """Returns what an RPC asks for."""
    fields = listed_fields(request, _OF_READS if method.is_read else "")
    if method is m.INVITATION_REDEEM:
        fields["invitation"] = invitations.hash_secret(request.secret)[: invitations.ID_CHARS]
    elif method is m.INVITATION_REVOKE and len(request.id) <= invitations.ID_CHARS:
        fields["invitation"] = request.id
    return {"rpc": method.name, "datacenter": getattr(request, "datacenter", ""), **fields}


def of_response(method: Method, request: Any, response: Any) -> dict[str, Any]:
    """Returns what is known only after a write, such as the accessor of a new token."""
    fields = listed_fields(response)
    if method.response is rows.ACLToken:
        fields["accessor_id"] = response.accessor_id
    elif method in _STRING_RESPONSES and response:
        fields[_STRING_RESPONSES[method]] = response
    elif method.request is agent_ca.SignedRequest:
        name = claims_of(request.certificate).name
        fields |= {"node": name.node, "target": name.datacenter}
    return fields


def stored(store: Store, method: Method, request: Any) -> dict[str, Any]:
    """Returns the row that a write names only by its ID, as it is before the write; {} if there is none."""
    token = None
    with suppress(ProconsulError):  # the ID is malformed
        match method:
            case m.INTENTION_APPLY if request.intention and request.intention.id:
                found = store.intentions.find(request.intention.id)
                return listed_fields(found.value)
            case m.PREPARED_QUERY_APPLY if request.query and request.query.id:
                query = store.queries.get(request.query.id).value
                return listed_fields(query, "name service.service")
            case m.ACL_TOKEN_SET | m.ACL_TOKEN_CLONE:
                token = store.acl.token_by_accessor(request.acl_token.accessor_id).value
            case m.ACL_TOKEN_DELETE:
                token = store.acl.token_by_accessor(request.token_id).value
            case m.ACL_APPLY:
                token = store.acl.token_by_secret(request.acl.id).value
            case _:
                pass
    return {} if token is None else {"accessor_id": token.accessor_id, **listed_fields(token)}
