"""The request type of each Raft command, and the check that a leader makes before it proposes one.

A server that cannot decode a committed command halts, and halts again after every restart. So the leader
decodes the very bytes that it is about to propose, and adds the rules in which Consul's decoder is stricter
than ours. Whether the state accepts the command is decided later, when it is applied.
"""

from collections.abc import Callable
from copy import replace
from typing import Any

from msgspec.structs import astuple

from proconsul.compat.capabilities import Capability
from proconsul.compat.rules import RuleSet
from proconsul.compat.servers import Requirement, ServerSet
from proconsul.domain.acl import builtin
from proconsul.domain.acl import requests as acl
from proconsul.domain.base import GoStruct, bytes_of, decode, is_byte_field, is_nil
from proconsul.domain.catalog.coordinate import NodeCoordinate
from proconsul.domain.catalog.types import DeregisterRequest, RegisterRequest, mesh_name
from proconsul.domain.catalog.validate import free_form_problem, is_uuid
from proconsul.domain.federation.states import FederationStateRequest
from proconsul.domain.kv.session import SessionRequest
from proconsul.domain.kv.sharing import KeyCopyRequest
from proconsul.domain.kv.txn import TxnOp, TxnRequest, verb_problems
from proconsul.domain.kv.types import KVSRequest, TombstoneRequest
from proconsul.domain.log.batch import BATCHED_TYPES, BatchPart
from proconsul.domain.log.loose_fields import check_loose_fields
from proconsul.domain.log.messages import CHUNKS_MAX, PEERING_COMMANDS, MessageType
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.config_entries.kinds import (
    DELETE,
    DELETE_CAS,
    ENTRY_TYPES,
    ConfigEntry,
    IngressGatewayConfigEntry,
    ProxyConfigEntry,
    ServiceConfigEntry,
    ServiceSplitterConfigEntry,
)
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest, open_request
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction
from proconsul.domain.mesh.config_entries.upstream_config import PassiveHealthCheck
from proconsul.domain.mesh.intentions.types import IntentionMutation, IntentionRequest
from proconsul.domain.mesh.virtual_ips import ServiceVirtualIP
from proconsul.domain.operator.types import AutopilotSetConfigRequest
from proconsul.domain.peering import types as peering
from proconsul.domain.queries.types import PreparedQueryRequest
from proconsul.domain.system_metadata import SystemMetadataEntry, SystemMetadataRequest
from proconsul.util.errors import WireError
lazy from proconsul.domain.peering.protobuf import decode_stored

_INTENTION_VERBS = ("create", "update", "delete")
"""Those that a transaction may have."""
_FLOAT32_MAX = 3.4e38

COMMAND_TYPES: dict[int, Any] = {
    MessageType.REGISTER: RegisterRequest,
    MessageType.DEREGISTER: DeregisterRequest,
    MessageType.KVS: KVSRequest,
    MessageType.SESSION: SessionRequest,
    MessageType.ACL: acl.ACLRequest,
    MessageType.TOMBSTONE: TombstoneRequest,
    MessageType.COORDINATE_BATCH_UPDATE: list[NodeCoordinate],
    MessageType.PREPARED_QUERY: PreparedQueryRequest,
    MessageType.TXN: TxnRequest,
    MessageType.AUTOPILOT: AutopilotSetConfigRequest,
    MessageType.ACL_BOOTSTRAP: acl.ACLTokenBootstrapRequest,
    MessageType.INTENTION: IntentionRequest,
    MessageType.CONNECT_CA: ca.CARequest,
    MessageType.ACL_TOKEN_SET: acl.ACLTokenBatchSetRequest,
    MessageType.ACL_TOKEN_DELETE: acl.ACLTokenBatchDeleteRequest,
    MessageType.ACL_POLICY_SET: acl.ACLPolicyBatchSetRequest,
    MessageType.ACL_POLICY_DELETE: acl.ACLPolicyBatchDeleteRequest,
    MessageType.CONNECT_CA_LEAF: ca.CALeafRequest,
    MessageType.CONFIG_ENTRY: ConfigEntryRequest,
    MessageType.ACL_ROLE_SET: acl.ACLRoleBatchSetRequest,
    MessageType.ACL_ROLE_DELETE: acl.ACLRoleBatchDeleteRequest,
    MessageType.ACL_BINDING_RULE_SET: acl.ACLBindingRuleBatchSetRequest,
    MessageType.ACL_BINDING_RULE_DELETE: acl.ACLBindingRuleBatchDeleteRequest,
    MessageType.ACL_AUTH_METHOD_SET: acl.ACLAuthMethodBatchSetRequest,
    MessageType.ACL_AUTH_METHOD_DELETE: acl.ACLAuthMethodBatchDeleteRequest,
    MessageType.FEDERATION_STATE: FederationStateRequest,
    MessageType.SYSTEM_METADATA: SystemMetadataRequest,
    MessageType.PEERING_WRITE: peering.PeeringWriteRequest,
    MessageType.PEERING_DELETE: peering.NameRequest,
    MessageType.PEERING_TERMINATE: peering.TerminateRequest,
    MessageType.PEERING_TRUST_BUNDLE_WRITE: peering.BundleWriteRequest,
    MessageType.PEERING_TRUST_BUNDLE_DELETE: peering.NameRequest,
    MessageType.PEERING_SECRETS_WRITE: peering.SecretsRequest,
    MessageType.UPDATE_VIRTUAL_IP: ServiceVirtualIP,
    MessageType.SERVICE_INTENTIONS: ConfigEntryRequest,
    MessageType.RECORD: SystemMetadataEntry,
    MessageType.KEY_COPY: KeyCopyRequest,
    MessageType.ENTRY_TRANSACTION: EntryTransaction,
    MessageType.BATCH: BatchPart,
}
COMMAND_NEEDS: dict[int, Requirement] = {
    MessageType.SYSTEM_METADATA: Requirement("system metadata", Capability.SYSTEM_METADATA),
    MessageType.UPDATE_VIRTUAL_IP: Requirement("manual virtual IPs", Capability.VIRTUAL_IPS),
    MessageType.FEATURE_GATES: Requirement("feature gates", Capability.FEATURE_GATES),
    MessageType.KEY_COPY: Requirement("shared keys", Capability.SHARED_KEYS),
    MessageType.ENTRY_TRANSACTION: Requirement(
        "the transaction of `config apply`", Capability.CONFIG_TRANSACTIONS
    ),
    MessageType.BATCH: Requirement("a batch of replicated changes", Capability.SYNCHRONISATION),
    **dict.fromkeys(PEERING_COMMANDS, Requirement("peerings", Capability.PEERING)),
}
"""The commands that a leader proposes only if all servers have a capability."""


