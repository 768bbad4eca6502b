"""The tables of the state. `transaction` changes them.

Rows are immutable. Node names, service and check IDs and service names are keyed by their lower
case, as Consul's memdb indexes are.
"""

from collections.abc import Hashable
from functools import partial
from ipaddress import IPv4Network
from operator import attrgetter
from typing import Any

from proconsul.compat.capabilities import Capability
from proconsul.compat.rules import RULES_1_8, RULES_1_16, RuleSet
from proconsul.domain.catalog.coordinate import NodeCoordinate
from proconsul.domain.catalog.types import CheckServiceNode, HealthCheck, Node, NodeService
from proconsul.domain.federation.states import FederationState
from proconsul.domain.kv.session import Session
from proconsul.domain.kv.sharing import SharedPrefix
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.types import CAConfiguration, CAConsulProviderState, CARoot
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry, ServiceIntentionsConfigEntry
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.domain.mesh.intentions.types import FORMAT_ENTRIES, FORMAT_KEY, Intention, Ranked
from proconsul.domain.mesh.virtual_ips import (
    ENABLED,
    VIRTUAL_RANGE,
    FreeVirtualIP,
    ServiceVirtualIP,
    network_in_record,
)
from proconsul.domain.operator.types import AutopilotConfig
from proconsul.domain.peering.types import Peering, Secrets, TrustBundle
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.state.read_snapshots import ReadSnapshots
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.gocase import go_lower

NODES = "nodes"
SERVICES = "services"
CHECKS = "checks"
KVS = "kvs"
TOMBSTONES = "tombstones"
SESSIONS = "sessions"
COORDINATES = "coordinates"
FEDERATION_STATES = "federation-states"
CA_ROOTS = "connect-ca-roots"
CA_CONFIG = "connect-ca-config"
CA_PROVIDER = "connect-ca-builtin"
CA_PROVIDER_SERIAL = "connect-ca-builtin-serial"
AUTOPILOT = "autopilot-config"
CONFIG_ENTRIES = "config-entries"
INTENTION_ENTRIES = "service-intentions"
"""These entries have an index of their own, so that they and the discovery chains do not wake each other."""

DIRECTORY_RECORDS = "directory-records"
"""The index of the last `config apply` here. Copying the primary's records does not raise it."""

# With a name in lower case, these are keys of watches. The second reports only what a source may call.
INTENTIONS_TO = "intentions-to"
INTENTIONS_FROM = "intentions-from"

GATEWAY_SERVICES = "gateway-services"
VIRTUAL_IPS = "service-virtual-ips"
PEERINGS = "peering"
TRUST_BUNDLES = "peering-trust-bundles"
GUARDED_COMMANDS = "guarded-commands"
"""The index of the last log entry that had a guard."""
EXTINCTION = "service_last_extinction"
NODE_EXTINCTION = "node_last_extinction"
"""The local index at which the name of a node last vanished."""
NO_SERVICE = "\0"
"""The name of a service that cannot exist. Queries for a hidden service look it up instead. They are
woken by new names, because ACLs may allow another spelling of the same one."""


type InstanceKey = tuple[str, str]
"""(node, service or check ID), both in lower case."""

type Likeness = tuple[str, tuple[str, ...], Hashable]
"""The name, the tags and the declared calls of an instance, all as they are written."""

type GatewayKey = tuple[str, str, int]
"""(gateway, service, port), names in lower case."""


type InstancesByKey = dict[str, CheckServiceNode]

type NodeRows = tuple[Node, dict[str, NodeService], dict[str, HealthCheck], InstancesByKey]
"""A node with its services and checks, and what queries have made of these, by service."""


def successor(number: int) -> int:
    """One more, as in 64 bits without sign: 0 follows the last. Others' numbers may be any."""
    return (number + 1) & (1 << 64) - 1


