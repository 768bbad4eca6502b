"""The requests of operators: autopilot, Raft's configuration, snapshots, gossip keys and user events.

Follows `agent/structs/operator.go` and `snapshot.go`. Requests about keys and events are answered through
gossip.
"""

from enum import IntEnum
from typing import Annotated

from msgspec import UNSET, Raw, UnsetType, field

from proconsul.domain.base import NIL, GoStruct, Int64, Uint64
from proconsul.domain.codec.json_view import DurationString
from proconsul.domain.fields import Tag
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest


class AutopilotConfig(GoStruct, frozen=True, gc=False):
    """Go's `autopilot.Config`. Durations are in nanoseconds."""

    cleanup_dead_servers: bool = False
    last_contact_threshold_ns: DurationString = 0
    max_trailing_logs: Uint64 = 0
    min_quorum: Uint64 = 0
    server_stabilization_time_ns: DurationString = 0
    redundancy_zone_tag: str = ""
    disable_upgrade_migration: bool = False
    upgrade_version_tag: str = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class AutopilotSetConfigRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    config: AutopilotConfig = AutopilotConfig()
    cas: bool = False


class RaftRemovePeerRequest(WriteRequest, frozen=True, gc=False):
    """Removes the server with this `address` ("ip:port") or `id`."""

    datacenter: str = ""
    address: str = ""
    id: str = ""


class TransferLeaderRequest(WriteRequest, frozen=True, gc=False):
    """Transfers leadership to `id`, or without it to the most current server (Consul 1.15 and later)."""

    datacenter: str = ""
    id: str = ""


class TransferLeaderResponse(GoStruct, frozen=True, gc=False):
    success: bool = False


class RaftServer(GoStruct, frozen=True, gc=False):
    id: str = ""
    node: str = ""
    address: str = ""
    leader: bool = False
    protocol_version: str = ""
    voter: bool = False
    read_replica: Annotated[bool | UnsetType, Tag.OMIT_EMPTY] = UNSET


def leader_of(peers: list[RaftServer]) -> str:
    """Returns the node name of the leader, or "" if there is none."""
    return next((peer.node for peer in peers if peer.leader), "")


class RaftConfigurationResponse(GoStruct, frozen=True, gc=False):
    servers: list[RaftServer] | None = None
    index: Int64 = 0


class ServiceUsage(GoStruct, frozen=True, gc=False):
    """The size of one datacenter's catalog (Consul 1.14 and later)."""

    nodes: Int64 = 0
    services: Int64 = 0
    """The number of different service names."""
    service_instances: Int64 = 0
    connect_service_instances: dict[str, int] | None = None
    """The instances of each kind. `connect-native` are instances without a proxy."""
    billable_service_instances: Int64 = 0
    """Instances except Consul's own, proxies and gateways."""


class UsageRequest(QueryOptions, frozen=True, gc=False):
    datacenter: str = ""
    is_global: bool = field(default=False, name="Global")


class Usage(QueryMeta, frozen=True, gc=False):
    """The sizes by datacenter."""

    usage: dict[str, ServiceUsage] | None = None


KEYRING_OPERATIONS = ("list", "install", "use", "remove")
USER_EVENT_PREFIX = "consul:event:"
"""The prefix of user events' names in gossip."""


class KeyringRequest(QueryOptions, frozen=True, gc=False):
    """`key` is base64.

    `forwarded` means that only the LAN pool of the receiver's datacenter should answer.
    """

    operation: str = ""
    key: str = ""
    datacenter: str = ""
    forwarded: bool = False
    relay_factor: Int64 = 0
    local_only: bool = False


class KeyringResponse(GoStruct, frozen=True, gc=False):
    """The response of one pool. `keys` counts the nodes that have each key (base64)."""

    wan: bool = False
    datacenter: str = ""
    segment: str = ""
    messages: Annotated[dict[str, str] | None, Tag.OMIT_EMPTY] = None
    keys: dict[str, int] | None = None
    primary_keys: dict[str, int] | None = None
    num_nodes: Int64 = 0
    error: Annotated[str, Tag.OMIT_EMPTY] = ""


class KeyringResponses(QueryMeta, frozen=True, gc=False):
    responses: list[KeyringResponse] | None = None


class EventFireRequest(QueryOptions, frozen=True, gc=False):
    """`payload` is the whole event in the form that agents decode (`agent.events`)."""

    datacenter: str = ""
    name: str = ""
    payload: Raw = NIL


class EventFireResponse(QueryMeta, frozen=True, gc=False):
    """An empty answer."""


class SnapshotOp(IntEnum):
    """The requested operation.

    The last three are ours. They are not fields, because Consul would ignore those, and restore everything.
    """

    SAVE = 0
    RESTORE = 1
    RESTORE_KEEPING_ACCESS = 100
    DRY_RUN = 101
    SAVE_FOR_CONSUL = 102


SAVE_OPS = (SnapshotOp.SAVE, SnapshotOp.SAVE_FOR_CONSUL)
FOR_CONSUL_HEADER = "X-Proconsul-For-Consul"
"""Confirms that the agent has obeyed `?for-consul=`, which an older one would ignore."""


class SnapshotRequest(GoStruct, frozen=True, gc=False):
    """`op` is a plain number, so that an unknown one gets an error as its answer."""

    datacenter: str = ""
    token: str = ""
    allow_stale: bool = False
    op: int = SnapshotOp.SAVE
    force: bool | UnsetType = UNSET
    """Ours: restore even if something would lose its effect."""
    restores_access: bool | UnsetType = UNSET
    """Ours: `RESTORE` may give back access."""
    foreign: bool | UnsetType = UNSET
    """Ours: the snapshot may be of another cluster or datacenter. Dropping it causes a refusal."""
    for_consul: str | UnsetType = UNSET
    """Ours: the version that `SAVE_FOR_CONSUL` saves for."""


class SnapshotResponse(QueryMeta, frozen=True, gc=False):
    """`error` is empty on success. `index` is that of the saved snapshot."""

    error: str = ""