def decode_command(type_: int, body: bytes) -> Any:
    """Returns the request of a command, without the fields that we lack. Raises `WireError`."""
    if type_ in PEERING_COMMANDS:
        return decode_stored(body, COMMAND_TYPES[type_])
    return decode(body, COMMAND_TYPES[type_])


def check_command(type_: MessageType, body: bytes, peer: str = "") -> None:
    """Raises `WireError`, which names the field, if some server could not decode this encoded request.

    It also raises that unless all rows of the catalog belong to `peer`, or are our own for "".
    """
    request_type = COMMAND_TYPES[type_]
    if request_type is ConfigEntryRequest:
        op, kind, body = open_request(body)
        request: Any = decode(body, ENTRY_TYPES.get(kind, ConfigEntry))
        if op not in (DELETE, DELETE_CAS):
            _check_names(request)
            if request.kind != kind:
                raise WireError(f"Kind must be {kind}")
    else:
        request = decode_command(type_, body)
    if request_type is KeyCopyRequest and not request.sequence < request.count <= CHUNKS_MAX:
        raise WireError(f"the shared keys need over {CHUNKS_MAX} entries: share fewer of them")
    if request_type is BatchPart:
        _check_batch(request)
        return
    if request_type is EntryTransaction:
        request = _checked_entries(request)
    if request_type is KVSRequest and is_byte_field(request.dir_ent.raw_value):
        return  # Most writes end here, since the value is their only untyped field.
    for struct in request if isinstance(request, list) else (request,):
        check_loose_fields(struct)
        _check_for_consul(struct)
        _check_peer(struct, peer)


def _check_batch(part: BatchPart) -> None:
    if not part.sequence < part.count <= CHUNKS_MAX:
        raise WireError(f"a batch cannot have over {CHUNKS_MAX} parts")
    for data in map(bytes_of, part.commands or ()):
        if not data or data[0] not in BATCHED_TYPES:
            raise WireError("a batch encloses another command than those of replication")
        check_command(MessageType(data[0]), data[1:])


def _checked_entries(request: EntryTransaction) -> list[ConfigEntry]:
    """Returns the entries that a transaction writes. Raises `WireError` if it is malformed."""
    for problem in request.problems():
        raise WireError(problem)
    entries = [change.entry for change in request.changes if change.entry is not None]
    for entry in entries:
        _check_names(entry)
    return entries


def _check_names(entry: ConfigEntry) -> None:
    _refuse_nul(entry.name, *(name for _, name in entry.linked_names()))


def adapt_command(request: Any, rules: RuleSet, servers: Callable[[], ServerSet]) -> Any:
    """Returns a request in the form that has the same effect on all servers in Raft."""
    if isinstance(request, (acl.ACLPolicyBatchSetRequest, acl.ACLPolicyBatchDeleteRequest)):
        is_current = rules.has_read_only_policy or servers().need_current_rules()
        return builtin.with_rules(
            request, builtin.CURRENT_RULES if is_current else builtin.RULES_1_8
        )
    # The type of a token repeats its link to the management policy. Consul 1.16 drops it.
    if isinstance(request, acl.ACLTokenBatchSetRequest) and servers().need_current_rules():
        return replace(request, tokens=[replace(token, type="") for token in request.tokens or ()])
    if isinstance(request, acl.ACLTokenBootstrapRequest) and servers().need_current_rules():
        return replace(request, token=replace(request.token, type=""))
    return request