class Tables:
    """All rows of one state. Replaced as a whole on restore."""

    def __init__(self, *, is_imported: bool = False) -> None:
        self._is_imported = is_imported
        self.index: dict[str, int] = {}
        self.nodes: dict[str, Node] = {}
        self.node_ids: dict[str, str] = {}
        self.node_meta: dict[tuple[str, str], dict[str, None]] = {}
        """The keys of the nodes that have a pair in their metadata."""
        self.services: dict[str, dict[str, NodeService]] = {}
        self.node_spellings: dict[str, dict[str, str]] = {}
        """By node and service ID: the node's name as the instance was registered, unless that is the key. In
        Consul, another spelling is a change of the instance."""
        self.service_names: dict[str, dict[InstanceKey, str]] = {}
        """By the service's name in lower case: its instances, each with the name as it is written."""
        self.service_tags: dict[tuple[str, str | None], dict[InstanceKey, str]] = {}
        """As `service_names`, by name and tag in lower case. None stands for too many tags to index."""
        self.alike_instances: dict[Likeness, dict[InstanceKey, None]] = {}
        self.service_addresses: dict[str, dict[InstanceKey, None]] = {}
        """By each address that an instance has of its own."""
        self.service_kinds: dict[str, dict[InstanceKey, None]] = {}
        """Proxies and gateways by their kind. Typical services are left out, since they are the majority."""
        self.connect_names: dict[str, dict[InstanceKey, str]] = {}
        """As `service_names`: what answers for a service in the mesh."""
        self.service_upstreams: dict[str, dict[InstanceKey, None]] = {}
        """The proxies that have an upstream with exactly this name."""
        self.checks: dict[str, dict[str, HealthCheck]] = {}
        self.check_states: dict[str, dict[InstanceKey, None]] = {}
        """Checks by their status. Passing ones are left out, since they are the majority."""
        self.check_services: dict[str, dict[InstanceKey, None]] = {}
        self.node_keys: SortedRows[bool] = SortedRows()
        """The keys of `nodes` in order."""
        self.instances: dict[str, InstancesByKey] = {}
        """By node: services with node and checks, kept from the first query until any of it changes."""
        # The snapshots refer to these tables and not to `self`: the cycle would keep a replaced state alive.
        of_nodes = (self.nodes, self.services, self.checks, self.instances)
        self.node_snapshots: ReadSnapshots[NodeRows] = ReadSnapshots(
            partial(_rows_of_node, *of_nodes), _copy_rows
        )
        self.coordinates: dict[str, dict[str, NodeCoordinate]] = {}
        """By node, in lower case, and segment."""
        self.kvs: SortedRows[DirEntry] = SortedRows(index_of=attrgetter("modify_index"))
        self.tombstones: SortedRows[int] = SortedRows(index_of=int)
        self.locks: SortedRows[str] = SortedRows()
        """The keys that are locked, each with the ID of its session."""
        self.shared_prefixes: dict[str, SharedPrefix] = {}
        """By prefix: the decoded records of `domain.kv.sharing`, which each write of a key consults."""
        self.sessions: dict[str, Session] = {}
        self.session_keys: dict[str, dict[str, None]] = {}
        self.node_sessions: dict[str, dict[str, Session]] = {}
        """By node, in lower case, and ID."""
        self.check_sessions: dict[InstanceKey, dict[str, None]] = {}
        """By node and check: the IDs of the sessions that end when it fails."""
        self.session_checks: dict[tuple[str, str], dict[str, None]] = {}
        """By node and the exact name of a session: the IDs of the checks that it sets, in lower case."""
        self.federation_states: dict[str, FederationState] = {}
        self.ca_roots: dict[str, CARoot] = {}
        self.ca_config: dict[str, CAConfiguration] = {}
        self.ca_provider_states: dict[str, CAConsulProviderState] = {}
        self.portable_records: dict[str, SystemMetadataEntry] = {}
        self.autopilot: dict[str, AutopilotConfig] = {}
        self.config_entries: dict[tuple[str, str], ConfigEntry] = {}
        """By `entry_key`."""
        self.config_kinds: dict[str, dict[tuple[str, str], None]] = {}
        """The keys of the entries by kind, without those of intentions."""
        self.config_references: dict[str, dict[tuple[tuple[str, str], str], None]] = {}
        """By a service in lower case: the key of each entry that leads to it, and how that spells it."""
        self.intention_rows: dict[str, dict[str, Intention]] = {}
        """By the destination in lower case, and the row's key."""
        self.intention_sources: dict[str, dict[tuple[str, str], None]] = {}
        """By source: each destination with the key of its row, or "" for its entry. Names are lower case."""
        self.intention_ids: dict[str, dict[str, None]] = {}
        """By the ID that a source has or would have: the destination of its entry, in lower case."""
        self.intention_sites: dict[str, dict[str, None]] = {}
        """By each datacenter that sources name on either side: the destinations of their entries."""
        self.ranked_intentions: dict[tuple[str, bool], Ranked] = {}
        """By destination and `intentions_migrated`: both forms, kept from the first query until a change."""
        self.gateway_services: dict[GatewayKey, GatewayService] = {}
        self.gateway_names: dict[str, dict[GatewayKey, None]] = {}
        self.virtual_ips: dict[tuple[str, str], ServiceVirtualIP] = {}
        """By peer and service, in lower case. Our own services have no peer."""
        self.free_virtual_ips: dict[bool, FreeVirtualIP] = {}
        """By `is_counter`. Consul's table also has these two keys only, so it keeps one free address."""
        self.former_owners: dict[bool, tuple[str, str]] = {}
        """The peer and the service that had the free address. Snapshots lack it, so no command uses it."""
        self.rows: dict[int, dict[str, Any]] = {}
        """By the type of their records in snapshots, and by key: the rows of `state.table`."""
        self.names: dict[int, dict[str, str]] = {}
        """Keys of these rows by another field that is unique."""
        self.linked_tokens: dict[str, dict[str, None]] = {}
        """The keys of the tokens that link to a policy or a role, by the ID in the link."""
        self.unknown: dict[tuple[int, Any], dict[bytes, Any]] = {}
        """By type and key: fields of rows that our structs lack (`domain.codec.unknown_fields`)."""
        self.kept: dict[int, dict[Any, bytes]] = {}
        """By type and key: the snapshot records of features that we lack (`state.kept`)."""
        self.peerings: dict[str, Peering] = {}
        self.trust_bundles: dict[str, TrustBundle] = {}
        self.imported: dict[str, Tables] = {}
        """The catalog of each peer. These three tables are keyed by the peer's name in lower case."""
        self.peering_ids: dict[str, str] = {}
        """The key in `peerings` for each ID."""
        self.peering_secrets: dict[str, Secrets] = {}
        """By the peering's ID."""
        self.needed = Capability.NONE
        """The guards of the restored snapshot and of all later entries. Servers restore at different
        times, so no command may depend on this."""

    @property
    def intentions_migrated(self) -> bool:
        """True if all intentions are in config entries, under the rules of Consul 1.9 and later."""
        row = self.rows.get(MessageType.SYSTEM_METADATA, {}).get(FORMAT_KEY)
        return row is not None and row.value == FORMAT_ENTRIES

    def rows_to(self, destination: str) -> list[Intention]:
        """Returns the rows of intentions for all spellings of a destination, including hidden ones."""
        rows = self.intention_rows.get(go_lower(destination))
        return list(rows.values()) if rows and not self.intentions_migrated else []

    def intention_entries(self) -> list[ServiceIntentionsConfigEntry]:
        """Returns all `service-intentions` entries."""
        entries = self.config_entries.values()
        return [entry for entry in entries if isinstance(entry, ServiceIntentionsConfigEntry)]

    def referring_to(self, service: str) -> list[tuple[str, str]]:
        """Returns the keys of the config entries that lead to a service with exactly this name."""
        references = self.config_references.get(go_lower(service), ())
        return [key for key, spelling in references if spelling == service]

    def has_flag(self, key: str) -> bool:
        """Returns True if the system metadata has a value for this key."""
        row = self.rows.get(MessageType.SYSTEM_METADATA, {}).get(key)
        return row is not None and bool(row.value)

    @property
    def virtual_network(self) -> IPv4Network:
        """The range of virtual IPs. Only the local tables have it, but it also covers imported services."""
        row = self.rows.get(MessageType.SYSTEM_METADATA, {}).get(VIRTUAL_RANGE.key())
        return network_in_record(row.value if row else "")

    @property
    def rules(self) -> RuleSet:
        """The rules by which commands are applied. Consul's flag for virtual IPs selects them."""
        return RULES_1_16 if self._is_imported or self.has_flag(ENABLED) else RULES_1_8

    def node_changes(self, key: str) -> None:
        """Must be called before a node, or a service or check on it, is inserted, replaced or removed."""
        self.node_snapshots.keep(key)
        self.instances.pop(key, None)

    def service(self, node: str, service_id: str) -> NodeService | None:
        """Returns an instance. The case of letters does not matter."""
        return self.services.get(go_lower(node), {}).get(go_lower(service_id))

    def check(self, node: str, check_id: str) -> HealthCheck | None:
        """Returns a check. The case of letters does not matter."""
        return self.checks.get(go_lower(node), {}).get(go_lower(check_id))

    def max_index(self, *names: str) -> int:
        """The highest index of the named tables; 0 if none was ever written."""
        return max(filter(None, map(self.index.get, names)), default=0)


def _rows_of_node(
    nodes: dict[str, Node],
    services: dict[str, dict[str, NodeService]],
    checks: dict[str, dict[str, HealthCheck]],
    instances: dict[str, InstancesByKey],
    key: str,
) -> NodeRows | None:
    """The tables' own groups of rows, which may change."""
    node = nodes.get(key)
    if node is None:
        return None
    made = instances.get(key)
    if made is None:
        made = instances[key] = {}
    return node, services.get(key) or {}, checks.get(key) or {}, made


def _copy_rows(rows: NodeRows) -> NodeRows:
    node, services, checks, instances = rows
    return node, services.copy(), checks.copy(), instances
