"""The types of Raft log entries and snapshot records (`structs.MessageType`)."""

from enum import IntEnum
from typing import Any

from proconsul.domain.base import encode
lazy from proconsul.domain.peering.protobuf import encode_stored

IGNORE_UNKNOWN_TYPE_FLAG = 128
"""Set on types that servers may skip if they do not know them."""
CHUNKS_MAX = 4096
"""The most entries over which one command may be spread."""
_FIRST_OF_ENTERPRISE = 64


class MessageType(IntEnum):
    """The first byte of a Raft log entry and of each snapshot record.

    Numbers are only added, never changed.
    """

    REGISTER = 0
    DEREGISTER = 1
    KVS = 2
    SESSION = 3
    ACL = 4
    TOMBSTONE = 5
    COORDINATE_BATCH_UPDATE = 6
    PREPARED_QUERY = 7
    TXN = 8
    AUTOPILOT = 9
    AREA = 10
    ACL_BOOTSTRAP = 11
    INTENTION = 12
    CONNECT_CA = 13
    CONNECT_CA_PROVIDER_STATE = 14
    CONNECT_CA_CONFIG = 15
    INDEX = 16
    ACL_TOKEN_SET = 17
    ACL_TOKEN_DELETE = 18
    ACL_POLICY_SET = 19
    ACL_POLICY_DELETE = 20
    CONNECT_CA_LEAF = 21
    CONFIG_ENTRY = 22
    ACL_ROLE_SET = 23
    ACL_ROLE_DELETE = 24
    ACL_BINDING_RULE_SET = 25
    ACL_BINDING_RULE_DELETE = 26
    ACL_AUTH_METHOD_SET = 27
    ACL_AUTH_METHOD_DELETE = 28
    CHUNKING_STATE = 29
    FEDERATION_STATE = 30
    SYSTEM_METADATA = 31
    SERVICE_VIRTUAL_IP = 32
    FREE_VIRTUAL_IP = 33
    PEERING_WRITE = 35
    PEERING_DELETE = 36
    PEERING_TERMINATE = 37
    PEERING_TRUST_BUNDLE_WRITE = 38
    PEERING_TRUST_BUNDLE_DELETE = 39
    PEERING_SECRETS_WRITE = 40
    VERIFIER_CHECKPOINT = 41
    RESOURCE_OPERATION = 42
    UPDATE_VIRTUAL_IP = 43
    CENSUS = 44
    FEATURE_GATES = 45
    """Consul 2.1 writes it with `IGNORE_UNKNOWN_TYPE_FLAG`. Its snapshots have it without."""
    GUARD = 63
    """Our own (`domain.log.guard`). At this number, older builds tell the operator to upgrade."""
    SERVICE_INTENTIONS = 120
    """`CONFIG_ENTRY` for this kind, in the log only. Consul does not know the number, and skips it."""
    RECORD = 121
    """A compare-and-set of `SYSTEM_METADATA`, which only older logs contain."""
    KEY_COPY = 122
    """Our own (`domain.kv.sharing`), in the log only. It always has a guard."""
    ENTRY_TRANSACTION = 123
    """Our own (`domain.mesh.config_entries.transaction`), in the log only. It always has a guard."""
    BATCH = 124
    """Our own (`domain.log.batch`), in the log only. It always has a guard."""


PEERING_COMMANDS = range(MessageType.PEERING_WRITE, MessageType.PEERING_SECRETS_WRITE + 1)
"""The requests of these commands are protobuf."""


def encode_command(type_: MessageType, request: Any) -> bytes:
    """Returns a Raft log entry: the type's byte and the request."""
    if type_ in PEERING_COMMANDS:
        return bytes((type_,)) + encode_stored(request)
    return bytes((type_,)) + encode(request)


def explain_type(number: int) -> str:
    """Returns the cause or the remedy for a type that `MessageType` lacks."""
    if number >= _FIRST_OF_ENTERPRISE:
        return "it is from Consul Enterprise, whose state proconsul cannot take over"
    return "a later version of Consul or proconsul wrote it, so upgrade this server"