def _check_for_consul(request: object) -> None:
    """Refuses values that our types allow, but which stop Consul's state machine or damage its state."""
    match request:
        case RegisterRequest(node=node, service=service, check=check, checks=checks):
            _refuse_nul(node, *(row.check_id for row in (check, *(checks or ())) if row))
            if service is not None:
                _refuse_nul(service.id, service.service, mesh_name(service))
        case IntentionRequest(op="delete-all"):
            pass
        case TxnRequest(ops=ops):
            for op in ops or ():
                _check_operation(op)
        case ProxyConfigEntry(config=config) if config:
            if problem := free_form_problem(config, "Config", nulls=False):
                raise WireError(problem.reason)
        case ServiceConfigEntry() | IngressGatewayConfigEntry():
            _check_32_bits(request)
        case IntentionRequest(
            op="create" | "update" | "upsert", mutation=IntentionMutation(value=None)
        ):
            raise WireError("the mutation lacks the source that it should write")
        case peering.PeeringWriteRequest():
            _refuse_nul(request.peering.name)
            _check_for_consul(request.secrets)
        case peering.SecretsRequest(dial=peering.Secret(secret=secret)) if not is_uuid(secret):
            # The peer chooses it. Consul would store it, and then fail to restore any snapshot.
            raise WireError("the stream secret is not a UUID")
        case ServiceVirtualIP(manual_ips=addresses):
            _refuse_nul(request.name, *(addresses or ()))
        case ServiceSplitterConfigEntry(splits=splits):
            if any(abs(split.weight) > _FLOAT32_MAX for split in splits or ()):
                raise WireError("Splits: a Weight is too large")
        case (
            IntentionRequest(intention=None)
            | PreparedQueryRequest(query=None)
            | FederationStateRequest(state=None)
            | SystemMetadataRequest(entry=None)
            | NodeCoordinate(coord=None)
            | ca.CARequest(op=ca.CA_SET_CONFIG | ca.CA_SET_ROOTS_AND_CONFIG, config=None)
            | ca.CARequest(
                op=ca.CA_SET_PROVIDER_STATE | ca.CA_DELETE_PROVIDER_STATE, provider_state=None
            )
        ):
            raise WireError(f"{type(request).__name__} lacks the row that it should write")
        case _:
            pass


def _check_32_bits(value: object) -> None:
    """Consul has 32 bits for these numbers. Our type is wider, because earlier logs may have larger ones."""
    if isinstance(value, ServiceConfigEntry) and (value.max_request_headers_kb or 0) >> 32:
        raise WireError("MaxRequestHeadersKB must be between 0 and 4294967295")
    if isinstance(value, PassiveHealthCheck):
        numbers = (value.max_failures, value.enforcing_consecutive_5xx, value.max_ejection_percent)
        if any((number or 0) >> 32 for number in numbers):
            raise WireError("PassiveHealthCheck: a number is larger than 4294967295")
    elif isinstance(value, (GoStruct, list)):
        for item in filter(None, value if isinstance(value, list) else astuple(value)):
            _check_32_bits(item)


def _check_operation(op: TxnOp) -> None:
    for problem in verb_problems(op):
        raise WireError(problem)
    if not is_nil(op.intention):
        check_command(MessageType.INTENTION, bytes(op.intention))
        if (verb := decode(bytes(op.intention), IntentionRequest).op) not in _INTENTION_VERBS:
            raise WireError(f'unknown Intention verb "{verb}"')
    if op.node is not None:
        _refuse_nul(op.node.node.node)
    if op.service is not None:
        service = op.service.service
        _refuse_nul(service.id, service.service, mesh_name(service))
    if op.check is not None:
        _refuse_nul(op.check.check.check_id)


def _check_peer(request: object, peer: str) -> None:
    """Raises `WireError` if a request names rows of another catalog than that of `peer`.

    Permissions are checked against our own catalog, so only a peer's importer may name its rows.
    """
    rows: list[Any] = []
    match request:
        case RegisterRequest():
            rows = [request, request.service, request.check, *(request.checks or ())]
        case DeregisterRequest():
            rows = [request]
        case TxnRequest(ops=ops):
            rows = [op.node.node for op in ops or () if op.node]
            rows += (op.service.service for op in ops or () if op.service)
            rows += (op.check.check for op in ops or () if op.check)
        case _:
            return
    if any(row and (row.peer_name or "") != peer for row in rows):
        raise WireError(
            "cannot register requests with PeerName in them: only the peer changes its rows"
        )


def _refuse_nul(*names: str) -> None:
    """Consul ends each part of a key with NUL, so it would confuse the row with that of a shorter name."""
    for name in names:
        if "\0" in name:
            raise WireError(f"{name[:64]!r} contains a NUL character: choose another name or ID")
